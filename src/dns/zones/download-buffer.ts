/**
 * Holds back the gossip records with DNS data while a node downloads the state of a large cluster.
 *
 * The download arrives node by node, but most RRsets belong to a service and have a record from
 * each of its tasks. Building them service by service writes each RRset once instead of once per
 * task. The zones are not authoritative until the download has ended, so no answer changes.
 */
import type { Clock } from '../../base/clock.ts'
import type { GossipRecordId } from '../../model/record.ts'

/** A download is in progress while more than this many records arrive per {@link WINDOW_MS}. */
const MIN_RECORDS_PER_WINDOW = 200
const WINDOW_MS = 1000

/** Gossip records by the name of the task that they describe. */
export type RecordsByTaskName = Map<string, GossipRecordId[]>

/** Collects records during a download, and releases them when it has ended or stalls. */
export class DownloadBuffer {
  readonly #clock: Pick<Clock, 'after'>
  readonly #release: (records: RecordsByTaskName) => void
  #held: RecordsByTaskName = new Map()
  #recordsInWindow = 0
  #cancelTimer: (() => void) | undefined

  constructor(clock: Pick<Clock, 'after'>, release: (records: RecordsByTaskName) => void) {
    this.#clock = clock
    this.#release = release
  }

  /** Counts an arriving record. Returns true if the caller should pass it to {@link hold}. */
  countArrival(): boolean {
    this.#cancelTimer ??= this.#clock.after(WINDOW_MS, () => this.#endWindow())
    return ++this.#recordsInWindow > MIN_RECORDS_PER_WINDOW || this.#held.size > 0
  }

  hold(id: GossipRecordId, taskName: string): void {
    const ids = this.#held.get(taskName)
    if (ids === undefined) this.#held.set(taskName, [id])
    else ids.push(id)
  }

  /** Releases all records that are held. */
  flush(): void {
    this.close()
    const held = this.#held
    if (held.size === 0) return
    this.#held = new Map()
    this.#release(held)
  }

  close(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#recordsInWindow = 0
  }

  #endWindow(): void {
    if (this.#recordsInWindow <= MIN_RECORDS_PER_WINDOW) this.flush()
    else {
      this.#recordsInWindow = 0
      this.#cancelTimer = this.#clock.after(WINDOW_MS, () => this.#endWindow())
    }
  }
}
