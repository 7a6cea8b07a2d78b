/** Bridges the gaps in what an entry host knows about its backends' return paths. It performs no I/O. */

import type { Vtep } from '../model/network.ts'
import type { ServiceKey } from '../model/vip.ts'
import type { Relation } from './paths.ts'
import type { BackendPath } from './records.ts'

export interface KnownBackend {
  readonly path: BackendPath
  readonly relation: Relation
  /** The VTEP of its host, if this host has a tunnel there. */
  readonly vtep?: Vtep | undefined
}

/** What the records and the tunnel peers currently show about a backend. */
export interface PathReport extends KnownBackend {
  /** The part of the return path that may still come: its host's route, or this host's tunnel. */
  readonly missing?: 'route' | 'tunnel'
}

/** A backend is masqueraded once its return path has been missing this long. A busy host needs seconds. */
const RECORD_DELAY_MS = 8_000
/** How long a return path is trusted after the records or the tunnel peers have stopped showing it. */
export const PATH_LINGER_MS = 60_000

const UNKNOWN: KnownBackend = { path: 'overlay', relation: 'other' }

interface PathState {
  /** The latest complete report, unless the backend's host has contradicted it. */
  readonly trusted?: KnownBackend
  readonly missingSinceMs?: number
}

/**
 * A host that has just booted reports its backends before its tunnels exist, so they wait. A host that
 * gets a new node id has no record or no tunnel peer for a moment, but still returns replies.
 */
export class PathTracker {
  #states: ReadonlyMap<ServiceKey, PathState> | undefined

  /**
   * Returns how to serve each backend. A backend that must wait is absent. None waits in the first call,
   * because an earlier daemon may be serving it.
   *
   * @param reports has a key for each backend, with undefined if no host describes it
   */
  update(
    reports: ReadonlyMap<ServiceKey, PathReport | undefined>,
    nowMs: number,
  ): ReadonlyMap<ServiceKey, KnownBackend> {
    const initial = this.#states ? {} : { missingSinceMs: Number.NEGATIVE_INFINITY }
    const states = new Map<ServiceKey, PathState>()
    const served = new Map<ServiceKey, KnownBackend>()
    for (const [key, report] of reports) {
      const state = advance(this.#states?.get(key) ?? initial, report, nowMs)
      const missingMs = nowMs - (state.missingSinceMs ?? nowMs)
      states.set(key, state)
      if (state.trusted && missingMs < PATH_LINGER_MS) served.set(key, state.trusted)
      else if (missingMs >= RECORD_DELAY_MS) served.set(key, report ?? UNKNOWN)
    }
    this.#states = states
    return served
  }
}

function advance(state: PathState, report: PathReport | undefined, nowMs: number): PathState {
  if (report && !report.missing) return { trusted: report }
  if (report?.missing === 'route' && state.trusted) return { missingSinceMs: nowMs }
  return { missingSinceMs: nowMs, ...state }
}
