/** Tests the status line of each Mesos source: the fault, its start, its effect and the advice. */
import { expect, test } from 'vitest'
import { describeMesos, type MesosConnection } from '../../../src/api/routes/discovery.ts'
import type { ErrorCode } from '../../../src/base/error-codes.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { formatMesos } from '../../../src/cli/commands/status.ts'
import type { MasterStatus } from '../../../src/discovery/discovery.ts'

const since = '2026-01-31T00:00:00.000Z'
const SINCE_MS = Date.parse(since)

/** Builds an error whose cause is a message from the OS or the remote server. */
function failed(code: ErrorCode, reason: string, errno?: string): { lastError: NavstarError } {
  const cause = Object.assign(new Error(reason), errno !== undefined && { code: errno })
  return { lastError: new NavstarError(code, { attempt: 'test', cause }) }
}

/**
 * Returns the status of Mesos leader detection and of the master's event stream. Both are up to
 * date unless overridden.
 */
function masters({ leader = {}, stream = {} }: Partial<Record<keyof MasterStatus, object>>) {
  const url = 'http://10.0.0.9:5050'
  const status = {
    leader: {
      source: 'zk://a:2181/mesos',
      leader: url,
      state: 'current',
      sinceWallMs: 1,
      leaderSinceWallMs: 1,
      masters: [],
      skipped: new Map(),
      ...leader,
    },
    stream: {
      state: 'current',
      leader: url,
      staleSinceWallMs: undefined,
      lastError: undefined,
      wasCurrent: true,
      lastEventWallMs: undefined,
      ...stream,
    },
  } as MasterStatus
  return [...describeMesos({ skipped: [] }, { status: () => status }).sources]
}

const stale = { staleSinceWallMs: SINCE_MS }
const refused = failed('MESOS_UNREACHABLE', 'connect ECONNREFUSED', 'ECONNREFUSED')
const silent = `does not respond since ${since} (connect ECONNREFUSED)`
const STREAM_IMPACT =
  'VIPs do not need it, each node polls its own agent; updates take up to one poll longer.'
const LEADS = 'current: 10.0.0.9:5050 (reported by zk://a:2181/mesos)'

const CASES: readonly (readonly [name: string, views: readonly MesosConnection[], ...string[]])[] =
  [
    ['masters that answer', masters({}), LEADS, 'current: 10.0.0.9:5050'],
    [
      'ZooKeeper that is unreachable, and an unreachable leader',
      masters({
        leader: {
          state: 'stale',
          sinceWallMs: SINCE_MS,
          problem: failed('ZOOKEEPER_UNREACHABLE', 'silent for 7000 ms').lastError,
        },
        stream: { state: 'connecting', ...stale, ...refused },
      }),
      `stale: zk://a:2181/mesos does not respond since ${since} (silent for 7000 ms). VIPs do not need it; the last known leader 10.0.0.9:5050 stays in use, a new one would not be noticed. Check --masters and that ZooKeeper has a quorum.`,
      `stale: 10.0.0.9:5050 ${silent}. ${STREAM_IMPACT} See whether mesos-master runs there.`,
    ],
    [
      'a cluster without a leader',
      masters({
        leader: { leader: undefined, leaderSinceWallMs: SINCE_MS },
        stream: { state: 'waiting', leader: undefined, wasCurrent: false, ...stale },
      }),
      `missing: no leading master since ${since} (reported by zk://a:2181/mesos). VIPs stay and follow each node’s own agent; only the masters’ events are missing. See whether mesos-master runs and has its quorum.`,
      `searching: there is no leader to follow since ${since}. ${STREAM_IMPACT} See the line of the leader.`,
    ],
    [
      'a stream that is silent',
      masters({ stream: { ...stale, ...failed('MASTER_TIMEOUT', 'silent for 45000 ms') } }),
      LEADS,
      `stale: 10.0.0.9:5050 has sent no heartbeat since ${since} (silent for 45000 ms). ${STREAM_IMPACT} The daemon resubscribes automatically. If this persists, check the master and the network path to it.`,
    ],
    [
      'a stream whose state is on the way',
      masters({ stream: { state: 'receiving', ...stale } }),
      LEADS,
      `stale: subscribed to 10.0.0.9:5050, waiting for its initial state; out of date since ${since}. ${STREAM_IMPACT} Wait; if it lasts minutes, see how busy the master is.`,
    ],
    [
      'a master that recovers',
      masters({ stream: { ...stale, ...failed('MESOS_UNAVAILABLE', 'HTTP status 503') } }),
      LEADS,
      `stale: 10.0.0.9:5050 is not ready yet since ${since} (HTTP status 503). ${STREAM_IMPACT} It recovers, or has no leader; if that takes minutes, read the master’s log.`,
    ],
  ]

test.for(CASES)('%s', ([, views, ...lines]) => {
  expect(views.map((view) => `${view.state}: ${formatMesos(view)}`)).toEqual(lines)
})
