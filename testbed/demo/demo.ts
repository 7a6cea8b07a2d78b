/**
 * Runs the demo: starts a cluster in network namespaces and tells the story of `story.ts`. `--verbose` adds
 * measurements, and with `--once` further failures. Without `--once`, the cluster then stays up, with a
 * control socket and the UI, until the user interrupts it.
 */
import { readFile } from 'node:fs/promises'
import { Cluster } from '../cluster/cluster.ts'
import { backendAddresses, untilServed } from '../cluster/convergence.ts'
import { openControl } from '../control/control-socket.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import { killProcesses } from '../sandbox/processes.ts'
import { createSandbox, type OwnedSandbox } from '../sandbox/sandbox.ts'
import { relayUi } from '../ui/relay.ts'
import { startBackgroundTraffic, startCalls } from '../ui/traffic.ts'
import { showConnect } from './connect.ts'
import { showDaemonFailure } from './daemon-failure.ts'
import { showKill } from './host-failure.ts'
import { formatInstructions } from './instructions.ts'
import { showJoin } from './join.ts'
import { showMasters } from './master-failover.ts'
import { showMigration } from './migration.ts'
import { showOverlay } from './overlay.ts'
import { showPartition } from './partition.ts'
import { measureReach, reachDirectly, showRoutedClient } from './reachability.ts'
import { type CheckFailure, formatDuration, type ScenarioContext } from './scenario.ts'
import { PUBLISHED_PORT, Story } from './story.ts'
import { showTaskStartup } from './task-startup.ts'

export interface DemoOptions {
  /** The number of hosts, at least 1. */
  readonly hosts: number
  /** Exit, instead of leaving the cluster up. */
  readonly isOnce: boolean
  readonly isVerbose: boolean
  /** Show the migration from dcos-net instead of the other scenarios. */
  readonly isMigration: boolean
  readonly dataplane: 'auto' | 'ebpf' | 'nftables' | 'ipvs'
  /** Resolves when the user interrupts the demo. */
  readonly interrupted: Promise<unknown>
  readonly print: (line: string) => void
}

const NAME = 'web.marathon.l4lb.thisdcos.directory'
const DOMAIN = 'navstar.internal'
const START_BOUND_MS = 20_000
const START_BOUND_PER_HOST_MS = 2_000

/** Returns true if every scenario passed. */
export async function runDemo(options: DemoOptions): Promise<boolean> {
  const { print, interrupted } = options
  const owned = await createSandbox(process.pid.toString(36))
  const stopping = new AbortController()
  for (const id of owned.swept) print(`removed what demo ${id} had left behind`)
  void interrupted.then(async () => {
    stopping.abort()
    await killProcesses(owned.sandbox.cgroup) // Makes pending waits for these processes fail.
  })
  try {
    if (options.isMigration) return await showMigration(owned.sandbox, print)
    return await show(owned, { ...options, signal: stopping.signal })
  } catch (error) {
    if (stopping.signal.aborted) return false
    print(await readLogTails(owned))
    throw error
  } finally {
    await owned.close()
    print('\nEverything is removed.')
  }
}

type RunOptions = DemoOptions & { readonly signal: AbortSignal }

async function show({ sandbox }: OwnedSandbox, options: RunOptions): Promise<boolean> {
  const { print, dataplane, isOnce, isVerbose, hosts, interrupted, signal } = options
  const backendsPerHost = hosts === 1 ? 3 : 2
  const printDetail = isVerbose ? print : () => undefined
  print(
    `Starting ${hosts} hosts in network namespaces, each with navstar and a simulated Mesos agent.`,
  )
  const cluster = await Cluster.open({
    domain: DOMAIN,
    sandbox,
    hosts,
    backendsPerHost,
    dataplane,
    signal,
  })
  for (const host of cluster.hosts)
    printDetail(`  host ${host.name} is namespace ${host.sandbox.namespace}, address ${host.ip}`)
  const { requests } = await reachDirectly(cluster)
  printDetail(
    `without navstar, containers reach the backends of all hosts by IPv4 and IPv6 (${requests} requests)`,
  )
  const scenario = { ...(await startDaemons(cluster, printDetail)), print }
  signal.throwIfAborted()
  const story = new Story(scenario, sandbox)
  const checks = [await story.showVip(), await story.showContainers()]
  checks.push(await story.showOutsideClient(), await story.showDeployment())
  if (isVerbose) checks.push(...(await showDetails(scenario, sandbox)))
  if (hosts > 1) checks.push(await story.showHostFailure())
  for (const { name, isPoweredOn } of cluster.hosts)
    if (!isPoweredOn && (isVerbose || !isOnce)) await cluster.return(name)
  if (isOnce && isVerbose) checks.push(...(await showFailures(scenario, signal)))
  const found = checks.filter((failure) => failure !== undefined)
  for (const failure of found) print(failure)
  if (isOnce) return found.length === 0
  const control = await openControl(cluster, sandbox, print)
  print(formatInstructions(cluster, sandbox, { name: NAME, isVerbose }))
  print(`See the cluster in a browser: ${await relayUi(scenario.first)}`)
  const visitors = startBackgroundTraffic(cluster, ['web', 'api'])
  for (const host of cluster.hosts.slice(0, 2)) {
    startCalls(host, host.sandbox.container(1), ['api'])
    startCalls(host, host.overlay.containerIn('dcos').namespace, ['web'])
  }
  await interrupted
  visitors.close()
  await control.close()
  return found.length === 0
}

async function startDaemons(
  cluster: Cluster,
  print: (line: string) => void,
): Promise<ScenarioContext> {
  const [first] = cluster.hosts
  if (first === undefined) throw new Error('a demo needs a host')
  await cluster.startDaemons({ flags: ['--publish-ports', String(PUBLISHED_PORT)] })
  const wanted = backendAddresses(cluster.hosts)
  const boundMs = START_BOUND_MS + START_BOUND_PER_HOST_MS * cluster.hosts.length
  const servedMs = await untilServed(cluster.hosts, wanted, boundMs)
  if (servedMs === undefined) throw new Error('the daemons do not serve the backends of all hosts')
  const answers = await Promise.all(cluster.hosts.map(resolveVip))
  const [addresses = []] = answers
  if (answers.some((other) => other.join() !== addresses.join())) {
    throw new Error(`the hosts give the name different addresses: ${answers.join(' | ')}`)
  }
  print(
    `the daemons are cluster ${cluster.id}; they serve the backends of all, ${formatDuration(servedMs)} after the last started`,
  )
  print(await describeDataplane(first))
  print(`${NAME} is ${addresses.join(' and ')} on every host`)
  const short = (await first.run(['dig', '+short', 'web'])).trim().split('\n').at(-1)
  print(`its short name web is ${short}, as is web.${DOMAIN}`)
  return { cluster, first, url: `http://${addresses[0]}/`, print }
}

async function showDetails(scenario: ScenarioContext, sandbox: Sandbox): Promise<CheckFailure[]> {
  scenario.print('')
  return [
    await measureReach(scenario),
    await showRoutedClient(scenario, sandbox),
    await showTaskStartup(scenario),
    ...(await showOverlay(scenario)),
    await showConnect(scenario),
  ]
}

/** Runs the failure scenarios, skipping those that need more hosts than the cluster has. */
async function showFailures(
  scenario: ScenarioContext,
  signal: AbortSignal,
): Promise<CheckFailure[]> {
  const { cluster } = scenario
  const checks: CheckFailure[] = await showMasters(scenario)
  signal.throwIfAborted()
  if (cluster.running.length > 1) checks.push(...(await showDaemonFailure(scenario)))
  signal.throwIfAborted()
  if (cluster.running.length > 1) checks.push(...(await showKill(scenario)))
  signal.throwIfAborted()
  checks.push(...(await showJoin(scenario)))
  signal.throwIfAborted()
  if (cluster.running.length > 3) checks.push(...(await showPartition(scenario)))
  return checks
}

async function resolveVip(host: ClusterHost): Promise<readonly string[]> {
  const text = await host.run(['dig', '+short', NAME, 'A', NAME, 'AAAA'])
  return text.trim().split('\n')
}

async function describeDataplane(host: ClusterHost): Promise<string> {
  const { dataplane } = JSON.parse(await host.waitFor('/v1/navstar/status')) as {
    dataplane: { kind: string; reason: string }
  }
  return `the daemon chose dataplane ${dataplane.kind}: ${dataplane.reason}`
}

/** Returns the last four lines of each daemon's log. */
async function readLogTails({ sandbox }: OwnedSandbox): Promise<string> {
  const words: string[] = []
  for (let number = 1; ; number++) {
    const path = `${sandbox.stateDirectory}/h${number}.log`
    const log = await readFile(path, 'utf8').catch(() => undefined)
    if (log === undefined) return words.join('\n')
    words.push(`the daemon of h${number} logged last:`, ...log.trim().split('\n').slice(-4))
  }
}
