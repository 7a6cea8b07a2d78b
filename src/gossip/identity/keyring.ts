/**
 * The cluster key and its history. A node uses and accepts only the newest key. A rotation replaces
 * it, and lists the members that may exchange an earlier key for the new one (ADR 50).
 *
 * The operator's key file is read at startup and never written. The daemon saves the result of a
 * rotation in its state directory in the same format, so that file can serve as a new host's key file.
 */
import { createHash, createSecretKey, hkdfSync, type KeyObject, randomBytes } from 'node:crypto'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { checkFileMode, createFileIfAbsent, replaceFileSync } from '../../base/files.ts'
import { parsedString, parseJson } from '../../base/schema.ts'
import { Table } from '../../base/table.ts'
import { type NodeId, parseNodeId, type SubkeyDeriver } from '../../model/node.ts'

const KEY_BYTES = 32
const KEY_PROOF_BYTES = 16
/** The number of keys, and of removed nodes, beyond which the oldest is dropped. */
const MAX_HISTORY = 1000
/** With the other limits, this keeps a key file below the size of a TCP frame. */
const MAX_MEMBERS = 20_000
const MAX_FILE_BYTES = 1_048_576
const ROTATED_FILE = 'cluster-keys.json'

/** A 256-bit key that all nodes of the cluster share. */
export interface ClusterKey {
  /** The first four bytes of a SHA-256 over the label `navstar key id` and the key, in hex. */
  readonly id: string
  /** The key id as an integer, as it appears in packet headers. */
  readonly number: number
  readonly secret: KeyObject
}

/** Creates a key from its 32 raw bytes. */
export function createClusterKey(bytes: Uint8Array = randomBytes(KEY_BYTES)): ClusterKey {
  const digest = createHash('sha256').update('navstar key id').update(bytes).digest()
  return {
    id: digest.toString('hex', 0, 4),
    number: digest.readUInt32BE(0),
    secret: createSecretKey(bytes),
  }
}

const nodeIdSchema: v.GenericSchema<string, NodeId> = parsedString(parseNodeId)
const nameSchema = v.optional(v.pipe(v.string(), v.regex(/^[\w.:-]{1,64}$/)))
const keySchema = v.pipe(
  v.string(),
  v.regex(/^[A-Za-z0-9+/]{43}=$/),
  v.transform((text) => createClusterKey(Buffer.from(text, 'base64'))),
)

const rotationEntries = {
  members: v.pipe(v.array(nodeIdSchema), v.maxLength(MAX_MEMBERS)),
  /** The names let an operator repeat a command for a node that is no longer listed. */
  removed: v.pipe(
    v.array(
      v.object({
        id: nodeIdSchema,
        host: v.fallback(nameSchema, undefined),
        hostname: v.fallback(nameSchema, undefined),
      }),
    ),
    v.maxLength(MAX_HISTORY),
  ),
}

export const rotationSchema: v.GenericSchema<unknown, Rotation> = v.object(rotationEntries)

/** The members that a rotation keeps, and the nodes that it revokes. */
export interface Rotation {
  readonly members: readonly NodeId[]
  readonly removed: readonly {
    readonly id: NodeId
    readonly host?: string | undefined
    readonly hostname?: string | undefined
  }[]
}

const keyFileSchema = v.object({
  // The length is checked first, because each key costs a hash and a key object.
  keys: v.pipe(
    v.array(v.any()),
    v.maxLength(MAX_HISTORY),
    v.any(),
    v.tupleWithRest([keySchema], keySchema),
  ),
  members: v.optional(rotationEntries.members),
  removed: v.optional(rotationEntries.removed),
  origin: v.optional(v.string()),
})

/** The content of a key file. It has the fields of a {@link Rotation} once there has been one. */
export interface KeyFile {
  /** The newest key comes first. */
  readonly keys: readonly [ClusterKey, ...ClusterKey[]]
  readonly members?: Rotation['members'] | undefined
  readonly removed?: Rotation['removed'] | undefined
  /** In the state directory: the id of the key in the key file from which this one descends. */
  readonly origin?: string | undefined
}

/** Parses `{"keys": ["<base64 of 32 bytes>", …], …}`. Returns undefined if the text is invalid. */
export function parseKeyFile(text: string | Uint8Array): KeyFile | undefined {
  return text.length > MAX_FILE_BYTES ? undefined : parseJson(keyFileSchema, text)
}

export function formatKeyFile({ keys, ...rest }: KeyFile): string {
  const texts = keys.map(({ secret }) => secret.export().toString('base64'))
  return `${JSON.stringify({ keys: texts, ...rest })}\n`
}

/** True if `later` has the newest key of `earlier`, as its own newest key or as a former one. */
export function descendsFrom(later: KeyFile, { keys: [key] }: KeyFile): boolean {
  return later.keys.some(({ secret }) => secret.equals(key.secret))
}

/** Creates a key file with a new key, unless the file exists. */
export async function createKeyFile(path: string): Promise<void> {
  await createFileIfAbsent(path, formatKeyFile({ keys: [createClusterKey()] }))
}

/** @throws NavstarError `KEYRING_INVALID` if the file is unreadable, invalid, or open to other users */
export async function readKeyFile(path: string): Promise<KeyFile> {
  try {
    await using file = await open(path, 'r')
    const { mode, size } = await file.stat()
    const defect = size > MAX_FILE_BYTES ? `it has ${size} bytes` : checkFileMode(path, mode)
    if (defect !== undefined) throw new Error(defect)
    const parsed = parseKeyFile(await file.readFile('utf8'))
    // The parser's message is left out, because it could quote a key.
    if (parsed === undefined) throw new Error('expected {"keys": ["<base64 of 32 bytes>"]}')
    return parsed
  } catch (cause) {
    throw new NavstarError('KEYRING_INVALID', { attempt: `read key file ${path}`, cause })
  }
}

export function rotatedKeysPathOf(stateDirectory: string): string {
  return join(stateDirectory, ROTATED_FILE)
}

/**
 * Returns the keys that a daemon starts with: those of the last rotation, unless the key file has been
 * replaced by a newer or an unrelated one.
 *
 * @throws NavstarError `KEYRING_INVALID` for the key file
 */
export async function readCurrentKeys(
  { keyFile, stateDirectory }: { readonly keyFile: string; readonly stateDirectory: string },
  onDamage?: (cause: unknown) => void,
): Promise<KeyFile> {
  const configured = await readKeyFile(keyFile)
  const origin = configured.keys[0].id
  const rotated = await readKeyFile(rotatedKeysPathOf(stateDirectory)).catch(({ cause }) => {
    if (!['ENOENT', 'ENOTDIR'].includes(cause?.code)) onDamage?.(cause)
  })
  const isCurrent = rotated && (rotated.origin === origin || descendsFrom(rotated, configured))
  return { ...(isCurrent ? rotated : configured), origin }
}

/** The keys of a running node. */
export class KeyRing {
  /** The current key by its id, from which other components derive theirs. It changes with each rotation. */
  readonly secrets: Table<string, SubkeyDeriver> = new Table()
  /** False while a restart would lose the current key. */
  isSaved = true
  readonly #save: ((file: KeyFile) => void) | undefined
  #file: KeyFile
  #members: ReadonlySet<NodeId> | undefined
  #removed: ReadonlySet<NodeId> = new Set()

  constructor(file: KeyFile, save?: (file: KeyFile) => void) {
    this.#file = file
    this.#save = save
    this.#index()
  }

  /** @throws NavstarError `KEYRING_INVALID` */
  static async load(
    { state }: Pick<DaemonContext, 'state'>,
    paths: Parameters<typeof readCurrentKeys>[0],
  ): Promise<KeyRing> {
    const path = rotatedKeysPathOf(paths.stateDirectory)
    const file = await readCurrentKeys(paths, (cause) => state.reportLoss(ROTATED_FILE, cause))
    const ring: KeyRing = new KeyRing(file, (next) => {
      ring.isSaved = false
      state.writeSync(ROTATED_FILE, () => {
        replaceFileSync(path, formatKeyFile(next), true)
        ring.isSaved = true
      })
    })
    return ring
  }

  get current(): ClusterKey {
    return this.#file.keys[0]
  }

  get file(): KeyFile {
    return { ...this.#file, origin: undefined }
  }

  /** Looks up the current key or a former one. */
  find(number: number): ClusterKey | undefined {
    return this.#file.keys.find((key) => key.number === number)
  }

  /** True if the node may exchange a former key for the current one. */
  isListed(node: NodeId): boolean {
    return this.#members?.has(node) === true && !this.#removed.has(node)
  }

  /** Returns the value with which a node's alive message shows that the node has the current key. */
  proveKey(node: NodeId): Uint8Array {
    const context = { purpose: 'member', salt: Buffer.from(node), lengthBytes: KEY_PROOF_BYTES }
    return createDeriver(this.current).derive(context)
  }

  /**
   * True if the node cannot be a member. After a rotation, a member must be listed or prove the new key,
   * so that a member that was slow to rotate cannot introduce the nodes that it met under the old key.
   *
   * @param keyProof from the node's alive message; without it, only removed nodes are excluded
   */
  isRevoked(node: NodeId, keyProof?: Uint8Array): boolean {
    if (this.#removed.has(node)) return true
    if (keyProof === undefined || this.#members === undefined || this.#members.has(node))
      return false
    return Buffer.compare(keyProof, this.proveKey(node)) !== 0
  }

  /** Returns the result of a rotation to a new random key. */
  next({ members, removed }: Rotation): KeyFile {
    const added = removed.filter(({ id }) => !this.#removed.has(id))
    return {
      keys: [createClusterKey(), ...this.#file.keys.slice(0, MAX_HISTORY - 1)],
      members,
      removed: [...added, ...(this.#file.removed ?? [])].slice(0, MAX_HISTORY),
    }
  }

  /** Switches to the result of a rotation. It is saved before any packet uses the new key. */
  adopt(file: KeyFile): void {
    this.#file = { ...file, origin: this.#file.origin }
    this.#save?.(this.#file)
    this.#index()
  }

  /** Saves a key before it is offered, so that a restart continues with it. */
  stage(file: KeyFile): void {
    this.#save?.({ ...file, origin: this.#file.origin })
  }

  #index(): void {
    const { members, removed = [] } = this.#file
    const { id } = this.current
    this.#members = members && new Set(members)
    this.#removed = new Set(removed.map((node) => node.id))
    this.secrets.replace(new Map([[id, createDeriver(this.current)]]))
  }
}

/** The HKDF info of a gossip session starts with `navstar gossip`, so a derived key never equals its key. */
export function createDeriver({ id, secret }: ClusterKey): SubkeyDeriver {
  return {
    id,
    derive: ({ purpose, salt, lengthBytes }) =>
      new Uint8Array(hkdfSync('sha256', secret, salt, `navstar secret ${purpose}`, lengthBytes)),
  }
}
