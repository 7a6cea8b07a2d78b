/**
 * Upgrades a cluster of the previous release host by host, under load, and rolls hosts back. No
 * request may fail and no connection may break.
 *
 * Both packages are built from this checkout, unless `PREVIOUS_PACKAGE` or `NEXT_PACKAGE` names a `.deb`.
 */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import type { HostRequestFailure } from '../../../../testbed/chaos/clients.ts'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { makeDeb } from '../../../../testbed/lan/releases.ts'
import { requireFeature } from '../../../feature.ts'
import { HOSTS, LoadedCluster, POLL_OPTIONS } from './loaded-cluster.ts'

const { PREVIOUS_PACKAGE, NEXT_PACKAGE } = process.env
/** About ten seconds of load, in which the late effects of a step show. */
const REQUESTS_AFTER_STEP = 10_000

/** Prints the distinct versions of the CLI, the running daemon and the running DNS server. */
const RUNNING_VERSIONS = `
  pid() { systemctl show --value --property=MainPID "$1"; }
  { readlink -f /usr/bin/navstar /proc/$(pid navstar-dns)/exe; cat /proc/$(pid navstar)/cmdline; } |
    grep -aoP '(?<=/versions/)[^/]+' | sort -u`

test.for(['ebpf', 'nftables'] as const)(
  'no request fails while the previous release is upgraded and rolled back on %s',
  { timeout: 1_200_000 },
  async (dataplane, ctx) => {
    for (const feature of ['root', dataplane, 'systemd', 'loop'] as const)
      await requireFeature(ctx, feature)
    const cluster = new LoadedCluster(await Lan.start(HOSTS.length))
    ctx.onTestFinished(() => saveJournals(cluster.lan, dataplane).finally(() => cluster.close()))
    const { lan, clients } = cluster

    async function expectUndisturbed(step: string): Promise<void> {
      const wanted = clients.requests + REQUESTS_AFTER_STEP
      await expect.poll(() => clients.requests, POLL_OPTIONS).toBeGreaterThan(wanted)
      for (const number of HOSTS) {
        const status = await vi.waitFor(() => lan.host(number).sh('navstar status'), POLL_OPTIONS)
        expect(status).toContain(dataplane)
        expect(status).toContain('3 alive')
      }
      const failures = await clients.collectFailures()
      console.log(`${step}: ${failures.length} failures; ${clients.requests} requests so far`)
      expect.soft(describeFailures(failures), step).toEqual([])
    }

    async function upgrade(number: number): Promise<void> {
      const next = await cluster.install(number, NEXT_PACKAGE || lan.deb)
      expect(next).not.toBe(previous)
      expect(await lan.host(number).sh(RUNNING_VERSIONS)).toBe(next)
      await expectUndisturbed(`upgrade of host ${number}`)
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
    await expectUndisturbed(`start of ${previous}`)

    await upgrade(1)
    await cluster.replaceWebBackends()
    await expectUndisturbed('change of backends with mixed versions')
    await upgrade(2)
    await upgrade(3)
    await vi.waitFor(() => lan.host(1).sh('navstar status --cluster'), POLL_OPTIONS)

    await lan.host(3).sh('setsid --wait navstar host rollback; navstar setup --yes')
    expect(await lan.host(3).sh(RUNNING_VERSIONS)).toBe(previous)
    await expectUndisturbed('rollback of host 3')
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

/** Returns one line for each group of similar failures. */
function describeFailures(failures: readonly HostRequestFailure[]): readonly string[] {
  const groups = Map.groupBy(
    failures,
    ({ kind, host, label, cause }) => `${kind} from ${host} to ${label}: ${cause}`,
  )
  return [...groups].map(([text, group]) => {
    const seconds = group.map(({ startedMs }) => (startedMs / 1000).toFixed(3))
    return `${group.length} × ${text}, from ${seconds[0]} to ${seconds.at(-1)} s`
  })
}

/** The journals use the same monotonic clock as the failures. */
async function saveJournals(lan: Lan, dataplane: string): Promise<void> {
  for (const number of HOSTS) {
    const { output } = await lan.host(number).try('journalctl --output=short-monotonic')
    await writeFile(join(CHECKOUT, `.build/logs/upgrade-${dataplane}-host${number}.log`), output)
  }
}
