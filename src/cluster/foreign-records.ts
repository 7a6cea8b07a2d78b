/**
 * The guard through which components decode the gossip records of other nodes. Decoding runs inside
 * table listeners, where an exception would end the daemon, and would do so again after each restart
 * because the record is saved. The guard turns every failure into a `RECORD_INVALID` error that
 * affects only that record.
 */

import { NavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import { type GossipRecordId, type LocalRecord, parseRecordId } from '../model/record.ts'

/**
 * The most errors that a guard stores and reports. Without a limit, a peer that uses a newer format
 * would add one error for each of its records.
 */
const MAX_PROBLEMS = 100
/** Once half of the errors are in use, the rest are kept for nodes that have no error yet. */
const SHARED_PROBLEMS = MAX_PROBLEMS / 2

/** Decodes the records of peers, and remembers the ones that are currently invalid. */
export class RecordGuard {
  readonly #report: (problem: NavstarError) => void
  readonly #problems = new Map<GossipRecordId, NavstarError>()

  /** @param report called when a record becomes invalid, and not again while it stays invalid */
  constructor(report: (problem: NavstarError) => void) {
    this.#report = report
  }

  /** Returns a guard that logs a warning when a record becomes invalid. */
  static logging(log: Log): RecordGuard {
    return new RecordGuard((error) => log.warn('ignoring a record of a peer', { error }))
  }

  get problems(): readonly NavstarError[] {
    return [...this.#problems.values()]
  }

  /**
   * Decodes a record, and never throws. Call it for a deleted record too, which clears its error.
   *
   * @param decoder rejects the record by throwing or by returning undefined. If only a part of the
   * record is usable, it returns that part together with a `problem`.
   */
  decode<Encoded extends LocalRecord, Decoded>(
    id: GossipRecordId,
    record: Encoded | undefined,
    decoder: (record: Encoded) => Decoded | undefined,
  ): Decoded | undefined {
    let decoded: Decoded | undefined
    let cause: unknown
    try {
      decoded = record && decoder(record)
    } catch (error) {
      cause = error
    }
    const problem = problemOf(decoded) ?? (cause instanceof NavstarError ? cause : undefined)
    if (record === undefined || (decoded !== undefined && problem === undefined))
      this.#problems.delete(id)
    else if (this.#hasRoomFor(id)) {
      const attempt = `read record ${id.slice(0, 160)}`
      this.#store(id, problem ?? new NavstarError('RECORD_INVALID', { attempt, cause }))
    }
    return decoded
  }

  /** Clears the error of a record that was deleted. */
  forget(id: GossipRecordId): void {
    this.#problems.delete(id)
  }

  #hasRoomFor(id: GossipRecordId): boolean {
    if (this.#problems.has(id) || this.#problems.size < SHARED_PROBLEMS) return true
    const { node } = parseRecordId(id)
    if (this.#problems.size >= MAX_PROBLEMS) return false
    return ![...this.#problems.keys()].some((each) => each.startsWith(node))
  }

  #store(id: GossipRecordId, problem: NavstarError): void {
    const isNew = !this.#problems.has(id)
    this.#problems.set(id, problem)
    if (isNew) this.#report(problem)
  }
}

function problemOf(decoded: unknown): NavstarError | undefined {
  const { problem } = (decoded ?? {}) as { readonly problem?: unknown }
  return problem instanceof NavstarError ? problem : undefined
}
