/**
 * The gossip files in the state directory. `identity.pem` contains the node's private key,
 * `counters.json` the counters that must never repeat after a restart, and `members.json` some
 * members through which to rejoin. A failed write does not stop the node, and is retried.
 */
import { createPrivateKey } from 'node:crypto'
import { existsSync } from 'node:fs'
import { mkdir, readFile, rename, stat } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { sleepUntilNextPeriod } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import {
  checkFileMode,
  createFileIfAbsent,
  readOptionalFile,
  replaceFile,
} from '../../base/files.ts'
import { type Log, silentLog } from '../../base/log.ts'
import { countSchema } from '../../base/schema.ts'
import { openStateFile, type StateContext, type StateFile } from '../../base/state-files.ts'
import type { NodeId } from '../../model/node.ts'
import type { GossipEngine } from '../engine/engine.ts'
import { decodeMessages, encodeMessages } from '../wire/codec.ts'
import type { AliveMessage } from '../wire/messages.ts'
import { createMessageSigner, generateNodeKeyPair } from './signer.ts'

/** The gossip state that survives a restart. */
export interface SavedState {
  readonly privateKeyPem: string
  readonly counters: CounterFile
  readonly members: MemberCache
  /**
   * Overwrites this node's private key. The host gets a new node id, which is a hash of the public
   * key.
   */
  replaceIdentity(privateKeyPem: string): Promise<unknown>
}

type KeyContext = Pick<DaemonContext, 'state' | 'log'>

/** The file in the state directory that holds the node's private key. */
export const IDENTITY_FILE = 'identity.pem'
/** The error codes that mean the state path is not a directory, so that a retry cannot succeed. */
const NOT_A_DIRECTORY: readonly unknown[] = ['EEXIST', 'ENOTDIR']

/**
 * Opens the directory that holds this node's gossip state. On the first start, it creates the
 * directory and the node's private identity key. If that key cannot be saved, the daemon keeps it
 * in memory and retries the write.
 *
 * @param clusterId the id of this node's cluster, or undefined on a standalone node; saved members
 * of any other cluster are ignored
 * @throws NavstarError `GOSSIP_STATE_UNUSABLE` if the private key is exposed to other users, or if
 * the path is not a directory
 */
export async function openStateDirectory(
  ctx: KeyContext,
  path: string,
  clusterId: string | undefined,
): Promise<SavedState> {
  await setAsideDamagedKey(ctx, path)
  const privateKeyPem = await ensureNodeKey(path, ctx.log).catch((error) => {
    if (error instanceof NavstarError) throw error
    if (clusterId !== undefined && NOT_A_DIRECTORY.includes(error.code))
      throw new NavstarError('GOSSIP_STATE_UNUSABLE', { attempt: `use ${path}`, cause: error })
    return generateUnsavedIdentity(ctx, path)
  })
  const counters = new CounterFile({ ...ctx, stateDirectory: path })
  const members = new MemberCache({ ...ctx, stateDirectory: path }, clusterId)
  const replaceIdentity = (pem: string) =>
    ctx.state.write(IDENTITY_FILE, () => replaceFile(join(path, IDENTITY_FILE), pem))
  return { privateKeyPem, counters, members, replaceIdentity }
}

/** Returns the id of the node that owns a state directory, and generates its key if it is missing. */
export async function loadNodeId(stateDirectory: string): Promise<NodeId> {
  try {
    const privateKey = await ensureNodeKey(stateDirectory, silentLog)
    return createMessageSigner({ privateKey, clusterId: '' }).node
  } catch (cause) {
    if (cause instanceof NavstarError) throw cause
    throw new NavstarError('GOSSIP_STATE_UNUSABLE', { attempt: `use ${stateDirectory}`, cause })
  }
}

/**
 * Returns the node's Ed25519 key as PEM, and generates it if the file is missing.
 *
 * @throws a file system error, or NavstarError `GOSSIP_STATE_UNUSABLE`
 */
async function ensureNodeKey(directory: string, log: Log): Promise<string> {
  const path = join(directory, IDENTITY_FILE)
  let pem = await readOptionalFile(path)
  if (pem === undefined) {
    await storeIdentity(directory, generateNodeKeyPair().privateKeyPem)
    pem = await readFile(path, 'utf8')
    log.info('generated an identity key for this node', { path })
  }
  const exposure = checkFileMode(path, (await stat(path)).mode)
  if (exposure !== undefined)
    throw new NavstarError('GOSSIP_STATE_UNUSABLE', { attempt: `read ${path}`, cause: exposure })
  const cause = findKeyDefect(pem)
  if (cause === undefined) return pem
  const hint =
    'Restart the daemon. It generates a new key and replaces the old node in the cluster.'
  throw new NavstarError('GOSSIP_STATE_UNUSABLE', { attempt: `read ${path}`, cause, hint })
}

/** Returns the reason why a text is not an Ed25519 private key, or undefined if it is one. */
function findKeyDefect(pem: string): string | undefined {
  try {
    const { asymmetricKeyType } = createPrivateKey(pem)
    return asymmetricKeyType === 'ed25519' ? undefined : `a key of type ${asymmetricKeyType}`
  } catch (error) {
    return errorMessageOf(error)
  }
}

/**
 * Reports an error if this node's private key file has been lost or damaged. A damaged file is
 * renamed to `identity.damaged.pem`. In both cases, the node then starts with a new key and node
 * id, and removes its old id from the cluster.
 */
async function setAsideDamagedKey({ state }: KeyContext, directory: string): Promise<void> {
  const path = join(directory, IDENTITY_FILE)
  // The loss is reported below.
  const pem = await readOptionalFile(path).catch(() => undefined)
  if (pem === undefined && !existsSync(join(directory, COUNTERS_FILE))) return
  const defect = pem === undefined ? 'the file is missing or unreadable' : findKeyDefect(pem)
  if (defect === undefined) return
  state.reportLoss(IDENTITY_FILE, `${defect}; this node gets a new identity`)
  // Move the damaged key file away, so that a new key is generated. If the directory is read-only,
  // the rename fails, and the caller then reports the damaged key.
  if (pem !== undefined)
    await rename(path, join(directory, 'identity.damaged.pem')).catch(() => undefined)
}

async function generateUnsavedIdentity({ state }: KeyContext, directory: string): Promise<string> {
  const { privateKeyPem } = generateNodeKeyPair()
  await state.write(IDENTITY_FILE, async () => {
    if (!(await storeIdentity(directory, privateKeyPem)))
      throw new Error('a different identity key exists, which was unreadable at startup')
  })
  return privateKeyPem
}

async function storeIdentity(directory: string, privateKeyPem: string): Promise<boolean> {
  await mkdir(directory, { recursive: true, mode: 0o700 })
  return createFileIfAbsent(join(directory, IDENTITY_FILE), privateKeyPem)
}

/**
 * The two counters of a node that must never go back, even across restarts. `incarnation` orders
 * its SWIM alive messages, and `version` orders the changes to its gossip records.
 */
export interface Counters {
  readonly incarnation: number
  readonly version: number
}

const COUNTERS_FILE = 'counters.json'

const countersSchema = v.object({
  incarnation: countSchema,
  version: countSchema,
  address: v.fallback(v.optional(v.string()), undefined),
  seedAddress: v.fallback(v.optional(v.string()), undefined),
})

interface Reserved extends Counters {
  readonly address?: string | undefined
  readonly seedAddress?: string | undefined
}

/**
 * The margins that are added to the SWIM incarnation number and the record version when they are
 * saved to disk. This avoids a write for every increment: the file is rewritten only when a counter
 * exceeds its saved value.
 */
const STRIDE: Counters = { incarnation: 64, version: 65_536 }

/**
 * The upper limit, in the year 2106, for the Unix time in seconds from which this node's SWIM
 * incarnation number and record version are initialized. The limit keeps both numbers within
 * JavaScript's 53-bit integers.
 */
const LAST_SECOND = 2 ** 32

/**
 * Converts the clock to a version number for this node's gossip records. At startup, the version is
 * raised to at least the Unix time in seconds multiplied by this factor.
 */
const VERSIONS_PER_SECOND = 2 ** 20

/**
 * The file `counters.json`. It stores upper bounds for this node's SWIM incarnation number and
 * record version, so that neither is reused after a crash, even if the clock goes back. It also
 * stores the node's last IP address. A different address at startup may mean that the disk was
 * cloned.
 */
export class CounterFile {
  readonly #file: StateFile<Reserved>
  #reserved: Reserved

  /**
   * Both numbers are also derived from the current time at startup, so they do not repeat even
   * without the file, unless the clock has gone back.
   */
  constructor(ctx: StateContext) {
    this.#file = openStateFile(ctx, COUNTERS_FILE, countersSchema)
    this.#reserved = this.#file.take() ?? { incarnation: 0, version: 0 }
  }

  /** True if this node has gossiped before. */
  get isUsed(): boolean {
    return this.#reserved.incarnation > 0
  }

  /** The IP address from which this node last gossiped. */
  get address(): string | undefined {
    return this.#reserved.address
  }

  /** The address at which this node was a seed. After a move, no node is missing if none answers there. */
  get seedAddress(): string | undefined {
    return this.#reserved.seedAddress
  }

  /** Saves the node's current address, and whether the configuration names it as a seed. */
  moveTo(address: string, isSeed = false): void {
    const seedAddress = isSeed ? address : this.seedAddress
    if (address === this.address && seedAddress === this.seedAddress) return
    this.#reserved = { ...this.#reserved, address, seedAddress }
    this.#file.saveSync(this.#reserved)
  }

  /**
   * Returns the SWIM incarnation number and record version with which this node starts. Both are
   * higher than any used before, and are saved to disk.
   */
  first(wallMs: number): Counters {
    const seconds = Math.min(Math.max(1, Math.floor(wallMs / 1000)), LAST_SECOND)
    const first = {
      incarnation: Math.max(seconds, this.#reserved.incarnation + 1),
      version: Math.max(seconds * VERSIONS_PER_SECOND, this.#reserved.version + 1),
    }
    this.reserve(first)
    return first
  }

  /**
   * Ensures that the SWIM incarnation number and the record version on disk are at least the given
   * values. Call this before sending either number to a peer, so that the node never reuses a
   * number after a crash.
   */
  reserve({ incarnation, version }: Counters): void {
    const reserved = this.#reserved
    if (incarnation <= reserved.incarnation && version <= reserved.version) return
    this.#reserved = {
      ...reserved,
      incarnation: Math.max(reserved.incarnation, incarnation + STRIDE.incarnation),
      version: Math.max(reserved.version, version + STRIDE.version),
    }
    this.#file.saveSync(this.#reserved)
  }
}

const MAX_MEMBERS = 50
const SAVE_INTERVAL_MS = 10_000

const membersSchema = v.object({
  clusterId: v.fallback(v.optional(v.string()), undefined),
  /**
   * The SWIM alive messages of the saved cluster members. They are encoded in the gossip wire
   * format, and the resulting bytes are stored as base64.
   */
  members: v.fallback(v.optional(v.string()), undefined),
})

/**
 * Saves up to 50 members to disk. After a restart, the node can rejoin through them even if no
 * configured seed address answers.
 */
class MemberCache {
  /** The members of the previous run. Empty if the file is invalid or from another cluster. */
  readonly saved: readonly AliveMessage[]
  readonly #file: StateFile<v.InferOutput<typeof membersSchema>> | undefined
  readonly #clusterId: string | undefined

  /** On a standalone node (no `clusterId`), no members are read or saved. */
  constructor(ctx: StateContext, clusterId: string | undefined) {
    if (clusterId !== undefined) this.#file = openStateFile(ctx, 'members.json', membersSchema)
    this.#clusterId = clusterId
    this.saved = this.#decode(this.#file?.take())
  }

  #decode({
    clusterId,
    members,
  }: v.InferOutput<typeof membersSchema> = {}): readonly AliveMessage[] {
    if (clusterId !== this.#clusterId || members === undefined) return []
    const { messages } = decodeMessages(Buffer.from(members, 'base64'))
    return messages.filter((message) => message.kind === 'alive').slice(0, MAX_MEMBERS)
  }

  /** Saves the list of alive members to disk periodically, and once more at shutdown. */
  savePeriodically(
    { clock, scope }: Pick<DaemonContext, 'clock' | 'scope'>,
    engine: Pick<GossipEngine, 'aliveMessages'>,
  ): void {
    scope.run(async (signal) => {
      while (!signal.aborted) {
        await sleepUntilNextPeriod(clock, SAVE_INTERVAL_MS, signal)
        await this.write(engine.aliveMessages())
      }
    })
    scope.defer(() => this.write(engine.aliveMessages()))
  }

  /**
   * Saves the member list if it changed. An empty list is not saved, so that a partitioned node
   * keeps the members that it knew.
   */
  async write(aliveMessages: readonly AliveMessage[]): Promise<void> {
    if (aliveMessages.length === 0) return
    const bytes = encodeMessages(aliveMessages.slice(0, MAX_MEMBERS))
    const members = Buffer.from(bytes).toString('base64')
    await this.#file?.save({ clusterId: this.#clusterId, members })
  }
}
