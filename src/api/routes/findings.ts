/**
 * Lists everything that is wrong with a node. `status`, `check`, the readiness routes and the
 * gossiped problems all select from this one list, so they cannot disagree. It performs no I/O.
 */
import { describeMigration } from '../../model/migration.ts'
import type { StatusView } from './status-view.ts'

/** One problem of a node. */
export interface Finding {
  /** The affected component, as `navstar check` names it. */
  readonly part: string
  /** `critical` means that traffic may fail. With a `warning`, data may be outdated or incomplete. */
  readonly state: 'critical' | 'warning'
  readonly message: string
  /**
   * The finding's key in the gossiped status, which is part of the wire format. Absent if peers
   * see the problem themselves, or if the monitor already gossips it.
   */
  readonly gossipKey?: string | undefined
  /** The gossiped text, if `message` is too long or changes too often. */
  readonly summary?: string | undefined
  /**
   * The entry of `/v1/navstar/ready` that the finding sets to false. Problems of tenants or of the
   * whole cluster have none, or an external load balancer would take every node out of service.
   */
  readonly blocks?: 'tasks' | 'dataplane' | 'zones' | 'overlay' | undefined
}

/** The parts that the monitor evaluates over time. Their results are in `StatusView.reported`. */
export const ONLY_IN_SUMMARY = ['backends', 'clients', 'clock', 'drift', 'mtu', 'tunnel', 'udp']

/** These errors appear on all nodes at once, and stop no traffic. */
const CLUSTER_WIDE_CODES: ReadonlySet<string> = new Set(['STORE_UNREACHABLE', 'STORE_MISMATCH'])
/** All nodes follow the same Mesos masters, and VIPs do not depend on them. */
const CLUSTER_WIDE_SOURCES: ReadonlySet<string> = new Set(['leader', 'stream'])

/** A node's status, without the fields that the caller does not need evaluated. */
export type FindingInputs = Partial<Omit<StatusView, 'dns'>> & {
  readonly dns?: Partial<StatusView['dns']>
}

type Message = string | false | undefined
type Details = Pick<Finding, 'gossipKey' | 'summary' | 'blocks'>

/** Returns the findings. Within a part, the most important one comes first. */
export function listFindings(status: FindingInputs): Finding[] {
  const { l4lb, vips, overlay, refusedConfig, loading = [], reported = [] } = status
  const range = status.rangeConflicts?.find(({ isExcluded }) => !isExcluded)
  return [
    critical('dataplane', l4lb?.lastError?.message, { gossipKey: 'plane', blocks: 'dataplane' }),
    warning('dataplane', l4lb?.problem?.message, { gossipKey: 'plane' }),
    warning('vips', status.labelProblem, { gossipKey: 'labels' }),
    warning('vips', status.vipProblem, { gossipKey: 'vips' }),
    warning('vips', !!vips?.problems && `problems: ${vips.problems}; see navstar services list`),
    warning('vips', loading.includes('tasks') && 'still loading the services', { blocks: 'tasks' }),
    listMigrationFindings(status),
    listGossipFindings(status),
    // Overlay problems are only warnings, because they do not interrupt existing connectivity.
    ...(overlay?.problems ?? []).map(({ code, message }) => {
      const blocks = CLUSTER_WIDE_CODES.has(code) ? undefined : 'overlay'
      return warning('overlay', message, { gossipKey: 'overlay', blocks })
    }),
    listDnsFindings(status),
    warning('dns', loading.includes('zones') && 'still loading the names', { blocks: 'zones' }),
    listSourceFindings(status),
    warning('config', refusedConfig && `the last good one is used: ${refusedConfig.message}`, {
      gossipKey: 'config',
      summary: 'the last good configuration is used',
    }),
    warning('api', status.apiProblem?.message, { gossipKey: 'config' }),
    warning('ranges', range?.message, { gossipKey: 'config' }),
    warning('state', status.state?.problems[0]?.message, { gossipKey: 'state' }),
    ...reported.map(({ part, message }) =>
      warning(part, ONLY_IN_SUMMARY.includes(part) && message),
    ),
  ].flat()
}

/** Returns the text to gossip for each key. The first finding with a key wins. */
export function selectGossipedProblems(findings: readonly Finding[]): Record<string, string> {
  const problems: Record<string, string> = {}
  for (const { gossipKey, summary, message } of findings)
    if (gossipKey !== undefined) problems[gossipKey] ??= summary ?? message
  return problems
}

function listMigrationFindings({ migration }: FindingInputs): Finding[] {
  if (migration === undefined) return []
  const { phase, problem, pending } = migration
  const gossipKey = 'migration'
  return [
    critical('migration', phase === 'blocked' && describeMigration(migration), {
      gossipKey,
      blocks: 'dataplane',
    }),
    warning('migration', problem, { gossipKey }),
    warning('migration', phase === 'observe' && describeMigration(migration), { gossipKey }),
    warning('migration', pending),
  ].flat()
}

function listGossipFindings({ gossip }: FindingInputs): Finding[] {
  if (gossip?.clusterId === undefined) return []
  const { joinProblem: summary, problems = [] } = gossip
  return [
    critical('gossip', summary && `not joined: ${summary}`, { gossipKey: 'gossip', summary }),
    critical('gossip', gossip.isIsolated && 'no other node answers'),
    ...problems.map(({ code, message }) =>
      warning('gossip', message, { gossipKey: code.includes('QUOTA') ? 'records' : 'credentials' }),
    ),
    warning('gossip', !gossip.isComplete && (gossip.reason ?? 'still syncing')),
  ].flat()
}

function listDnsFindings({ dns = {} }: FindingInputs): Finding[] {
  const { addresses = [], problems = [], lastError } = dns
  const isDown = addresses.length > 0 && addresses.every(({ state }) => state !== 'listening')
  const isBound = addresses.length > 0 && addresses.every(({ state }) => state !== 'failed')
  const [message, [summary]] = [problems.join('; '), problems]
  return [
    critical('dns', lastError?.message, { gossipKey: 'names', blocks: 'zones' }),
    isDown
      ? critical('dns', message || 'no address is bound', {
          gossipKey: summary && 'names',
          summary,
        })
      : warning('dns', message, { gossipKey: isBound ? 'upstream' : 'names', summary }),
  ].flat()
}

function listSourceFindings({ mesos, sources = [] }: FindingInputs): Finding[] {
  return [...(mesos?.sources ?? []), ...sources].flatMap(({ source, from, state, problem }) => {
    if (state === 'current' || state === 'absent') return []
    const gossipKey = problem && !CLUSTER_WIDE_SOURCES.has(source) ? 'tasks' : undefined
    const summary = problem?.message
    return warning(source, `${state}: ${summary ?? from}`, { gossipKey, summary })
  })
}

function critical(part: string, message: Message, details?: Details): Finding[] {
  return message ? [{ part, state: 'critical', message, ...details }] : []
}

function warning(part: string, message: Message, details?: Details): Finding[] {
  return message ? [{ part, state: 'warning', message, ...details }] : []
}
