/**
 * Measures one real daemon in a large synthetic cluster. The daemon runs as users run it, with the
 * `ebpf` dataplane, an overlay network and DNS. It joins with no knowledge of its peers, and is
 * then restarted while its tunnel routes and DNS names are counted.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import type { NetworkDetails } from '../src/api/routes/networks.ts'
import { type DnsServerStatus, sendControl } from '../src/dns/server/client.ts'
import { VIP_DNS_ZONE } from '../src/dns/zones/records.ts'
import { Cluster } from '../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../testbed/host/cluster-host.ts'
import { spawnOnHost } from '../testbed/host/host-process.ts'
import { SupervisedProcess } from '../testbed/host/supervised-process.ts'
import { digits } from './numbers.ts'
import { type BenchSandbox, resetSandbox } from './places.ts'
import { cpuSeconds, peakRssMib, rssMib } from './process-usage.ts'
import type { Settings } from './settings.ts'
import { TASKS_PER_VIP } from './synthetic.ts'
import type { Row } from './table.ts'

const TASKS_PER_NODE = 10
/** The targets apply to a cluster of this size. */
const TARGET_NODES = 10_000
/** A VIP has an A record, and SRV records for the number and for the name of its port. */
const NAMES_PER_VIP = 3
const POLL_MS = 250
const JOIN_TIMEOUT_MS = 240_000
/** The time between the end of the join and the measurement of memory. */
const SETTLE_MS = 5_000
/** The restart is watched for as long as the join took, plus this time. */
const RESTART_MARGIN_MS = 15_000
/** The synthetic nodes need 10,000 VTEP addresses. */
const DAEMON_OPTIONS = { flags: ['--vtep-range', '44.128.0.0/16,fd01:a::/64'] } as const

/** The numbers of tunnel routes in the kernel and of VIP names in `navstar-dns`. */
interface Served {
  readonly routes: number
  readonly names: number
}

export async function measureScale(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  const rows: Row[] = []
  for (const nodes of settings.nodes) {
    const subject = `${digits(nodes)} nodes, ${digits(nodes * TASKS_PER_NODE)} tasks`
    settings.say(subject)
    // The first host runs no daemon, so it cannot hold the store.
    const options = { sandbox, hosts: 2, backendsPerHost: 0, hasFileStore: true }
    const cluster = await Cluster.open({ ...options, dataplane: 'ebpf' })
    const seed = await startSyntheticCluster(cluster, sandbox, nodes)
    for (const { target, ...row } of await measureDaemon(cluster, nodes))
      rows.push({ ...row, subject, ...(target && nodes === TARGET_NODES && { target }) })
    await cluster.host('h2').killDaemon()
    await seed.stop()
    await resetSandbox(sandbox)
  }
  return rows
}

/**
 * Starts the synthetic cluster on host `h1`. The daemon of `h2` first runs alone for a moment, to
 * create the overlay network whose id the synthetic nodes advertise, and to claim a VTEP address
 * and a subnet that they must avoid.
 */
async function startSyntheticCluster(
  cluster: Cluster,
  { stateDirectory }: BenchSandbox,
  nodes: number,
): Promise<SupervisedProcess> {
  const [seed, host] = [cluster.host('h1'), cluster.host('h2')]
  await cluster.startDaemon(host, DAEMON_OPTIONS)
  const parse = (text: string) => JSON.parse(text) as Partial<NetworkDetails>
  const hasVtep = (text: string) => parse(text).nodes?.[0]?.vtep !== undefined
  const alone = parse(await host.waitFor('/v1/navstar/networks/show?name=dcos', hasVtep))
  const taken = alone.nodes?.flatMap(({ vtep, leases }) => [
    vtep,
    ...leases.flatMap(({ subnets }) => subnets),
  ])
  await host.killDaemon()
  const program = fileURLToPath(new URL('synthetic-cluster-main.ts', import.meta.url))
  const args = [
    cluster.id,
    join(stateDirectory, 'cluster.key'),
    seed.ip,
    alone.network?.id,
    taken,
    nodes,
  ]
  const command = [process.execPath, program, ...args, TASKS_PER_NODE].map(String)
  const child = spawnOnHost(seed.sandbox, command, { stdio: 'capture' })
  const supervised = new SupervisedProcess('the synthetic cluster', child)
  await supervised.waitForOutput(/^ready/m)
  return supervised
}

async function measureDaemon(cluster: Cluster, nodes: number): Promise<Omit<Row, 'subject'>[]> {
  const host = cluster.host('h2')
  const all = { routes: nodes, names: (NAMES_PER_VIP * nodes * TASKS_PER_NODE) / TASKS_PER_VIP }
  const startMs = performance.now()
  await cluster.startDaemon(host, DAEMON_OPTIONS)
  await waitUntilServed(host, all)
  const joinMs = performance.now() - startMs
  await sleep(SETTLE_MS)
  const joined = await describeUsage('join', host)

  await host.killDaemon()
  const [fewest] = await Promise.all([
    findMinimum(host, joinMs + RESTART_MARGIN_MS),
    cluster.startDaemon(host, DAEMON_OPTIONS),
  ])
  const minimumRow = (measure: string, count: keyof Served) => ({
    measure: `restart, fewest ${measure}`,
    value: String(fewest[count]),
    baseline: `of ${all[count]}`,
    target: 'all',
  })
  return [
    { measure: 'join, s', value: digits(joinMs / 1000), target: '≤ 30' },
    ...joined,
    minimumRow('tunnel routes', 'routes'),
    minimumRow('VIP names', 'names'),
    ...(await describeUsage('restart', host)),
  ]
}

async function waitUntilServed(host: ClusterHost, all: Served): Promise<void> {
  const deadlineMs = performance.now() + JOIN_TIMEOUT_MS
  for (;;) {
    // Listing thousands of routes would take CPU time from the daemon, so the names are checked first.
    if ((await countNames(host)) >= all.names && (await countRoutes(host)) >= all.routes) return
    if (performance.now() > deadlineMs)
      throw new Error(`the join stopped at ${JSON.stringify(await countServed(host))}`)
    await sleep(POLL_MS)
  }
}

async function findMinimum(host: ClusterHost, durationMs: number): Promise<Served> {
  const endMs = performance.now() + durationMs
  const samples: Served[] = []
  while (performance.now() < endMs) {
    samples.push(await countServed(host))
    await sleep(POLL_MS)
  }
  return {
    routes: Math.min(...samples.map(({ routes }) => routes)),
    names: Math.min(...samples.map(({ names }) => names)),
  }
}

/** Reads the kernel and `navstar-dns` directly, so that the daemon is not involved. */
async function countServed(host: ClusterHost): Promise<Served> {
  return { routes: await countRoutes(host), names: await countNames(host) }
}

async function countRoutes(host: ClusterHost): Promise<number> {
  const routes = await host.run(['ip', '-4', 'route', 'show', 'dev', 'vtep1024']).catch(() => '')
  return routes.split(' via ').length - 1
}

async function countNames(host: ClusterHost): Promise<number> {
  const { zones } = await readDnsStatus(host)
  // The zone's apex has an NS record, which is not the name of a VIP.
  return (zones[VIP_DNS_ZONE]?.names ?? 1) - 1
}

function readDnsStatus(host: ClusterHost): Promise<DnsServerStatus> {
  return sendControl(join(host.statePath, 'dns'), 'status')
}

async function describeUsage(phase: string, host: ClusterHost): Promise<Omit<Row, 'subject'>[]> {
  const [daemon, { pid: dns }] = [host.daemonPid, await readDnsStatus(host)]
  const row = async (measure: string, value: Promise<number>, target?: string) => ({
    measure: `${phase}, ${measure}`,
    value: digits(await value),
    ...(target && { target }),
  })
  return Promise.all([
    row('CPU s of the daemon', cpuSeconds(daemon)),
    row('peak MiB of the daemon', peakRssMib(daemon), '≤ 500'),
    row('final MiB of the daemon', rssMib(daemon), '≤ 500'),
    row('peak MiB of navstar-dns', peakRssMib(dns)),
    row('final MiB of navstar-dns', rssMib(dns)),
  ])
}
