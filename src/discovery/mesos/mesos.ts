/**
 * Starts the Mesos integration: the agent poller, leader detection with the master's event stream,
 * and the pollers of DC/OS' overlay modules.
 *
 * Tasks are read from the local agent, never from the master. The agent is authoritative for its
 * own tasks, and the load of polling is spread over all agents however large the cluster is.
 */
import { sleepUntilNextPeriod } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { Table } from '../../base/table.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeAllocation } from '../../model/network.ts'
import { DEFAULT_AGENT_URL, type MesosOptions } from '../config.ts'
import { leaderMetrics, masterMetrics } from '../metrics.ts'
import type { SourcePast } from '../source.ts'
import { findAgentUrl } from './agent/locate.ts'
import { AgentPoller } from './agent/poller.ts'
import { type AgentCaller, MesosClient } from './client.ts'
import { pollAgentOverlay, pollMasterOverlay } from './dcos-overlay.ts'
import { detectLeader, formatMasters, LEADER_TIMING } from './master/detector.ts'
import { MasterStream, type StreamStatus } from './master/event-stream.ts'
import type { AgentEvent } from './master/events.ts'
import { type LeaderStatus, LeaderTracker } from './master/leader.ts'
import { openZnodeReader } from './master/zookeeper.ts'

type MesosContext = Pick<
  DaemonContext,
  'clock' | 'random' | 'log' | 'registry' | 'scope' | 'health'
>

/** This node's view of its Mesos agent. */
export type LocalAgent = AgentPoller

interface AgentDependencies extends SourcePast {
  /** The function that finds the local Mesos agent's URL. Tests substitute a fake. */
  readonly find?: typeof findAgentUrl
}

const AGENT_SEARCH_INTERVAL_MS = 3000

/**
 * Polls the local Mesos agent until `ctx.scope` closes. With `--mesos auto`, it first detects the
 * agent's URL.
 */
export function watchAgent(
  ctx: MesosContext,
  options: MesosOptions,
  { savedTasks, find = findAgentUrl }: AgentDependencies = {},
): LocalAgent {
  const { clock, scope } = ctx
  const log = ctx.log.child('mesos')
  const isAuto = options.agentUrl === 'auto'
  const fallbackTasks = savedTasks ?? (isAuto ? [] : undefined)
  let url = options.agentUrl === undefined || isAuto ? DEFAULT_AGENT_URL : options.agentUrl
  const reported = new Set<string>()
  const search = async (): Promise<boolean> => {
    const found = await find(options, log, '/', (error) => {
      if (!reported.has(error.message))
        log.warn('ignoring listener on the mesos agent port', { error })
      reported.add(error.message)
    })
    url = found ?? url
    return found !== undefined
  }
  const client = scope.own(new MesosClient(options, clock))
  const call: AgentCaller = async (type, callOptions) => {
    // If the last poll failed, search for the Mesos agent again. It may have restarted on a
    // different address.
    if (isAuto && type === 'GET_AGENT' && poller.status.state === 'stale') await search()
    poller.url = url
    return client.call(url, type, callOptions)
  }
  const poller = new AgentPoller(ctx, options, { call, fallbackTasks })
  if (options.agentUrl === undefined) {
    poller.records.replace(new Map())
    return poller.disable()
  }
  if (!isAuto) poller.url = url
  client.onDisconnect(() => poller.onDisconnect())
  scope.run(async (signal) => {
    // With `--mesos auto`, wait until a Mesos agent appears on this host, and report no tasks until
    // then. Skip the wait if the daemon's previous run saved tasks: an agent is then installed but
    // down, and its saved tasks must stay in service.
    while (isAuto && !(await search()) && fallbackTasks?.length === 0) {
      poller.succeed('absent')
      poller.replace([])
      poller.records.replace(new Map())
      await sleepUntilNextPeriod(clock, AGENT_SEARCH_INTERVAL_MS, signal)
    }
    await poller.run(signal)
  })
  return poller
}

/** The status of leader detection and of the subscription to the leading master's events. */
export interface MasterStatus {
  readonly leader: LeaderStatus
  readonly stream: StreamStatus
}

/** Tracks the leading Mesos master and its event stream. */
export interface MasterWatcher {
  status(): MasterStatus
}

/**
 * Finds the leading Mesos master and subscribes to its events until `ctx.scope` closes. navstar
 * uses an event only as a signal to poll the affected Mesos agent early, or to read the frameworks
 * again. Returns undefined if no masters are configured.
 */
export function watchLeader(
  { clock, random, log, registry, scope }: MesosContext,
  options: MesosOptions,
  onAgentEvent: (event: AgentEvent) => void,
  onFrameworkEvent?: () => void,
): MasterWatcher | undefined {
  const { masters, credential, caPem, agentUrl } = options
  if (masters === undefined) return undefined
  const leader = new LeaderTracker(formatMasters(masters), {
    clock,
    log: log.child('mesos-leader'),
    metrics: leaderMetrics(registry),
  })
  // Guess whether the Mesos masters use TLS, because neither ZooKeeper nor a `master_list` file
  // says so. Use the scheme of the agent's URL if one is configured. Otherwise, assume TLS if CA
  // certificates are configured.
  const isTls = agentUrl?.startsWith('http') ? agentUrl.startsWith('https:') : caPem !== undefined
  scope.run((signal) =>
    detectLeader({ clock, random }, leader, {
      masters,
      ...(credential && { credential }),
      ...(caPem !== undefined && { caPem }),
      isTls,
      timing: LEADER_TIMING,
      openSession: openZnodeReader,
      signal,
    }),
  )
  const stream = new MasterStream({ clock, random, log: log.child('mesos-master') }, options, {
    leader,
    metrics: masterMetrics(registry),
    onAgentEvent,
    onFrameworkEvent,
  })
  scope.run((signal) => stream.run(signal))
  return { status: () => ({ leader: leader.status, stream: stream.status }) }
}

/**
 * Polls DC/OS' overlay modules for subnet and VTEP allocations. `own` holds this node's allocation,
 * read from the local agent or master. `all` holds those of every node, read from the leading master.
 * Each is absent if its source is not configured.
 */
export function pollDcosOverlay(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  options: MesosOptions,
  {
    mesos,
    masters,
    nodeIp,
  }: {
    mesos: Pick<LocalAgent, 'url'>
    masters: MasterWatcher | undefined
    nodeIp: () => Ip | undefined
  },
): {
  readonly own?: Table<Ip, NodeAllocation>
  readonly all?: Table<Ip, NodeAllocation>
} {
  const leader = () => masters?.status().leader.leader
  // A master has a VTEP too. It runs the agent's module in its own process.
  const localMaster = () =>
    masters?.status().leader.masters.find((url) => new URL(url).hostname === nodeIp())
  return {
    ...((options.agentUrl !== undefined || masters) && {
      own: pollAgentOverlay(ctx, options, () => mesos.url ?? localMaster()),
    }),
    ...(masters && { all: pollMasterOverlay(ctx, options, leader) }),
  }
}
