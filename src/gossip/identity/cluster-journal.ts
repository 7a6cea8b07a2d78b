import { constants } from 'node:fs'
import { type FileHandle, open, readFile, rename, rm, stat, utimes } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { encodeLayout, FieldReader, type FormatCodec } from '../../base/bytes.ts'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { replaceFile } from '../../base/files.ts'
import type { NodeId } from '../../model/node.ts'
import type { GossipEngine } from '../engine/engine.ts'
import type { SavedMember } from '../engine/saved-state.ts'
import { ENGINE_DEFAULTS } from '../engine/settings.ts'
import { decodeMessages, encodeMessages } from '../wire/codec.ts'

const JOURNAL_FILE = 'cluster.journal'
const FRAME_HEADER_BYTES = 8
/**
 * A marker in the file of saved gossip state. Its presence means that the entries before it cover
 * all nodes of the cluster.
 */
const COMPLETE_MARKER = Buffer.from('complete')
/**
 * The minimum interval between two writes to the file of saved gossip state. A change is written
 * immediately if the last write is older than this.
 */
const MIN_SAVE_INTERVAL_MS = 100
const FAILURE_PAUSE_MS = 10_000
/**
 * The cluster state is saved to disk in batches of about this many bytes. Other work can run on the
 * event loop while each batch is written.
 */
const BATCH_BYTES = 65_536
const MIN_OBSOLETE_BYTES = 1_048_576
/**
 * How often an idle daemon updates the modification time of `cluster.journal`, its saved copy of
 * the gossip state. Without this, the next daemon could discard the file as too old.
 */
const TOUCH_INTERVAL_MS = 6 * 3_600_000

const STANDALONE_JOURNAL = 'standalone\n'

type JournalContext = Pick<DaemonContext, 'clock' | 'scope' | 'state'>
type JournalEngine = Pick<GossipEngine, 'exportNode' | 'savedNodes' | 'member'>
type NodeFields = Omit<SavedMember, 'messages'>

/**
 * The fixed fields at the start of each node's entry in the file `cluster.journal`. They are
 * followed by the gossip messages that describe the node, in wire format.
 */
const NODE_FIELDS: FormatCodec<NodeFields> = (to, value) => ({
  node: to.node(value.node),
  isDead: to.flag(value.isDead),
  removedIncarnation: to.u53(value.removedIncarnation),
  evictedIncarnation: to.u53(value.evictedIncarnation),
})

/**
 * Saves the member list and all nodes' gossip records across daemon restarts, in the file
 * `cluster.journal`. It reads the file at start-up, and appends each later change.
 */
export class ClusterJournal {
  /**
   * True if the cluster state that was loaded from disk covers the whole cluster. This requires
   * that the daemon knew all nodes before it restarted, and that the file was read to its end.
   */
  wasComplete = false
  /** True if the previous daemon was in no cluster, so that the host has no entries of other nodes. */
  wasStandalone = false
  readonly #ctx: JournalContext
  readonly #path: string
  readonly #header: Buffer
  /**
   * For each member, the version number of its latest gossip record change that has been saved to
   * disk.
   */
  readonly #versions = new Map<NodeId, number>()
  readonly #changedNodes = new Set<NodeId>()
  readonly #wakeup = new Wakeup()
  #sizeBytes = 0
  /**
   * An estimate of the obsolete bytes in the file. It is the total size of the entries that update
   * an earlier entry for the same node.
   */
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
   * Reads the saved gossip state from disk, and never throws. To save memory, each entry is decoded
   * only when the caller iterates over it. A file from another cluster or in another format yields
   * no entries.
   */
  async read(): Promise<Iterable<SavedMember>> {
    const { clock, state } = this.#ctx
    try {
      const [bytes, { mtimeMs }] = await Promise.all([readFile(this.#path), stat(this.#path)])
      this.wasStandalone = bytes.equals(Buffer.from(STANDALONE_JOURNAL))
      if (this.wasStandalone) return []
      // Ignore a file that is older than gossip's retention period (24 hours). It may list members
      // that the peers have since removed and forgotten, so no peer could tell this node to remove
      // them.
      return clock.wallMs() - mtimeMs > ENGINE_DEFAULTS.retentionMs ? [] : this.#decode(bytes)
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') state.reportLoss(JOURNAL_FILE, error)
      return []
    }
  }

  /**
   * Starts writing changes of the cluster's members and records to the file `cluster.journal`, and
   * continues until the scope closes. Call it after the gossip engine has started.
   *
   * @param restoredNodes the nodes whose state was loaded from that file, and need not be saved
   * again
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

  /** Notes that a node's gossip state has changed, so that the state is saved to disk soon. */
  markChanged(node: NodeId): void {
    this.#changedNodes.add(node)
    this.#wakeup.wake()
  }

  /**
   * Marks the saved gossip state as covering the whole cluster. Call it once this node has received
   * all members and their records.
   */
  markComplete(): void {
    this.#isComplete = true
    this.#wakeup.wake()
  }

  *#decode(bytes: Buffer): Generator<SavedMember> {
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

  /**
   * Updates two statistics for an entry that was read from or written to the file: the latest saved
   * version of the node's records, and the number of obsolete bytes. Returns the entry unchanged.
   */
  #account(entry: SavedMember, sizeBytes: number): SavedMember {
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
    // If appending fails, rewrite the whole file. The file may have been deleted while the daemon
    // was running.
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

/** Lets the next daemon distinguish a host that joins its first cluster from one that has lost its journal. */
export async function saveStandaloneJournal(
  { state }: JournalContext,
  directory: string,
): Promise<void> {
  await state.write(JOURNAL_FILE, () =>
    replaceFile(join(directory, JOURNAL_FILE), STANDALONE_JOURNAL),
  )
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
  // Reject a frame of length 0. Otherwise, a run of zero bytes in a damaged file would look like a
  // valid frame, because the CRC-32 of an empty payload is also 0.
  const isWhole = length > 0 && payload.length === length
  return isWhole && crc32(payload) === bytes.readUInt32BE(offset + 4) ? payload : undefined
}

function encodeNodeState(entry: SavedMember): Uint8Array {
  return Buffer.concat([encodeLayout(NODE_FIELDS, entry), encodeMessages(entry.messages)])
}

function decodeNodeState(payload: Buffer): SavedMember {
  // Copy the payload before decoding it. Decoded keys and signatures point into their source
  // buffer, and would otherwise keep the whole file's content in memory.
  const bytes = new Uint8Array(payload)
  const reader = new FieldReader(bytes)
  const fields = reader.part(NODE_FIELDS)
  const messages = decodeMessages(bytes.subarray(bytes.length - reader.remainingBytes)).messages
  return {
    ...fields,
    messages: messages.filter(
      (each) => each.kind === 'alive' || each.kind === 'suspect' || each.kind === 'delta',
    ),
  }
}
