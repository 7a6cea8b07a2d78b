/**
 * Runs one node of a large cluster in a separate process. Takes a {@link LoopRequest} and prints a
 * {@link LoopReport}, both as JSON.
 */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { metricsRoutes } from '../src/api/prometheus/exposition.ts'
import { Scope } from '../src/base/scope.ts'
import { openHostDataplane } from './dataplanes.ts'
import { LargeCluster, NODES } from './large-cluster.ts'
import type { LoopReport, LoopRequest } from './loop.ts'
import { digits } from './numbers.ts'
import { rssAfterGcBytes } from './process-usage.ts'
import { backendAddress } from './synthetic.ts'
import { formatTimings, type Timing, timed } from './timing.ts'

const VIPS = 10_000
/** Longer than the time for which the kernel's counters are cached. */
const SCRAPE_INTERVAL_MS = 5100

const order = JSON.parse(process.argv[2] ?? '{}') as LoopRequest
const scope = new Scope((error) => {
  throw error
})
const nodeIp = backendAddress(0)
execFileSync('ip', ['address', 'add', `${nodeIp}/9`, 'dev', 'lo']) // Makes all backends local.
const cluster = new LargeCluster(
  await openHostDataplane(order.dataplane, order.sandbox, nodeIp),
  scope,
)
try {
  const report = await { suspicion, scrape, memory }[order.work]()
  process.stdout.write(`${JSON.stringify(report)}\n`)
} finally {
  await scope.close()
}

/** Each backend is the only one of its VIP on its node, so each has its own gossip record. */
async function memory(): Promise<LoopReport> {
  const before = rssAfterGcBytes()
  await cluster.launch(VIPS, 20)
  const kib = (rssAfterGcBytes() - before) / (VIPS * 20) / 1024
  return { 'memory per backend, with gossip and the view of the cluster, KiB': digits(kib) }
}

/** Half of each VIP's backends are on nodes that become suspect. */
async function suspicion(): Promise<LoopReport> {
  await cluster.launch(VIPS, 20)
  globalThis.gc?.() // Collect the garbage from the launch.
  const silent = Array.from({ length: NODES / 2 }, (_, at) => at * 2)
  const suspect: Timing[] = []
  const back: Timing[] = []
  for (let repeat = 0; repeat < order.repeats; repeat++) {
    suspect.push(await timed(() => cluster.setMemberState(silent, 'suspect')))
    requireAvoided(100_000)
    back.push(await timed(() => cluster.setMemberState(silent, 'alive')))
    requireAvoided(0)
  }
  return {
    '100,000 of 200,000 backends are suspect: in the kernel, ms': formatTimings(suspect),
    'they are back: in the kernel, ms': formatTimings(back),
  }
}

function requireAvoided(expected: number): void {
  const backends = [...cluster.l4lb.dataplane.programmed.objects()].flatMap((each) => each.backends)
  const { length } = backends.filter(({ weight }) => weight === 0)
  if (length !== expected)
    throw new Error(`the dataplane avoids ${length} backends, not ${expected}`)
}

async function scrape(): Promise<LoopReport> {
  await cluster.launch(VIPS, 5)
  const server = createServer((socket) => socket.end()).listen(8080)
  const resources = metricsRoutes(cluster.registry)
  const read = () => resources['/metrics']?.(new URLSearchParams(), undefined)
  const report: LoopReport = {}
  for (const used of [300, VIPS]) {
    await connectTo(used)
    await read() // The first scrape selects the series.
    const runs: Timing[] = []
    for (let repeat = 0; repeat < order.repeats; repeat++) {
      await sleep(SCRAPE_INTERVAL_MS)
      runs.push(await timed(read))
    }
    report[`/metrics with ${VIPS} VIPs, ${used} in use, ms`] = formatTimings(runs)
  }
  server.close()
  return report
}

async function connectTo(count: number): Promise<void> {
  const services = [...cluster.l4lb.services.snapshot.rows.values()].slice(0, count)
  for (const { address, port } of services) await once(connect(port, address).resume(), 'close')
}
