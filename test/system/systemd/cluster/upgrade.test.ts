import { expect, test, vi } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { makeDeb, RUNNING_VERSIONS } from '../../../../testbed/lan/releases.ts'
import { requireFeature } from '../../../feature.ts'
import { HOSTS, LoadedCluster } from './loaded-cluster.ts'
import { POLL_OPTIONS } from './poll.ts'

const { PREVIOUS_PACKAGE, NEXT_PACKAGE } = process.env

test.for(['ebpf', 'nftables'] as const)(
  'no request fails while the previous release is upgraded and rolled back on %s',
  { timeout: 1_200_000 },
  async (dataplane, ctx) => {
    for (const feature of ['root', dataplane, 'systemd', 'loop'] as const)
      await requireFeature(ctx, feature)
    const cluster = new LoadedCluster(await Lan.start(HOSTS.length))
    ctx.onTestFinished(() => cluster.close(`upgrade-${dataplane}`))
    const { lan, clients } = cluster

    async function upgrade(number: number): Promise<void> {
      const next = await cluster.install(number, NEXT_PACKAGE || lan.deb)
      expect(next).not.toBe(previous)
      expect(await lan.host(number).sh(RUNNING_VERSIONS)).toBe(next)
      await cluster.expectUndisturbed(`upgrade of host ${number}`, dataplane)
      // Whatever the previous release has left on the links must not hinder the fast path.
      const { overlay } = JSON.parse(await lan.host(number).sh('navstar status --json'))
      if (overlay.fastPath.state !== 'off')
        expect(overlay.fastPath).toEqual({
          state: 'on',
          containers: expect.any(Number),
          skippedContainers: 0,
        })
    }

    await cluster.start(PREVIOUS_PACKAGE || (await makeDeb(lan.folder, '0.9')), dataplane)
    const previous = await lan.host(1).sh(RUNNING_VERSIONS)
    await cluster.expectUndisturbed(`start of ${previous}`, dataplane)

    await upgrade(1)
    await cluster.replaceWebBackends()
    await cluster.expectUndisturbed('change of backends with mixed versions', dataplane)
    await upgrade(2)
    await upgrade(3)
    await vi.waitFor(() => lan.host(1).sh('navstar status --cluster'), POLL_OPTIONS)

    await lan.host(3).sh('setsid --wait navstar host rollback; navstar setup --yes')
    expect(await lan.host(3).sh(RUNNING_VERSIONS)).toBe(previous)
    await cluster.expectUndisturbed('rollback of host 3', dataplane)
    // A daemon that cannot repair a table recreates it, and the load may miss that short gap.
    expect(await lan.host(3).sh('journalctl --unit=navstar')).not.toContain('repair the table')
    await upgrade(3)
    await vi.waitFor(() => lan.host(3).sh('navstar status --cluster'), POLL_OPTIONS)

    // The result above means nothing unless every kind of request can fail.
    await lan.host(2).sh('systemctl stop navstar navstar-dns; navstar host reset --yes')
    const kinds = new Set<string>()
    await vi.waitFor(async () => {
      for (const { kind } of await clients.collectFailures()) kinds.add(kind)
      expect(kinds).toEqual(new Set(['dns', 'tcp', 'udp', 'open tcp', 'open udp']))
    }, POLL_OPTIONS)
  },
)
