/**
 * Measures how fast a host ejects and restores a backend whose link goes down, unnoticed by Mesos.
 */
import { afterAll, expect, it } from 'vitest'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import type { Attempt } from '../../../testbed/load/attempt.ts'
import { ConnectionStream, isAnswered } from '../../../testbed/load/connection-stream.ts'
import { monotonicMs } from '../../../testbed/load/monotonic.ts'
import { requireFeature } from '../../feature.ts'
import { openCluster, startBackends, type TestCluster } from '../e2e/cluster.ts'
import { setContainerLink, untilShown } from '../e2e/shown-backends.ts'

/** The target is one second. Conntrack and the following probe take longer on two busy cores. */
const OUT_MS = { ebpf: 1_000, nftables: 1_500 }
/** The target is one to two seconds. A probe takes longer on two busy cores. */
const BACK_MS = 4_000
/** The backend in container 3. */
const [ENDPOINT, VICTIM] = ['172.31.1.13:8080', 'h1-web-3']

let cluster: TestCluster | undefined
afterAll(() => cluster?.close())

it.for(['ebpf', 'nftables'] as const)(
  'dataplane %s ejects a backend within about a second of link down, and reports why',
  async (dataplane, ctx) => {
    for (const feature of ['root', dataplane] as const) await requireFeature(ctx, feature)
    cluster ??= await openCluster({ containers: 3, dataplane })
    const { host } = cluster
    if (host.daemonPid === undefined) await startBackends(cluster, 3)
    else await host.setDataplane(dataplane)
    const url = `http://${await cluster.webAddress()}/`
    const stream = ConnectionStream.start(host.sandbox, { url, perSecond: 100 })
    expect(await stream.untilStable(500, 20_000)).toBe(true)

    const pulledMs = monotonicMs()
    await setContainerLink(host, 3, 'down')
    await untilShown(host, ({ address, state }) => address !== ENDPOINT || state === 'inactive')
    expect(await stream.untilStable(500, 20_000)).toBe(true)
    const failed = stream.since(pulledMs).filter((attempt) => !isAnswered(attempt))
    const lastMs = Math.max(0, ...failed.map(({ startedMs }) => startedMs - pulledMs))
    const shown = await host.run([
      'sh',
      '-c',
      '! "$@"',
      'sh',
      ...navstarCommand('services', 'show', 'web'),
    ])
    const line =
      shown
        .split('In the kernel')[1]
        ?.split('\n')
        .find((text) => text.includes(ENDPOINT)) ?? ''
    expect(line).toMatch(/ inactive +0 % +\d+ s .*(none succeeds|connections got no answer)/)
    const failures = new RegExp(
      `navstar_l4lb_backend_failures_total\\{.*backend="${ENDPOINT}"\\} [1-9]`,
    )
    await expect.poll(() => host.waitFor('/metrics'), { timeout: 10_000 }).toMatch(failures)

    const backMs = monotonicMs()
    await setContainerLink(host, 3, 'up')
    const isVictim = ({ backend }: Attempt) => backend === VICTIM
    expect(await stream.until((load) => load.since(backMs).some(isVictim), 20_000)).toBe(true)
    const usedMs = (stream.since(backMs).find(isVictim)?.endedMs ?? 0) - backMs
    await stream.stop()
    console.log(
      `dataplane ${dataplane}: out after ${Math.round(lastMs)} ms, back after ${usedMs} ms`,
    )
    expect(lastMs).toBeLessThan(OUT_MS[dataplane])
    expect(usedMs).toBeLessThan(BACK_MS)
  },
)
