/** Benchmarks the cluster overview with 1,000 nodes and 10,000 services, and with many readers. */
import { get } from 'node:http'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { buildOverview } from '../src/monitor/monitor.ts'
import { SAMPLE_COUNT, TrafficHistory } from '../src/monitor/traffic/history.ts'
import { Scene } from '../test/monitor/scene.ts'
import { Cluster } from '../testbed/cluster/cluster.ts'
import { VirtualClock } from '../testbed/fakes/clock.ts'
import type { ClusterHost } from '../testbed/host/cluster-host.ts'
import { ConnectionStream } from '../testbed/load/connection-stream.ts'
import { digits } from './numbers.ts'
import type { BenchSandbox } from './places.ts'
import { cpuSeconds } from './process-usage.ts'
import type { Row } from './table.ts'
import { formatTimings, type Timing, timed } from './timing.ts'

const SIZE = { nodes: 1_000, services: 10_000, backends: 5 } as const
const PAGES = 100
const WINDOW_SECONDS = 30
/** A new cluster republishes some records after a minute. */
const SETTLE_MS = 70_000
/** The API paths that the UI's overview page watches. */
const WATCHED = ['', '/history', '/drains', '/services?sort=attempts&limit=8']

export async function measureCluster(sandbox: BenchSandbox): Promise<Row[]> {
  return [historyRow(), ...(await overviewRows()), ...(await readerRows(sandbox))]
}

function historyRow(): Row {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc')
  const usedBytes = () => {
    collect()
    return getHeapStatistics().used_heap_size + process.memoryUsage().arrayBuffers
  }
  const counts = { requests: 5, failures: 1 }
  const step = new Map(Array.from({ length: SIZE.services }, (_, at) => [`s${at}:80`, counts]))
  const [history, before] = [new TrafficHistory(), usedBytes()]
  for (let count = 0; count < SAMPLE_COUNT; count++) history.add(step, {})
  const value = digits((usedBytes() - before) / 2 ** 20)
  const subject = `${step.size} services, ${history.of('s0:80').size} steps`
  return { measure: 'history, MiB', subject, value, target: '≤ 16' }
}

/** Uses synthetic gossip tables. The overview sends no requests to other nodes. */
async function overviewRows(): Promise<Row[]> {
  const clock = new VirtualClock()
  const scene = new Scene(SIZE.nodes, clock)
  for (let service = 0; service < SIZE.services; service++) {
    const hosts = Array.from(
      { length: SIZE.backends },
      (_, at) => 1 + ((service + at * 199) % SIZE.nodes),
    )
    scene.launch(`service-${service}`, hosts)
  }
  scene.begin()
  const rows: Row[] = []
  for (const dead of [0, 1, 300]) {
    for (let host = 2; host < 2 + dead; host++) scene.turn(host, 'dead')
    const runs: Timing[] = []
    for (let repeat = 0; repeat < 5; repeat++) {
      clock.leap(5_000)
      runs.push(await timed(async () => JSON.stringify(await buildOverview(scene.monitor))))
    }
    const measure = 'overview of 1,000 nodes and 10,000 services, ms'
    rows.push({
      measure,
      subject: `${dead} dead`,
      value: formatTimings(runs),
      target: '≤ 300, block ≤ 20',
    })
  }
  return rows
}

async function readerRows(sandbox: BenchSandbox): Promise<Row[]> {
  const cluster = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 2, dataplane: 'ebpf' })
  await cluster.startDaemons()
  const host = cluster.host('h1')
  const [vip] = JSON.parse(
    await host.waitFor('/v1/navstar/cluster/services/show?name=web'),
  ).addresses
  const load = ConnectionStream.start(host.sandbox, { url: `http://${vip}/`, perSecond: 20 })
  const socketPath = join(host.statePath, 'admin.sock')
  const read = (path: string) => get({ socketPath, path }, (response) => response.resume())
  await sleep(SETTLE_MS)
  const bytesBefore = await viewBytes(host)
  const alone = await percentOf(host)
  const bytes = (await viewBytes(host)) - bytesBefore
  const query = WATCHED.map((path) => `path=${encodeURIComponent(`/v1/navstar/cluster${path}`)}`)
  const pages = Array.from({ length: PAGES }, () => read(`/v1/navstar/events?${query.join('&')}`))
  const scrapes = setInterval(() => read('/metrics'), 1_000)
  await sleep(WINDOW_SECONDS * 1000)
  const watched = await percentOf(host)
  clearInterval(scrapes)
  for (const page of pages) page.destroy()
  await load.stop()
  const subject = '3 nodes with traffic'
  return [
    {
      measure: 'summaries and questions while nobody looks, B/s',
      subject,
      value: digits(bytes / WINDOW_SECONDS),
      target: '≤ 50',
    },
    {
      measure: '100 pages and a scrape each second, further % of a core',
      subject,
      value: digits(watched - alone),
      baseline: `no readers ${digits(alone)}`,
      ratio: digits(watched / alone),
      target: '≤ 3',
    },
  ]
}

async function percentOf({ daemonPid }: ClusterHost): Promise<number> {
  const before = await cpuSeconds(daemonPid)
  await sleep(WINDOW_SECONDS * 1000)
  return (((await cpuSeconds(daemonPid)) - before) / WINDOW_SECONDS) * 100
}

async function viewBytes(host: ClusterHost): Promise<number> {
  const pattern = /^navstar_gossip_message_bytes_total.*"(?:delta|question|answer)".* (\d+)$/gm
  const lines = [...(await host.waitFor('/metrics')).matchAll(pattern)]
  if (lines.length === 0) throw new Error('gossip counts no bytes')
  return lines.reduce((sum, [, bytes]) => sum + Number(bytes), 0)
}
