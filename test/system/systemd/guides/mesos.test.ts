/** Follows the guide to Mesos on two installed hosts. Mesos runs on the first, and the client on the second. */
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { removeCgroups } from '../../../../testbed/sandbox/processes.ts'
import { follow } from '../../../docs/manual.ts'
import { FREEZER, requireFeature } from '../../../feature.ts'
import { startMesos } from './schedulers.ts'

const replace = {
  MARATHON: '10.99.0.1',
  'zk://a:2181,b:2181,c:2181/mesos': 'http://10.99.0.1:5050',
}

test('Mesos', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop', 'mesos'] as const)
    await requireFeature(ctx, feature)
  const cgroup = `nsv-guide-${process.pid}`
  const lan = await Lan.start(2)
  onTestFinished(async () => {
    await lan.close()
    await removeCgroups(join(FREEZER, cgroup))
  })
  await startMesos(lan.host(1), cgroup)
  await lan.install()
  await follow(lan, 'guides/mesos.md', {
    replace,
    before: async ({ command }) => {
      if (command !== 'systemctl restart mesos-agent') return
      const status = await lan.host(1).try('navstar status')
      expect(status).toEqual({
        exitCode: 1,
        output: expect.stringContaining('without CNI directories'),
      })
    },
  })
  await follow(lan, 'guides/cni.md#mesos')
})
