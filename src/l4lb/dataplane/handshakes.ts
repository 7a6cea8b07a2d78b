/**
 * Derives each backend's unanswered TCP connects from the counters of `handshake-rules.ts`. The cost of a
 * read depends on the backends in use, and not on the number of connects. This file performs no I/O.
 */
import type { ServiceKey } from '../../model/vip.ts'
import { HANDSHAKE_IDLE_MS } from './handshake-rules.ts'

/** Counts by service, and then by backend endpoint such as `10.0.0.1:8080`. */
export type BackendCounts = ReadonlyMap<ServiceKey, ReadonlyMap<string, number>>

/** Conntrack sends the retransmissions of a SYN to the same backend for this long. */
const SYN_SENT_MS = 120_000

/** A kernel counter, which restarts from 0 after it has been idle. */
class ExpiringCounter {
  changedMs = Number.NEGATIVE_INFINITY
  #value = 0

  /** Returns the increase since the last call. */
  advance(value: number, nowMs: number): number {
    const hasRestarted = value < this.#value || nowMs - this.changedMs > HANDSHAKE_IDLE_MS
    const increase = hasRestarted ? value : value - this.#value
    this.#value = value
    if (increase > 0) this.changedMs = nowMs
    return increase
  }
}

class Handshakes {
  readonly syns = new ExpiringCounter()
  readonly answers = new ExpiringCounter()
  pending = 0
  /** When all connects had last been answered. */
  settledMs: number

  constructor(nowMs: number) {
    this.settledMs = nowMs
  }

  update(counts: Record<'syns' | 'answers', number | undefined>, nowMs: number): void {
    const answers = this.answers.advance(counts.answers ?? 0, nowMs)
    // A lost connect is never answered, and must not count forever against a backend that answers others.
    if (answers > 0 && nowMs - this.settledMs > SYN_SENT_MS) this.pending = 0
    if (this.pending === 0) this.settledMs = nowMs
    this.pending = Math.max(0, this.pending + this.syns.advance(counts.syns ?? 0, nowMs) - answers)
  }
}

export class HandshakeTracker {
  /** The backends with unanswered connects, as of the last update. */
  pending: BackendCounts = new Map()
  readonly #services = new Map<ServiceKey, Map<string, Handshakes>>()

  /** The answers must have been read before the SYNs. */
  update(syns: BackendCounts, answers: BackendCounts, nowMs: number): BackendCounts {
    const pending = new Map<ServiceKey, Map<string, number>>()
    this.#addBackends(syns, nowMs)
    for (const [key, backends] of this.#services) {
      for (const [endpoint, each] of backends) {
        each.update(
          { syns: syns.get(key)?.get(endpoint), answers: answers.get(key)?.get(endpoint) },
          nowMs,
        )
        if (nowMs - each.syns.changedMs > SYN_SENT_MS) backends.delete(endpoint)
        else if (each.pending > 0)
          pending.set(key, (pending.get(key) ?? new Map()).set(endpoint, each.pending))
      }
      if (backends.size === 0) this.#services.delete(key)
    }
    this.pending = pending
    return pending
  }

  /** Call it once a backend's unanswered connects have been deleted from conntrack. */
  clear(key: ServiceKey, endpoint: string): void {
    const handshakes = this.#services.get(key)?.get(endpoint)
    if (handshakes) handshakes.pending = 0
  }

  #addBackends(syns: BackendCounts, nowMs: number): void {
    for (const [key, counts] of syns) {
      const backends = this.#services.get(key) ?? new Map<string, Handshakes>()
      this.#services.set(key, backends)
      for (const endpoint of counts.keys())
        if (!backends.has(endpoint)) backends.set(endpoint, new Handshakes(nowMs))
    }
  }
}
