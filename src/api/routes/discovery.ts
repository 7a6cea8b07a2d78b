/**
 * Builds the API's status reports for the sources from which navstar discovers tasks: the Mesos
 * agent, the Mesos masters, Docker and the static services file. Each report shows whether the
 * source's data is up to date and, if it is not, since when and why.
 */
import { formatWallTime } from '../../base/clock.ts'
import { errorMessageOf, type NavstarError, type UserFacingError } from '../../base/errors.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { DEFAULT_AGENT_URL } from '../../discovery/config.ts'
import type {
  AgentPollStatus,
  LocalTaskSources,
  MasterWatcher,
  MesosMasterConnectionStatus,
  TaskSourceStatus,
} from '../../discovery/discovery.ts'

/** The status of one connection to Mesos: to the agent, for leader detection, or to the master. */
export interface MesosConnectionStatus {
  /**
   * Which source of Mesos data this status describes. `agent` is the local Mesos agent, `leader` is
   * the lookup of the leading Mesos master, and `stream` is that master's event stream.
   */
  readonly source: 'agent' | 'leader' | 'stream'
  /**
   * The address of the Mesos agent, master or ZooKeeper, e.g. `10.0.0.1:5050`. Credentials are
   * omitted.
   */
  readonly from: string
  /**
   * Whether this source of Mesos data is working. `current`: its data is up to date. `stale`: it is
   * failing, and navstar keeps using the last data received. `searching`: it has never responded.
   * `missing`: it responds, but reports that no Mesos master is the leader. `absent`: this node
   * does not use it.
   */
  readonly state: 'current' | 'stale' | 'searching' | 'missing' | 'absent'
  /** The time since which this Mesos data has been out of date, e.g. `2026-01-31T12:00:00.000Z`. */
  readonly since?: string
  /** The error that prevents navstar from reading up-to-date data from Mesos. */
  readonly problem?: UserFacingError
  /** The message of the underlying error, e.g. `connect ECONNREFUSED 127.0.0.1:5051`. */
  readonly reason?: string
  /** The last known leading master, e.g. `10.0.0.9:5050`. Set only if `source` is `leader`. */
  readonly leader?: string
  /**
   * Set if navstar has subscribed to the Mesos master's event stream, but has not yet received the
   * initial snapshot of the cluster's state.
   */
  readonly isReceiving?: true
  /**
   * Set if this node may have no Mesos agent at all: every connection to the default agent address
   * has been refused so far.
   */
  readonly mayBeAbsent?: true
  /**
   * Set if the Mesos master has permanently removed this node's Mesos agent, so that navstar has
   * dropped the agent's tasks. `agent` identifies the removed agent. `by` tells whether the master
   * or another node reported the removal.
   */
  readonly gone?: { readonly agent: string; readonly by: string }
}

/** The Mesos section of `/v1/navstar/status`. */
export interface MesosDiscoveryStatus {
  readonly sources: readonly MesosConnectionStatus[]
  /** Objects in the Mesos agent's response that were invalid and therefore ignored. */
  readonly skipped: readonly { readonly owner: string; readonly detail: string }[]
}

/**
 * Returns the status of the local Mesos agent. If Mesos masters are configured, it adds the status
 * of the lookup of the leading master, and of that master's event stream.
 *
 * @param agentUrl undefined if this node has no agent
 * @param masters undefined if no masters are configured
 */
export function describeMesosStatus(
  agentUrl: string | undefined,
  status: AgentPollStatus,
  masters: Pick<MasterWatcher, 'status'> | undefined,
): MesosDiscoveryStatus {
  const skipped = status.skipped.map(({ owner, detail }) => ({ owner, detail }))
  const agent = describeMesosAgentStatus(agentUrl, status)
  if (masters === undefined) return { sources: [agent], skipped }
  const { leader, stream } = masters.status()
  return { sources: [agent, describeLeader(leader), describeStream(stream)], skipped }
}

/** Returns the status of the local Mesos agent. `url` is undefined if this node has no agent. */
export function describeMesosAgentStatus(
  url: string | undefined,
  status: AgentPollStatus,
): MesosConnectionStatus {
  const { staleSinceWallMs, lastSuccessMs, lastError, goneAgent: gone } = status
  if (url === undefined) return { source: 'agent', from: 'none', state: 'absent' }
  const from = new URL(url).host
  if (staleSinceWallMs === undefined) return { source: 'agent', from, state: 'current' }
  const isNew = lastSuccessMs === undefined
  const mayBeAbsent = isNew && url === DEFAULT_AGENT_URL && isRefused(lastError)
  return {
    source: 'agent',
    from,
    state: isNew ? 'searching' : 'stale',
    since: formatWallTime(staleSinceWallMs),
    ...(lastError && describeError(lastError)),
    ...(mayBeAbsent && { mayBeAbsent }),
    ...(gone && { gone }),
  }
}

function describeLeader({
  source: from,
  state,
  ...status
}: MesosMasterConnectionStatus['leader']): MesosConnectionStatus {
  const { sinceWallMs, leaderSinceWallMs, problem, leader: known } = status
  const leader = known && { leader: stripScheme(known) }
  if (state === 'current' && leader !== undefined) {
    return { source: 'leader', from, state, ...leader }
  }
  if (state === 'current') {
    return { source: 'leader', from, state: 'missing', since: formatWallTime(leaderSinceWallMs) }
  }
  const since = formatWallTime(sinceWallMs)
  return { source: 'leader', from, state, since, ...leader, ...(problem && describeError(problem)) }
}

function describeStream({
  leader,
  ...status
}: MesosMasterConnectionStatus['stream']): MesosConnectionStatus {
  const from = leader === undefined ? 'no leader' : stripScheme(leader)
  const { state, staleSinceWallMs, wasCurrent, lastError } = status
  if (staleSinceWallMs === undefined) return { source: 'stream', from, state: 'current' }
  const isReceiving = state === 'receiving'
  return {
    source: 'stream',
    from,
    state: wasCurrent ? 'stale' : 'searching',
    since: formatWallTime(staleSinceWallMs),
    ...(lastError && describeError(lastError)),
    ...(isReceiving && { isReceiving }),
  }
}

/** Turns `http://10.0.0.9:5050` into `10.0.0.9:5050`. */
function stripScheme(master: string): string {
  return master.slice(master.indexOf('//') + 2)
}

function describeError(error: NavstarError): { problem: UserFacingError; reason: string } {
  return { problem: error, reason: rootCauseMessage(error) }
}

/** Returns the message of the innermost cause, which comes from the OS or the remote server. */
function rootCauseMessage(error: NavstarError): string {
  let inner: unknown = error
  while (inner instanceof Error && inner.cause !== undefined) inner = inner.cause
  const { code } = inner as { readonly code?: unknown }
  const text = errorMessageOf(inner)
  // A connection attempt to several addresses fails with an AggregateError that has no message.
  return text === 'AggregateError' && typeof code === 'string' ? code : text
}

function isRefused(error: unknown): boolean {
  if (!(error instanceof Error)) return false
  const { code } = error as NodeJS.ErrnoException
  return code === 'ECONNREFUSED' || isRefused(error.cause)
}

/** The status of task discovery from Docker, the services file or Nomad. */
export interface TaskDiscoveryStatusJson {
  readonly source: 'docker' | 'services' | 'nomad'
  /**
   * The path of Docker's socket or of the services file, Nomad's URL, or `none` if the source is disabled.
   */
  readonly from: string
  readonly state: TaskSourceStatus['state']
  readonly tasks: number
  /** The time since which the source has been unreadable, in ISO 8601 format. */
  readonly since?: string
  readonly problem?: UserFacingError
}

/** The task sources other than Mesos, with the configured paths of Docker's socket and the services file. */
export interface NonMesosTaskSources
  extends Readonly<Record<'docker' | 'services', LocalTaskSources['services']>> {
  readonly nomad: LocalTaskSources['services'] & { readonly origin: string }
  readonly config: Pick<DaemonConfig, 'docker' | 'services'>
}

/** Returns the status of Docker, the services file and Nomad, in that order. */
export function describeNonMesosSources(
  discovery: Omit<NonMesosTaskSources, 'config'>,
  config: NonMesosTaskSources['config'],
): readonly TaskDiscoveryStatusJson[] {
  return (['docker', 'services', 'nomad'] as const).map((source) => {
    const { status, tasks } = discovery[source]
    return {
      source,
      from:
        source === 'nomad'
          ? discovery.nomad.origin
          : discovery[source].connectedSockets.join(' and ') || (config[source] ?? 'none'),
      state: status.state,
      tasks: tasks.snapshot.rows.size,
      ...(status.state === 'stale' && {
        since: formatWallTime(status.sinceWallMs),
        problem: status.error,
      }),
    }
  })
}
