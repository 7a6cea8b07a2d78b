/**
 * Health from traffic: which backends take no new connections because those that there were got no
 * answer. No I/O and no clock: observations and the results of probes go in.
 *
 * A backend that is out is tried by probes, not by clients; the first that it answers brings it back.
 */
import type { Brand } from '../../model/brand.ts'
import { type Endpoint, parseEndpoint } from '../../model/endpoint.ts'
import type { Protocol } from '../../model/port.ts'
import { type Backend, formatEndpoint } from '../../model/vip.ts'
import {
  type BackendCounters,
  type Evidence,
  firstEvidence,
  freshEvidence,
  gather,
  isFailing,
} from './evidence.ts'

/** A backend over all its VIPs: `tcp/10.0.0.1:8080`. */
export type EndpointKey = Brand<string, 'EndpointKey'>

/** The key of an endpoint. */
export function endpointKeyOf(
  protocol: Protocol,
  endpoint: Pick<Backend, 'address' | 'port'>,
): EndpointKey {
  return `${protocol}/${formatEndpoint(endpoint)}` as EndpointKey
}

/** Takes a key apart. @returns undefined when it is none: other nodes may say anything */
export function parseEndpointKey(key: EndpointKey): Endpoint | undefined {
  return parseEndpoint(key.slice(key.indexOf('/') + 1))
}

/** Why and since when a backend is out. */
export interface Ejection {
  readonly sinceMs: number
  /** E.g. `4 of the last 4 connections got no answer`. */
  readonly why: string
  /** Probes without an answer since. */
  readonly probes: number
  readonly nextProbeMs: number
}

const NEEDED = 3
/** Where other nodes have doubts already. */
const NEEDED_WITH_DOUBTS = 1
/** So many may be out at once by chance, also where there are few. */
const FEW = 2
const FIRST_PROBE_MS = 250
const MAX_PROBE_INTERVAL_MS = 2_000

/** Turns observations into ejections. */
export class HealthEngine {
  readonly #evidence = new Map<EndpointKey, Evidence>()
  readonly #ejected = new Map<EndpointKey, Ejection>()
  /** How many connections wait for backends of which nothing else is counted. */
  #pending: ReadonlyMap<EndpointKey, number> = new Map()
  /**
   * How many of them hung already when the backend last answered. The kernel lists a connection for two
   * minutes after it was given up: these say nothing new.
   */
  readonly #hungBefore = new Map<EndpointKey, number>()
  /** Those that are out because this node's connections waited or were refused, and a trial failed. */
  readonly #waitedFor = new Set<EndpointKey>()
  #refusing: ReadonlySet<EndpointKey> = new Set()
  #doubted: ReadonlySet<EndpointKey> = new Set()

  get ejected(): ReadonlyMap<EndpointKey, Ejection> {
    return this.#ejected
  }

  /** Backends that do not answer other nodes, as those say. */
  get doubted(): ReadonlySet<EndpointKey> {
    return this.#doubted
  }

  /** Whether most backends that this node uses fail: then the fault is rather its own. */
  get isCutOff(): boolean {
    const { length } = this.#failedHere()
    return length > FEW && length > this.#evidence.size / 2
  }

  /** Those that are out because this node's own connections failed; none while it {@link isCutOff}. */
  witnessed(): ReadonlySet<EndpointKey> {
    return new Set(this.isCutOff ? [] : this.#failedHere())
  }

  #failedHere(): readonly EndpointKey[] {
    return [...this.#ejected.keys()].filter((key) => this.isWitnessed(key))
  }

  /**
   * What other nodes say of backends: evidence that less of our own must join.
   *
   * @returns backends that were not doubted before and are not out: worth a trial, see {@link noteTrial}
   */
  noteDoubts(doubted: ReadonlySet<EndpointKey>): readonly EndpointKey[] {
    const fresh = [...doubted].filter((key) => !this.#doubted.has(key) && !this.#ejected.has(key))
    this.#doubted = doubted
    for (const key of this.#ejected.keys()) {
      if (!this.isWitnessed(key) && !doubted.has(key)) this.#ejected.delete(key)
    }
    return fresh
  }

  /**
   * Takes what is known on planes that do not count established connections.
   *
   * @param pending how many connections wait
   * @param refusing backends that refused a connection a moment ago
   * @returns those that are worth a trial, see {@link noteTrial}
   */
  noteUnanswered(
    pending: ReadonlyMap<EndpointKey, number>,
    refusing: Iterable<EndpointKey>,
  ): readonly EndpointKey[] {
    this.#pending = pending
    this.#refusing = new Set(refusing)
    for (const [key, before] of this.#hungBefore) {
      const hung = Math.min(before, pending.get(key) ?? 0)
      if (hung > 0) this.#hungBefore.set(key, hung)
      else this.#hungBefore.delete(key)
    }
    const awaited = [...pending].filter(([key, count]) => count > (this.#hungBefore.get(key) ?? 0))
    const suspects = new Set([...awaited.map(([key]) => key), ...this.#refusing])
    return [...suspects].filter((key) => !this.#ejected.has(key))
  }

  /** What became of a trial. @returns whether the backend went out or is back; undefined: neither */
  noteTrial(key: EndpointKey, isAnswered: boolean, nowMs: number): 'out' | 'back' | undefined {
    const ejection = this.#ejected.get(key)
    if (isAnswered) {
      const pending = this.#pending.get(key) ?? 0
      if (pending > 0) this.#hungBefore.set(key, pending)
      if (ejection === undefined) return undefined
      this.#ejected.delete(key)
      this.#waitedFor.delete(key)
      const evidence = this.#evidence.get(key)
      if (evidence !== undefined) this.#evidence.set(key, freshEvidence(evidence))
      return 'back'
    }
    if (ejection === undefined) {
      this.#eject(key, this.#whyUnanswered(key), nowMs)
      return 'out'
    }
    const probes = ejection.probes + 1
    const intervalMs = Math.min(FIRST_PROBE_MS * 2 ** probes, MAX_PROBE_INTERVAL_MS)
    this.#ejected.set(key, { ...ejection, probes, nextProbeMs: nowMs + intervalMs })
    return undefined
  }

  /**
   * Takes the counters of all backends that there are; who is missing is forgotten.
   *
   * @returns backends that went out
   */
  observe(all: ReadonlyMap<EndpointKey, BackendCounters>, nowMs: number): readonly EndpointKey[] {
    for (const key of this.#evidence.keys()) if (!all.has(key)) this.forget(key)
    const failing: EndpointKey[] = []
    for (const [key, counters] of all) {
      const before = this.#evidence.get(key)
      const evidence = before ? gather(before, counters, nowMs) : firstEvidence(counters, nowMs)
      this.#evidence.set(key, evidence)
      const needed = this.#doubted.has(key) ? NEEDED_WITH_DOUBTS : NEEDED
      if (this.#ejected.has(key) || !isFailing(evidence, needed)) continue
      this.#eject(key, whyFailing(evidence), nowMs)
      failing.push(key)
    }
    return failing
  }

  dueProbes(nowMs: number): readonly EndpointKey[] {
    return [...this.#ejected]
      .filter(([, { nextProbeMs }]) => nextProbeMs <= nowMs)
      .map(([key]) => key)
  }

  forget(key: EndpointKey): void {
    this.#evidence.delete(key)
    this.#ejected.delete(key)
    this.#waitedFor.delete(key)
  }

  #whyUnanswered(key: EndpointKey): string {
    const pending = this.#pending.get(key) ?? 0
    if (pending === 0 && this.#doubted.has(key)) return 'it does not answer this node, nor others'
    this.#waitedFor.add(key)
    if (pending > 0) return whyWaiting(pending)
    return this.#refusing.has(key) ? 'it refuses connections' : 'it does not answer this node'
  }

  #eject(key: EndpointKey, why: string, nowMs: number): void {
    const nextProbeMs = nowMs + FIRST_PROBE_MS
    this.#ejected.set(key, { sinceMs: nowMs, why, probes: 0, nextProbeMs })
  }

  /** Whether this node's own connections show it. */
  isWitnessed(key: EndpointKey): boolean {
    return this.#evidence.has(key) || this.#waitedFor.has(key)
  }
}

function whyFailing({ good, bad, silentMs, counters }: Evidence): string {
  if (silentMs > 0) return whyWaiting(counters.pending)
  return `${Math.round(bad)} of the last ${Math.round(good + bad)} connections got no answer`
}

function whyWaiting(pending: number): string {
  return `${pending} connections wait, and nobody gets through`
}
