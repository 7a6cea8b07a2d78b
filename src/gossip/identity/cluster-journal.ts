/**
 * The file `cluster.journal`, which preserves the member list and the records of all nodes across
 * restarts of the daemon. It is append-only: a change adds one frame with the affected node's state
 * and its changed records. The file is rewritten once half of it is obsolete.
 *
 * A frame consists of the payload's length (u32), its CRC-32 (u32) and the payload. The first frame
 * names the format and the cluster. Reading stops at the first damaged frame, so a torn write loses
 * only the latest changes. Appends are not synced, because a power loss also clears the kernel
 * state that the journal explains.
 */
import { constants } from 'node:fs'
import { type FileHandle, open, readFile, rename, rm, stat, utimes } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { encodeWithLayout, FieldReader, type WireLayout } from '../../base/bytes.ts'
import { Wakeup } from '../../base/clock.ts'
import type { Context } from '../../base/context.ts'
import type { NodeId } from '../../model/node.ts'
import type { GossipEngine } from '../engine/engine.ts'
import type { SavedNodeState } from '../engine/saved-state.ts'
import { GOSSIP_ENGINE_DEFAULTS } from '../engine/settings.ts'
import { decodeMessages, encodeMessages } from '../wire/codec.ts'

const JOURNAL_FILE = 'cluster.journal'
const FRAME_HEADER_BYTES = 8
/** The payload of a frame which states that the earlier frames describe the whole cluster. */
const COMPLETE_MARKER = Buffer.from('complete')
/** The minimum interval between two appends. The first change after a pause is saved at once. */
const MIN_SAVE_INTERVAL_MS = 100
const FAILURE_PAUSE_MS = 10_000
/** The amount of data that is encoded before it is written, which yields to the event loop. */
const BATCH_BYTES = 65_536
const MIN_OBSOLETE_BYTES = 1_048_576
/** An idle daemon updates the file's modification time at this interval, to record that it ran. */
const TOUCH_INTERVAL_MS = 6 * 3_600_000

type JournalContext = Pick<Context, 'clock' | 'scope' | 'state'>
type JournalEngine = Pick<GossipEngine, 'exportNode' | 'savedNodes' | 'member'>
type NodeFields = Omit<SavedNodeState, 'messages'>

/** The start of a node's frame. The node's messages follow in their wire format. */
const NODE_FIELDS: WireLayout<NodeFields> = (to, value) => ({
  node: to.node(value.node),
  isDead: to.flag(value.isDead),
  removedIncarnation: to.u53(value.removedIncarnation),
  evictedIncarnation: to.u53(value.evictedIncarnation),
})

/** Reads the journal at start-up, and then appends the gossip engine's changes to it. */
export class ClusterJournal {
  /** True if the previous daemon knew the whole cluster, and its journal was read in full. */
  wasComplete = false
  readonly #ctx: JournalContext
  readonly #path: string
  readonly #header: Buffer
  /** The version up to which the file contains the records of each member. */
  readonly #versions = new Map<NodeId, number>()
  readonly #changedNodes = new Set<NodeId>()
  readonly #wakeup = new Wakeup()
  #sizeBytes = 0
  /** The size of the frames that update an earlier one, which estimates the obsolete data. */
  #obsoleteBytes = 0
  #mustRewrite = true
  #isComplete = false
  #hasCompleteMarker = false

  constructor(ctx: JournalContext, directory: string, clusterId: string) {
    this.#ctx = ctx
    this.#path = join(directory, JOURNAL_FILE)
    this.#header = toFrame(Buffer.from(`navstar cluster journal 1 ${clusterId}`))
  }

  /**
   * Reads the file and never throws. The entries are decoded during the iteration, to save memory.
   * A journal of another cluster or format yields no entries.
   */
  async read(): Promise<Iterable<SavedNodeState>> {
    const { clock, state } = this.#ctx
    try {
      const [bytes, { mtimeMs }] = await Promise.all([readFile(this.#path), stat(this.#path)])
      // After the retention period, the peers may have removed members without keeping an eviction
      // for them. The members in an older journal could therefore never be corrected.
      return clock.wallMs() - mtimeMs > GOSSIP_ENGINE_DEFAULTS.retentionMs
        ? []
        : this.#decode(bytes)
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') state.reportLoss(JOURNAL_FILE, error)
      return []
    }
  }

  /**
   * Saves changes until the scope closes. Call it after the engine has started.
   *
   * @param restoredNodes the nodes whose present state came from this file
   */
  startSaving(engine: JournalEngine, restoredNodes: Iterable<NodeId>): void {
    const { clock, scope, state } = this.#ctx
    for (const node of restoredNodes) this.#changedNodes.delete(node)
    for (const [node, version] of this.#versions) {
      if ((engine.member(node)?.replicatedVersion ?? 0) !== version) this.#mustRewrite = true
    }
    const save = () => state.write(JOURNAL_FILE, () => this.#save(engine))
    scope.run(async (signal) => {
      for (;;) {
        await clock.sleep((await save()) ? MIN_SAVE_INTERVAL_MS : FAILURE_PAUSE_MS, { signal })
        await this.#wakeup.wait({ signal, limit: { clock, timeoutMs: TOUCH_INTERVAL_MS } })
      }
    })
    scope.defer(async () => void (await save()))
  }

  /** Schedules the state of a node for saving. */
  markChanged(node: NodeId): void {
    this.#changedNodes.add(node)
    this.#wakeup.wake()
  }

  /** Notes that this node now knows the whole cluster. */
  markComplete(): void {
    this.#isComplete = true
    this.#wakeup.wake()
  }

  *#decode(bytes: Buffer): Generator<SavedNodeState> {
    let offset = 0
    for (let payload = readFrame(bytes, 0); payload; payload = readFrame(bytes, offset)) {
      const isHeader = offset === 0
      offset += FRAME_HEADER_BYTES + payload.length
      if (isHeader && !this.#header.equals(bytes.subarray(0, offset))) return
      if (payload.equals(COMPLETE_MARKER)) this.#hasCompleteMarker = true
      else if (!isHeader) yield this.#account(decodeNodeState(payload), payload.length)
    }
    this.#sizeBytes = offset
    this.#mustRewrite = offset === 0 || offset < bytes.length
    this.wasComplete = this.#hasCompleteMarker && !this.#mustRewrite
    if (this.#mustRewrite)
      this.#ctx.state.reportLoss(JOURNAL_FILE, `the file is damaged from byte ${offset} onwards`)
  }

  /** Updates the saved record versions and the obsolete size for an entry in the file. */
  #account(entry: SavedNodeState, sizeBytes: number): SavedNodeState {
    const { node, messages } = entry
    const before = this.#versions.get(node)
    const delta = messages.find((message) => message.kind === 'delta')
    const isFirst = before === undefined || (before === 0 && delta !== undefined)
    if (!isFirst) this.#obsoleteBytes += sizeBytes
    if (messages.length === 0) this.#versions.delete(node)
    else this.#versions.set(node, delta?.signedDigest.version ?? before ?? 0)
    return entry
  }

  async #save(engine: JournalEngine): Promise<void> {
    const isBloated = this.#obsoleteBytes > Math.max(MIN_OBSOLETE_BYTES, this.#sizeBytes / 2)
    const mustRewrite = this.#mustRewrite || isBloated
    this.#mustRewrite = true // A failed write can leave a partial frame.
    // If the append fails, the file may have been deleted while the daemon was running.
    await (mustRewrite
      ? this.#rewrite(engine)
      : this.#append(engine).catch(() => this.#rewrite(engine)))
    this.#mustRewrite = false
  }

  async #append(engine: JournalEngine): Promise<void> {
    await using file = await open(this.#path, constants.O_WRONLY | constants.O_APPEND)
    if ((await file.stat()).size !== this.#sizeBytes) throw new Error('the journal was modified')
    await this.#writeChanges(file, engine)
    const nowSeconds = this.#ctx.clock.wallMs() / 1000
    await utimes(this.#path, nowSeconds, nowSeconds)
  }

  async #rewrite(engine: JournalEngine): Promise<void> {
    const draftPath = `${this.#path}.draft`
    this.#versions.clear()
    this.#sizeBytes = 0
    this.#obsoleteBytes = 0
    this.#hasCompleteMarker = false
    for (const node of engine.savedNodes()) this.#changedNodes.add(node)
    try {
      await using file = await open(draftPath, 'w', 0o600)
      await this.#writeFrames(file, [this.#header])
      await this.#writeChanges(file, engine)
      await file.sync()
      await rename(draftPath, this.#path)
    } catch (error) {
      await rm(draftPath, { force: true })
      throw error
    }
  }

  async #writeChanges(file: FileHandle, engine: JournalEngine): Promise<void> {
    const needsMarker = this.#isComplete && !this.#hasCompleteMarker
    const frames: Buffer[] = []
    let batchBytes = 0
    for (const node of [...this.#changedNodes]) {
      this.#changedNodes.delete(node)
      const entry = engine.exportNode(node, this.#versions.get(node) ?? 0)
      const frame = toFrame(encodeNodeState(entry))
      this.#account(entry, frame.length)
      frames.push(frame)
      batchBytes += frame.length
      if (batchBytes < BATCH_BYTES) continue
      await this.#writeFrames(file, frames.splice(0))
      batchBytes = 0
    }
    if (needsMarker) frames.push(toFrame(COMPLETE_MARKER))
    this.#hasCompleteMarker ||= needsMarker
    await this.#writeFrames(file, frames)
  }

  async #writeFrames(file: FileHandle, frames: readonly Buffer[]): Promise<void> {
    const bytes = Buffer.concat(frames)
    this.#sizeBytes += bytes.length
    await file.appendFile(bytes)
  }
}

function toFrame(payload: Uint8Array): Buffer {
  const header = Buffer.alloc(FRAME_HEADER_BYTES)
  header.writeUInt32BE(payload.length, 0)
  header.writeUInt32BE(crc32(payload), 4)
  return Buffer.concat([header, payload])
}

/** Returns a frame's payload, or undefined at the end of the file and for a damaged frame. */
function readFrame(bytes: Buffer, offset: number): Buffer | undefined {
  const start = offset + FRAME_HEADER_BYTES
  if (start > bytes.length) return undefined
  const length = bytes.readUInt32BE(offset)
  const payload = bytes.subarray(start, start + length)
  // A zero-filled region would otherwise be a valid empty frame, because its CRC is also zero.
  const isWhole = length > 0 && payload.length === length
  return isWhole && crc32(payload) === bytes.readUInt32BE(offset + 4) ? payload : undefined
}

function encodeNodeState(entry: SavedNodeState): Uint8Array {
  return Buffer.concat([encodeWithLayout(NODE_FIELDS, entry), encodeMessages(entry.messages)])
}

function decodeNodeState(payload: Buffer): SavedNodeState {
  // Decode a copy, so that restored keys and signatures do not keep the whole file in memory.
  const bytes = new Uint8Array(payload)
  const reader = new FieldReader(bytes)
  const fields = reader.part(NODE_FIELDS)
  const messages = decodeMessages(bytes.subarray(bytes.length - reader.remainingBytes)).messages
  return {
    ...fields,
    messages: messages.filter(
      (each) => each.kind === 'announcement' || each.kind === 'accusation' || each.kind === 'delta',
    ),
  }
}
