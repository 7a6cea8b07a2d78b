import { expect, test } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { follow } from '../../../docs/manual.ts'
import { requireFeature } from '../../../feature.ts'
import { POLL_OPTIONS } from '../cluster/poll.ts'

test('a new host replaces the host that ran init', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  const lan = await Lan.start(4)
  ctx.onTestFinished(() => lan.close())
  const [first, survivor, fresh] = [lan.host(1), lan.host(2), lan.host(4)]
  const startDatabase =
    'docker run -d --network navstar --name db --hostname db -l VIP_0=/db:80 nginx'
  await lan.createCluster(lan.hosts.slice(0, 3))
  await lan.install([fresh])
  await first.sh(startDatabase)
  await survivor.sh('navstar services wait db')
  await first.powerOff()
  await expect.poll(() => survivor.sh('navstar nodes list || true'), POLL_OPTIONS).toContain('dead')

  await follow(lan, 'guides/membership.md#replace-a-dead-host')
  await fresh.sh(startDatabase)
  expect(await survivor.sh('navstar services wait db 2>/dev/null; curl -sS db')).toBe('db')
  await fresh.sh('navstar networks add new --subnet 10.7.0.0/16/24')
  await expect
    .poll(() => fresh.try('navstar status --cluster'), POLL_OPTIONS)
    .toMatchObject({ exitCode: 0 })
})
