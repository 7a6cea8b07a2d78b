/**
 * Measures the CPU time per TCP exchange between two hosts that run real daemons, and between their
 * overlay containers. The paths and their baselines take turns in short rounds on one core.
 */
import { createInterface } from 'node:readline'
import { Cluster, type ClusterOptions } from '../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../testbed/host/cluster-host.ts'
import { buildLoad, startCostMeter } from './load.ts'
import { digits, summarize, summarizeRatios } from './numbers.ts'
import { type BenchSandbox, resetSandbox } from './places.ts'
import { addReferenceHosts, type Place, type PlacePair } from './reference-hosts.ts'
import type { Settings } from './settings.ts'
import type { Row } from './table.ts'

/** One configuration of the daemons. Every option that it does not name has its default. */
interface Variant {
  readonly path: 'kernel path' | 'fast path'
  readonly dataplane: ClusterOptions['dataplane']
  readonly flags: readonly string[]
}

const VARIANTS: readonly Variant[] = [
  { path: 'kernel path', dataplane: 'nftables', flags: [] },
  { path: 'kernel path', dataplane: 'ebpf', flags: ['--overlay-fast-path', 'off'] },
  { path: 'fast path', dataplane: 'ebpf', flags: [] },
]

const NETWORK = { name: 'dcos', subnets: ['9.0.0.0/8/24'] }
const VIP = '11.200.0.1:80'
const VIP_BACKEND_PORT = 9100
const ROUNDS_PER_REPEAT = 20
/** A round takes milliseconds, unless its path loses packets. */
const ROUND_TIMEOUT_MS = 60_000

const EXCHANGES = ['connection', 'request', 'bulk'] as const

/** The CPU microseconds for each kind of exchange in one round. */
type Round = Readonly<Record<(typeof EXCHANGES)[number], number>>

type PathName =
  | 'bare hosts'
  | 'conntrack alone'
  | 'flannel’s scheme'
  | 'hosts'
  | 'containers'
  | 'containers through a VIP'

/** Measures each configuration in a cluster of its own, next to the baselines. */
export async function measureTunnel(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  await buildLoad()
  const rows: Row[] = []
  for (const variant of VARIANTS) {
    settings.say(`${variant.dataplane}, ${variant.path}`)
    await resetSandbox(sandbox)
    const paths = await openPaths(sandbox, variant)
    const rounds = await measureInTurns(paths, settings.repeats * ROUNDS_PER_REPEAT)
    rows.push(...buildRows(variant, rounds))
  }
  return rows
}

async function openPaths(
  sandbox: BenchSandbox,
  { path, dataplane, flags }: Variant,
): Promise<ReadonlyMap<PathName, PlacePair>> {
  const options = { sandbox, hosts: 2, backendsPerHost: 0, dataplane, networks: [NETWORK] }
  const cluster = await Cluster.open(options)
  await cluster.startDaemons({ flags })
  const [client, server] = [cluster.host('h1'), cluster.host('h2')]
  const containers = [await attach(client), await attach(server)] as const
  const addresses = [containers[1].address]
  const ports = [{ port: VIP_BACKEND_PORT, vips: [VIP] }]
  await server.launch({ name: 'server', network: 'container', addresses, ports })
  await client.waitFor('/v1/navstar/vips', (text) => text.includes('"served"'))
  const accelerated = `\nnavstar_overlay_fast_path_containers ${path === 'fast path' ? 1 : 0}\n`
  for (const host of cluster.hosts)
    await host.waitFor('/metrics', (text) => text.includes(accelerated))
  const { bare, conntrack, flannel } = await addReferenceHosts(sandbox)
  return new Map<PathName, PlacePair>([
    ['bare hosts', bare],
    ['conntrack alone', conntrack],
    ['hosts', [placeOf(client), placeOf(server)]],
    ['flannel’s scheme', flannel],
    ['containers', containers],
    ['containers through a VIP', containers],
  ])
}

function placeOf({ sandbox, ip }: ClusterHost): Place {
  return { host: sandbox, namespace: sandbox.namespace, address: ip }
}

async function attach(host: ClusterHost): Promise<Place> {
  return { host: host.sandbox, ...(await host.overlay.attachEmpty(NETWORK.name, 'bench')) }
}

async function measureInTurns(
  paths: ReadonlyMap<PathName, PlacePair>,
  count: number,
): Promise<ReadonlyMap<PathName, readonly Round[]>> {
  const meters = [...paths].map(([name, [client, server]]) => {
    const isVip = name === 'containers through a VIP'
    const listen = `${server.address}:${isVip ? VIP_BACKEND_PORT : 9000}`
    const child = startCostMeter(client.host, [
      { namespace: client.namespace, address: isVip ? VIP : listen },
      { namespace: server.namespace, address: listen },
    ])
    if (child.stdout === null) throw new Error('the cost meter has no output')
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
    return { name, child, lines, rounds: [] as Round[] }
  })
  for (let round = 0; round < count; round++) {
    for (const { name, child, lines, rounds } of meters) {
      const timeout = setTimeout(() => child.kill('SIGKILL'), ROUND_TIMEOUT_MS)
      child.stdin?.write('\n')
      const line = await lines.next()
      clearTimeout(timeout)
      if (line.done) throw new Error(`the exchanges on path '${name}' failed`)
      rounds.push(JSON.parse(line.value) as Round)
    }
  }
  for (const { child } of meters) child.stdin?.end()
  return new Map(meters.map(({ name, rounds }) => [name, rounds]))
}

/** A ratio is the baseline's time divided by the path's, as the median of the rounds. */
function buildRows(
  { path, dataplane }: Variant,
  rounds: ReadonlyMap<PathName, readonly Round[]>,
): Row[] {
  const times = (name: PathName, exchange: keyof Round) =>
    (rounds.get(name) ?? []).map((round) => round[exchange])
  const formatTimes = (name: PathName) =>
    EXCHANGES.map((each) => digits(summarize(times(name, each)).median)).join(' / ')
  const compare = (name: PathName, baseline: PathName, target?: string): Row => ({
    measure: `${dataplane}, ${path}: CPU µs per ${EXCHANGES.join(' / ')}`,
    subject: name,
    value: formatTimes(name),
    baseline: `${baseline} ${formatTimes(baseline)}`,
    ratio: `${EXCHANGES.map((each) =>
      summarizeRatios(times(baseline, each), times(name, each)).median.toFixed(2),
    ).join(' / ')} (baseline ÷ value)`,
    ...(target !== undefined && { target }),
  })
  const isFast = path === 'fast path'
  return [
    compare('conntrack alone', 'bare hosts'),
    compare('flannel’s scheme', 'bare hosts'),
    compare('hosts', 'conntrack alone', '≥ 0.97'),
    compare('containers', 'bare hosts', isFast ? '≥ 0.75' : undefined),
    compare('containers', 'flannel’s scheme', isFast ? undefined : '≥ 0.95'),
    compare('containers through a VIP', 'containers', '≥ 0.95'),
  ]
}
