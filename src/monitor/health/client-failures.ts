/**
 * Finds out within seconds where this node's clients fail. It combines three sources: connections
 * that a backend refuses or leaves unanswered, connections that navstar's own rules reject, and
 * lookups of VIP names that do not exist. It samples once a second while the dataplane reports
 * traffic or failures last, and otherwise not at all (ADR 35).
 */

import { type Clock, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import {
  formatEndpoint,
  formatServiceId,
  type RejectedDestination,
  type Service,
  serviceKeyOf,
} from '../../model/vip.ts'
import type { FailureSources, MonitorL4lb } from '../inputs.ts'
import type { NodeSummary } from '../node-summary.ts'
import { FailureTracker, type Outcomes } from './failure-tracker.ts'
import { type LostServices, setNewest } from './lost-services.ts'
import { UnknownNames } from './unknown-names.ts'

const SAMPLE_MS = 1000
/** The maximum fraction of time spent on samples, which are slow with many backends in use. */
const MAX_SHARE = 0.02
/** On an overloaded host, samples seem slow because they wait for the CPU. Failures must still be reported. */
const MAX_PAUSE_MS = 8000
/** The lookups of this many of the most recently lost services are watched. */
const MAX_WATCHED_SERVICES = 200
const MAX_ABSENT_COUNTERS = 1000
/** While no DNS server runs, the pause between polls doubles up to this limit. */
const MAX_DNS_RETRY_MS = 60_000

interface WatcherDependencies {
  readonly l4lb: MonitorL4lb
  readonly sources: FailureSources
  readonly lost: LostServices
  /** Receives the failing destinations after each sample. */
  readonly onSample: (failing: NodeSummary['failing']) => void
}

/** Samples the failures of this node's clients. */
export class FailureWatcher {
  /** The attempts so far that reached no backend, by service id. */
  readonly rejected: Map<string, number> = new Map()
  readonly #clock: Clock
  readonly #health: DaemonContext['health']
  readonly #inputs: WatcherDependencies
  readonly #tracker = new FailureTracker()
  /** The retries of a rolling deployment last for a moment, and are not reported. */
  readonly #waits = new FailureTracker({ minSamples: 2 })
  #retried = new Map<string, number>()
  readonly #unknownNames = new UnknownNames()
  readonly #wakeup = new Wakeup()
  /** The previous value of each kernel counter. Undefined until the first sample. */
  #totals: ReadonlyMap<string, number> | undefined
  /** The VIP name at each address. It is built at most once per sample, when it is needed. */
  #names: ReadonlyMap<string, string | undefined> | undefined
  /** The backends that were ejected and had unanswered connections in the previous sample. */
  #silent = new Set<string>()
  #outcomes = new Map<string, Outcomes>()

  constructor(
    { clock, health }: Pick<DaemonContext, 'clock' | 'health'>,
    dependencies: WatcherDependencies,
  ) {
    this.#clock = clock
    this.#health = health
    this.#inputs = dependencies
  }

  /** Runs until the signal aborts. Start it once the services are programmed. */
  async run(signal: AbortSignal): Promise<void> {
    this.#inputs.sources.onActivity(() => this.#wakeup.wake())
    await Promise.all([this.#sampleKernel(signal), this.#watchLookups(signal)])
  }

  async #sampleKernel(signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    for (let durations = [0, 0, 0, 0]; ; ) {
      const startMs = clock.nowMs()
      const read = () => this.#read().then(() => true)
      const isRead = await this.#health.attempt('COUNTER_READ_FAILED', read, 'clients')
      durations = [...durations.slice(1), clock.nowMs() - startMs]
      const failing = this.#tracker.update(this.#outcomes, clock.wallMs())
      const waiting = this.#updateWaits().filter(
        ({ service }) => !failing.some((each) => each.service === service),
      )
      this.#outcomes = new Map()
      this.#inputs.onSample([...failing, ...waiting, ...this.#unknownNames.update(clock.wallMs())])
      const pauseMs = Math.min(MAX_PAUSE_MS, Math.min(...durations) / MAX_SHARE)
      await clock.sleep(Math.max(SAMPLE_MS, pauseMs), { signal })
      if (isRead && this.#tracker.isIdle && this.#waits.isIdle && this.#unknownNames.isIdle)
        await this.#wakeup.wait({ signal })
    }
  }

  #updateWaits(): NodeSummary['failing'] {
    const sample = new Map<string, Outcomes>()
    for (const id of this.#retried.size > 0 || !this.#waits.isIdle
      ? new Set([...this.#outcomes.keys(), ...this.#retried.keys()])
      : []) {
      const failures = this.#retried.get(id) ?? 0
      sample.set(id, {
        attempts: Math.max(failures, this.#outcomes.get(id)?.attempts ?? 0),
        failures,
      })
    }
    this.#retried = new Map()
    return this.#waits
      .update(sample, this.#clock.wallMs())
      .map((each) => ({ ...each, isWaiting: true }))
  }

  async #read(): Promise<void> {
    const { sources } = this.#inputs
    const [statistics, rejections] = await Promise.all([sources.statistics(), sources.rejections()])
    const [before, totals] = [this.#totals, new Map<string, number>()]
    const increaseOf = (counter: string, total: number): number => {
      if (total > 0) totals.set(counter, total)
      const old = before === undefined ? total : (before.get(counter) ?? 0)
      return total < old ? total : total - old
    }
    this.#addBackends(statistics, increaseOf)
    this.#names = undefined
    const sums = Map.groupBy(rejections, (each) => `${serviceKeyOf(each)} ${each.cause}`)
    for (const [counter, all] of sums) {
      const count = increaseOf(
        counter,
        all.reduce((sum, each) => sum + each.count, 0),
      )
      const id = count > 0 && all[0] ? this.#identify(all[0]) : undefined
      if (id === undefined) continue
      if (all[0]?.cause === 'retry') this.#addRetried(id, count)
      else this.#addRejected(id, count)
    }
    // A counter is absent while its service is removed, and may return with its old value.
    const absent = [...(before ?? [])].filter(([key]) => key.endsWith('failed') && !totals.has(key))
    this.#totals = new Map([...absent.slice(-MAX_ABSENT_COUNTERS), ...totals])
  }

  #addBackends(
    statistics: Awaited<ReturnType<FailureSources['statistics']>>,
    increaseOf: (counter: string, total: number) => number,
  ): void {
    const { l4lb } = this.#inputs
    const wasSilent = this.#silent
    this.#silent = new Set()
    for (const [key, backends] of statistics) {
      const service = l4lb.services.snapshot.rows.get(key)
      if (service === undefined) continue
      // Counters are compared per backend, because a sum would drop when a backend is removed.
      for (const { connections = 0, failures = 0, pendingConnections, ...backend } of backends) {
        const endpoint = formatEndpoint(backend)
        const counter = `${key} ${endpoint}`
        const attempts = increaseOf(counter, connections)
        const failed = increaseOf(`${counter} failed`, failures)
        // An ejected backend still gets connections if its service has no other. The socket hooks count
        // an unanswered one as failed only when its client gives up, and nftables never does.
        if (pendingConnections && l4lb.isEjected(`tcp/${endpoint}`)) this.#silent.add(counter)
        const unanswered = this.#silent.has(counter) && wasSilent.has(counter) ? attempts : 0
        this.#addAttempts(service, { attempts, failed, unanswered })
      }
    }
  }

  /** An unanswered connect has not failed while its service may still give it another backend. */
  #addAttempts(
    service: Service,
    counts: Record<'attempts' | 'failed' | 'unanswered', number>,
  ): void {
    const { attempts, failed, unanswered } = counts
    const id = formatServiceId(service)
    if (service.retry && unanswered > 0) this.#addRetried(id, unanswered)
    this.#add(id, attempts, service.retry ? failed : Math.max(failed, unanswered))
  }

  #addRetried(id: string, count: number): void {
    this.#retried.set(id, (this.#retried.get(id) ?? 0) + count)
  }

  /** Returns the service id for a rejected destination, or undefined if no client has failed. */
  #identify(destination: RejectedDestination): string | undefined {
    const { l4lb, lost } = this.#inputs
    const { rows } = l4lb.services.snapshot
    const key = serviceKeyOf(destination)
    const service = rows.get(key)
    if (service !== undefined) return formatServiceId(service)
    if (destination.cause === 'isolation') return undefined
    const id = lost.idsByKey.get(key)
    if (id !== undefined || destination.cause === 'udp-connect') return id
    this.#names ??= new Map([...rows.values()].map(({ address, name }) => [address, name]))
    const name = this.#names.get(destination.address)
    return formatServiceId({ ...destination, ...(name !== undefined && { name }) })
  }

  #add(id: string, attempts: number, failures: number): void {
    if (attempts + failures === 0) return
    const known = this.#outcomes.get(id) ?? { attempts: 0, failures: 0 }
    this.#outcomes.set(id, {
      attempts: known.attempts + attempts,
      failures: known.failures + failures,
    })
  }

  #addRejected(id: string, count: number): void {
    this.#add(id, count, count)
    setNewest(this.rejected, id, (this.rejected.get(id) ?? 0) + count)
  }

  #addLookups(id: string, failures = 0): void {
    if (failures === 0) return
    this.#addRejected(id, failures)
    this.#wakeup.wake()
  }

  /** Keeps one long poll open to the DNS server, and restarts it when the lost services change. */
  async #watchLookups(signal: AbortSignal): Promise<void> {
    const { lost, sources } = this.#inputs
    let poll = new AbortController()
    lost.onChange = () => poll.abort()
    signal.addEventListener('abort', () => poll.abort(), { once: true })
    for (let pauseMs = 0; ; ) {
      const watched = [...lost.byId].slice(-MAX_WATCHED_SERVICES)
      const names = new Set(watched.flatMap(([, { name }]) => name ?? []))
      poll = new AbortController()
      // The request ends with an error if it is replaced, or if navstar-dns stops, which is reported.
      const failures = await sources
        .watchFailedLookups([...names], poll.signal)
        .catch(() => undefined)
      for (const [id, { name = '' }] of watched) this.#addLookups(id, failures?.get(name))
      for (const [name, count] of failures ?? []) {
        if (names.has(name)) continue
        this.#unknownNames.add(name, count)
        this.#wakeup.wake()
      }
      const isUnavailable = failures === undefined && !poll.signal.aborted
      pauseMs = Math.max(SAMPLE_MS / 2, isUnavailable ? Math.min(2 * pauseMs, MAX_DNS_RETRY_MS) : 0)
      await this.#clock.sleep(pauseMs, { signal })
    }
  }
}
