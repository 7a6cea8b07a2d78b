/**
 * Builds the API's status reports for the sources from which navstar discovers tasks: the Mesos
 * agent, the Mesos masters, Docker and the static services file. Each report shows whether the
 * source's data is up to date and, if it is not, since when and why.
 */
import { formatWallTime } from '../../base/clock.ts'
import { errorMessageOf, type NavstarError, type UserFacingError } from '../../base/errors.ts'
import type {
  MasterStatus,
  MasterWatcher,
  SourceStatus,
  TaskSource,
} from '../../discovery/discovery.ts'
import type { TaskSourceName } from '../../model/task.ts'

/** The status of one connection to the Mesos masters. */
export interface MesosConnection {
  /** `leader` is the lookup of the leading master, and `stream` is that master's event stream. */
  readonly source: 'leader' | 'stream'
  /**
   * The address of the master or ZooKeeper, e.g. `10.0.0.1:5050`. Credentials are
   * omitted.
   */
  readonly from: string
  /**
   * Whether this source of Mesos data is working. `current`: its data is up to date. `stale`: it is
   * failing, and navstar keeps using the last data received. `searching`: it has never responded.
   * `missing`: it responds, but reports that no Mesos master is the leader.
   */
  readonly state: 'current' | 'stale' | 'searching' | 'missing'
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
}

/** The Mesos section of `/v1/navstar/status`. */
export interface MesosView {
  readonly sources: readonly MesosConnection[]
  /** Objects in the Mesos agent's response that were invalid and therefore ignored. */
  readonly skipped: readonly { readonly owner: string; readonly detail: string }[]
}

/** @param masters undefined if no masters are configured */
export function describeMesos(
  agent: { readonly skipped: MesosView['skipped'] },
  masters: Pick<MasterWatcher, 'status'> | undefined,
): MesosView {
  const skipped = agent.skipped.map(({ owner, detail }) => ({ owner, detail }))
  if (masters === undefined) return { sources: [], skipped }
  const { leader, stream } = masters.status()
  return { sources: [describeLeader(leader), describeStream(stream)], skipped }
}

function describeLeader({
  source: from,
  state,
  ...status
}: MasterStatus['leader']): MesosConnection {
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

function describeStream({ leader, ...status }: MasterStatus['stream']): MesosConnection {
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

/** The status of a task source. */
export interface DiscoveryView {
  readonly source: TaskSourceName
  /** The source's address or path, or `none` if it is disabled. */
  readonly from: string
  readonly state: SourceStatus['state']
  readonly tasks: number
  /** The time since which the source has been unreadable, in ISO 8601 format. */
  readonly since?: string
  readonly problem?: UserFacingError
}

export function describeSource({ name, origin, status, tasks }: TaskSource): DiscoveryView {
  return {
    source: name,
    from: origin,
    state: status.state,
    tasks: tasks.snapshot.rows.size,
    ...(status.state === 'stale' && {
      since: formatWallTime(status.sinceWallMs),
      problem: status.error,
    }),
  }
}
