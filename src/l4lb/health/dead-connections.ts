/**
 * Terminates TCP connections to removed backends that have become unreachable, for example because
 * their host died or their container was killed. Such a backend sends neither FIN nor RST, so a
 * client would wait for about 15 minutes until TCP times out.
 *
 * A removed backend is probed with exponential backoff for as long as it has connections. If its
 * address responds at all, even with a reset, the connections are left to finish.
 */
import type { Clock } from '../../base/clock.ts'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { ignoreAbort } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import type { Table } from '../../base/table.ts'
import { formatEndpoint, hasSameBackends, type Service, type ServiceKey } from '../../model/vip.ts'
import type { Dataplane, ServiceBackend } from '../dataplane/dataplane.ts'

export interface ReaperInputs {
  readonly services: Table<ServiceKey, Service>
  readonly dataplane: Pick<Dataplane, 'connectedBackends' | 'terminateConnections'>
  /** Resolves to true on any response from the endpoint, including a refused connection. */
  readonly isReachable: (endpoint: ServiceBackend['backend']) => Promise<boolean>
}

/**
 * The delay before a removed backend is first checked, and before a timed-out probe is repeated.
 * While the backend responds, the interval between checks doubles.
 */
const FIRST_CHECK_MS = 1_000
const MAX_INTERVAL_MS = 60_000
/**
 * Checking a removed backend for open connections requires an expensive dump of the conntrack
 * table. A check may run up to this many milliseconds early, so that several checks can share one
 * dump.
 */
const EARLY_MS = 750
/**
 * Connections are terminated only after this many consecutive probe timeouts, because a single
 * probe can be lost by chance.
 */
const MAX_TIMEOUTS = 2

interface RemovedBackend {
  readonly member: ServiceBackend
  dueMs: number
  intervalMs: number
  timeouts: number
}

/**
 * Probes removed TCP backends that still have connections, and terminates those connections if the
 * backend is unreachable.
 */
export class DeadConnectionReaper {
  readonly #clock: Clock
  readonly #log: Log
  readonly #health: DaemonContext['health']
  readonly #dataplane: ReaperInputs['dataplane']
  readonly #isReachable: ReaperInputs['isReachable']
  readonly #removed = new Map<string, RemovedBackend>()
  readonly #wakeup = new Wakeup()
  readonly #unsubscribe: () => void
  #services: Table<ServiceKey, Service>['snapshot']

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log' | 'health'>,
    { services, dataplane, isReachable }: ReaperInputs,
  ) {
    this.#clock = ctx.clock
    this.#log = ctx.log
    this.#health = ctx.health
    this.#dataplane = dataplane
    this.#isReachable = isReachable
    this.#services = services.snapshot
    this.#unsubscribe = services.onChange(({ snapshot, keys }) => {
      const before = this.#services.rows
      this.#services = snapshot
      for (const key of keys) this.#compare(key, before.get(key), snapshot.rows.get(key))
    })
  }

  async run(signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    while (!signal.aborted) {
      let dueMs = Number.POSITIVE_INFINITY
      for (const removed of this.#removed.values()) dueMs = Math.min(dueMs, removed.dueMs)
      const timeoutMs = dueMs - clock.nowMs()
      const limit = timeoutMs < Number.POSITIVE_INFINITY && { limit: { clock, timeoutMs } }
      if (this.#removed.size === 0) this.#health.clear('COUNTER_READ_FAILED', 'removed backends')
      if (timeoutMs > 0) await this.#wakeup.wait({ signal, ...limit }).catch(ignoreAbort(signal))
      else
        await this.#health.attempt('COUNTER_READ_FAILED', () => this.#check(), 'removed backends')
    }
  }

  close(): void {
    this.#unsubscribe()
  }

  #compare(key: ServiceKey, before: Service | undefined, after: Service | undefined): void {
    // A new service has lost no backends, so skip it unless some removed backends are being
    // tracked. This speeds up the daemon's start, when every service is new.
    if (before === undefined && this.#removed.size === 0) return
    if (before?.protocol !== 'tcp' && after?.protocol !== 'tcp') return
    if (before && after && hasSameBackends(before, after)) return
    const present = new Set(after?.backends.map(formatEndpoint))
    for (const endpoint of present) this.#removed.delete(`${key} ${endpoint}`)
    for (const { address, port } of before?.backends ?? []) {
      const member = { key, backend: { address, port } }
      if (present.has(formatEndpoint(member.backend))) continue
      const dueMs = this.#clock.nowMs() + FIRST_CHECK_MS
      this.#removed.set(formatKey(member), {
        member,
        dueMs,
        intervalMs: FIRST_CHECK_MS,
        timeouts: 0,
      })
      // Wake the loop that checks removed backends. It may otherwise sleep past the time of this
      // backend's first check.
      this.#wakeup.wake()
    }
  }

  async #check(): Promise<void> {
    const nowMs = this.#clock.nowMs()
    const isDue = ({ dueMs, timeouts }: RemovedBackend) =>
      dueMs <= nowMs + (timeouts > 0 ? 0 : EARLY_MS)
    const due = new Map([...this.#removed].filter(([, removed]) => isDue(removed)))
    for (const removed of due.values()) {
      // Schedule the next check first, so that the backoff also applies if this check throws.
      removed.dueMs = nowMs + removed.intervalMs
      removed.intervalMs = Math.min(removed.intervalMs * 2, MAX_INTERVAL_MS)
    }
    const connected = await this.#dataplane.connectedBackends(
      [...due.values()].map(({ member }) => member),
    )
    const connectedKeys = new Set(connected.map(formatKey))
    for (const text of due.keys()) if (!connectedKeys.has(text)) this.#removed.delete(text)
    const byAddress = Map.groupBy(connected, ({ backend }) => backend.address)
    await Promise.all([...byAddress.values()].map((members) => this.#probe(members)))
  }

  /**
   * Probes one IP address, which all of the given removed backends share. After repeated timeouts,
   * the connections to those backends are terminated.
   */
  async #probe(members: readonly ServiceBackend[]): Promise<void> {
    const [first] = members
    if (first === undefined) return
    const isResponding = await this.#isReachable(first.backend)
    const dead = members.filter((member) => {
      const removed = this.#removed.get(formatKey(member))
      // Skip a backend that was added back to its service while the probe ran.
      if (removed === undefined) return false
      removed.timeouts = isResponding ? 0 : removed.timeouts + 1
      if (!isResponding) removed.dueMs = this.#clock.nowMs() + FIRST_CHECK_MS
      return removed.timeouts >= MAX_TIMEOUTS
    })
    if (dead.length === 0) return
    await this.#dataplane.terminateConnections(dead)
    const { address } = first.backend
    this.#log.warn('terminated connections to unreachable backends', {
      address,
      backends: dead.length,
    })
  }
}

function formatKey({ key, backend }: ServiceBackend): string {
  return `${key} ${formatEndpoint(backend)}`
}
