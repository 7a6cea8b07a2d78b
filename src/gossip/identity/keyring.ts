/**
 * The cluster's symmetric keys. A node encrypts with one key and decrypts with any key in the ring,
 * so keys can be rotated without packet loss: add the new key, use it, then remove the old one.
 * This file parses, watches and edits the key file, and derives secrets for other components.
 */
import { createHash, createSecretKey, hkdfSync, type KeyObject, randomBytes } from 'node:crypto'
import { open } from 'node:fs/promises'
import * as v from 'valibot'
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import {
  checkFileMode,
  createChangeDetector,
  createFileIfAbsent,
  replaceFile,
} from '../../base/files.ts'
import type { Log } from '../../base/log.ts'
import { parseJson } from '../../base/schema.ts'
import { Table } from '../../base/table.ts'
import type { SubkeyDeriver } from '../../model/node.ts'

const KEY_BYTES = 32

/** The maximum number of keys in a file, far more than a rotation needs. */
const MAX_KEYS = 16

/** A 256-bit key that all nodes of the cluster share. */
export interface ClusterKey {
  /**
   * The key's id, in hex: the first four bytes of a SHA-256 over the label `navstar key id` and the
   * key.
   */
  readonly id: string
  /** The key id as an integer, as it appears in packet headers. */
  readonly number: number
  readonly secret: KeyObject
}

/**
 * The shared keys that encrypt gossip: one for sending, and any of them for receiving. If they were
 * loaded from a file, they are updated when the file changes.
 */
export interface KeyRing {
  /** The key with which this node encrypts. */
  readonly sending: ClusterKey
  /**
   * Looks up a cluster encryption key by its numeric id, which each gossip packet carries in its
   * header.
   */
  find(number: number): ClusterKey | undefined
}

/**
 * An unchanging copy of the gossip encryption keys. Unlike a plain `KeyRing`, it also lists all
 * keys.
 */
export interface KeyRingSnapshot extends KeyRing {
  readonly keys: readonly ClusterKey[]
}

/** Creates a key from its 32 raw bytes. */
export function createClusterKey(bytes: Uint8Array): ClusterKey {
  const digest = createHash('sha256').update('navstar key id').update(bytes).digest()
  return {
    id: digest.toString('hex', 0, 4),
    number: digest.readUInt32BE(0),
    secret: createSecretKey(bytes),
  }
}

/** Creates a key ring that encrypts with `sending`, which must be one of `keys`. */
export function createKeyRingSnapshot(
  keys: readonly ClusterKey[],
  sending: ClusterKey,
): KeyRingSnapshot {
  const byNumber = new Map(keys.map((key) => [key.number, key]))
  return { keys, sending, find: (number) => byNumber.get(number) }
}

const KEYS_PROBLEM = `"keys" must be a list of 1 to ${MAX_KEYS} keys`

/** The key file's schema. It has custom error messages, as the default ones would quote secrets. */
const keyFileSchema = v.pipe(
  v.custom<object>(
    (json) => typeof json === 'object' && json !== null && !Array.isArray(json),
    'it is not a JSON object',
  ),
  v.strictObject(
    {
      use: v.optional(v.unknown()),
      keys: v.pipe(
        v.array(v.unknown(), KEYS_PROBLEM),
        v.minLength(1, KEYS_PROBLEM),
        v.maxLength(MAX_KEYS, KEYS_PROBLEM),
      ),
    },
    ({ expected, received }) => (expected === 'never' ? `unknown field ${received}` : KEYS_PROBLEM),
  ),
)

/**
 * Parses a key file: `{"use": "<key id>", "keys": ["<base64 of 32 bytes>", …]}`.
 *
 * @param path used only in error messages
 * @throws NavstarError `KEYRING_INVALID`
 */
export function parseKeyFile(text: string, path: string): KeyRingSnapshot {
  // The JSON parser's error message is discarded, because it could quote secret keys.
  const result = v.safeParse(keyFileSchema, parseJson(v.unknown(), text))
  if (!result.success) throw invalid(path, result.issues.map(({ message }) => message).join('; '))
  const { use, keys: texts } = result.output
  const keys = texts.map((key, index) => {
    const bytes = typeof key === 'string' ? parseKeyBytes(key) : undefined
    if (bytes === undefined)
      throw invalid(path, `key ${index + 1} is not the base64 of ${KEY_BYTES} bytes`)
    return createClusterKey(bytes)
  })
  if (new Set(keys.map(({ id }) => id)).size < keys.length)
    throw invalid(path, 'the same key is listed twice')
  const sending = keys.find(({ id }) => id === use)
  if (sending === undefined)
    throw invalid(path, `"use" must be the id of one of the keys: ${formatKeyIds(keys)}`)
  return createKeyRingSnapshot(keys, sending)
}

/** Returns undefined unless the text is the base64 of exactly 32 bytes. */
function parseKeyBytes(text: string): Uint8Array | undefined {
  if (!/^[A-Za-z0-9+/]{43}=$/.test(text)) return undefined
  return Buffer.from(text, 'base64')
}

/** Serializes keys in the format of the key file. @throws NavstarError `KEYRING_INVALID` */
export function formatKeyFile({ keys, sending }: KeyRingSnapshot): string {
  if (keys.length > MAX_KEYS) {
    const cause = `more than ${MAX_KEYS} keys; remove old ones first`
    throw new NavstarError('KEYRING_INVALID', { attempt: 'write a key file', cause })
  }
  const texts = keys.map(({ secret }) => secret.export().toString('base64'))
  return `${JSON.stringify({ use: sending.id, keys: texts }, null, 2)}\n`
}

function formatKeyIds(keys: readonly ClusterKey[]): string {
  return keys.map(({ id }) => id).join(', ')
}

function invalid(path: string, cause: string): NavstarError {
  return new NavstarError('KEYRING_INVALID', { attempt: `read key file ${path}`, cause })
}

const POLL_MS = 2000

/** A larger file cannot be a key file and is not read. */
const MAX_FILE_BYTES = 65_536

type KeyFileContext = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>

export interface KeyFileOptions {
  readonly path: string
  /** Called with the initial keys and after every change of the file. */
  readonly onKeys?: (keys: KeyRingSnapshot) => void
}

interface KeyFileContent {
  readonly text: string
  /** A warning and remedy if the key file is readable by other users, or else undefined. */
  readonly exposure: string | undefined
}

/**
 * Reads the file with the gossip encryption keys, and reloads it within seconds of each change
 * until shutdown. If the file becomes invalid, the previous keys stay in use and one warning is
 * logged.
 *
 * @throws NavstarError `KEYRING_INVALID` if the file is initially unreadable, invalid, or
 * readable by other users
 */
export async function watchKeyFile(
  { clock, log, scope, health }: KeyFileContext,
  options: KeyFileOptions,
): Promise<KeyRing> {
  const { path } = options
  const ring = new FileKeyRing(log, options, await readPrivateContent(path))
  // The parser's message is left to the log, because this one is gossiped.
  health.watch(
    'CREDENTIALS_UNUSABLE',
    () => ring.isBroken && `${path} is unusable; the previous keys stay in use`,
  )
  scope.run(async (signal) => {
    const hasChanged = createChangeDetector(path)
    while (!signal.aborted) {
      await pollUntil(() => hasChanged() || ring.isBroken, { clock, periodMs: POLL_MS, signal })
      await ring.refresh()
    }
  })
  return ring
}

/** Verifies that a daemon could start with this key file. @throws NavstarError `KEYRING_INVALID` */
export async function assertKeyFile(path: string | undefined): Promise<void> {
  if (path !== undefined) parseKeyFile((await readPrivateContent(path)).text, path)
}

async function readPrivateContent(path: string): Promise<KeyFileContent> {
  const content = await readContent(path)
  const { exposure: cause } = content
  if (cause === undefined) return content
  throw new NavstarError('KEYRING_INVALID', { attempt: `read key file ${path}`, cause })
}

/** Reads and parses the file with the cluster keys. @throws NavstarError `KEYRING_INVALID` */
async function readKeyFile(path: string): Promise<KeyRingSnapshot> {
  return parseKeyFile((await readContent(path)).text, path)
}

class FileKeyRing implements KeyRing {
  readonly #log: Log
  readonly #options: KeyFileOptions
  #keys: KeyRingSnapshot
  #text: string
  #exposure: string | undefined
  /** The current error message, stored so that each error is logged only once. */
  #lastError: string | undefined

  constructor(log: Log, options: KeyFileOptions, content: KeyFileContent) {
    this.#log = log
    this.#options = options
    this.#keys = parseKeyFile(content.text, options.path)
    this.#text = content.text
    options.onKeys?.(this.#keys)
  }

  get sending(): ClusterKey {
    return this.#keys.sending
  }

  /** True if the last attempt to read the file failed. */
  get isBroken(): boolean {
    return this.#lastError !== undefined
  }

  find(number: number): ClusterKey | undefined {
    return this.#keys.find(number)
  }

  async refresh(): Promise<void> {
    const { path, onKeys } = this.#options
    try {
      const content = await readContent(path)
      this.#warnIfExposed(content)
      if (content.text !== this.#text) {
        this.#keys = parseKeyFile(content.text, path)
        this.#text = content.text
        const { keys, sending } = this.#keys
        onKeys?.(this.#keys)
        this.#log.info('reloaded the key file', { use: sending.id, keys: keys.map(({ id }) => id) })
      }
      this.#lastError = undefined
    } catch (thrown) {
      const error = toNavstarError(thrown, `read key file ${path}`)
      if (error.message === this.#lastError) return
      this.#lastError = error.message
      this.#log.warn('the key file is invalid, keeping the previous keys', { error })
    }
  }

  /**
   * Logs a warning if other users can read the key file. The running daemon keeps using the keys,
   * so that it stays connected to the cluster. At its next start, however, it will reject the file.
   */
  #warnIfExposed({ exposure }: KeyFileContent): void {
    if (exposure !== undefined && exposure !== this.#exposure)
      this.#log.warn('the next start will refuse the key file', { cause: exposure })
    this.#exposure = exposure
  }
}

async function readContent(path: string): Promise<KeyFileContent> {
  try {
    await using file = await open(path, 'r')
    const { mode, size } = await file.stat()
    if (size > MAX_FILE_BYTES) throw new Error(`it has ${size} bytes`)
    return { text: await file.readFile('utf8'), exposure: checkFileMode(path, mode) }
  } catch (cause) {
    throw new NavstarError('KEYRING_INVALID', { attempt: `read key file ${path}`, cause })
  }
}

/** One step of a key rotation. Each step must reach every node before the next one starts. */
export type RotationStep =
  /** Adds a newly generated key, and creates the key file if it is missing. */
  | { readonly kind: 'add' }
  /** Selects the key with this id for encrypting outgoing packets. */
  | { readonly kind: 'use'; readonly id: string }
  | { readonly kind: 'remove'; readonly id: string }

/** The ids of the keys in a key file. */
export interface ClusterKeyIds {
  /** The id of the key that encrypts outgoing packets. */
  readonly used: string
  readonly all: readonly string[]
}

/** Reads the ids of the keys in a key file. @throws NavstarError `KEYRING_INVALID` */
export async function readKeyIds(path: string): Promise<ClusterKeyIds> {
  return toKeyIds(await readKeyFile(path))
}

/**
 * Applies a rotation step to the key file. A running daemon reloads the file within seconds.
 *
 * @throws NavstarError `KEYRING_INVALID`
 */
export async function rotateKeys(path: string, change: RotationStep): Promise<ClusterKeyIds> {
  if (change.kind === 'add') {
    const key = createClusterKey(randomBytes(KEY_BYTES))
    const first = createKeyRingSnapshot([key], key)
    if (await createFileIfAbsent(path, formatKeyFile(first))) return toKeyIds(first)
    const { keys, sending } = await readKeyFile(path)
    return write(path, createKeyRingSnapshot([...keys, key], sending))
  }
  const { keys, sending } = await readKeyFile(path)
  const key = keys.find(({ id }) => id === change.id)
  if (key === undefined) throw refused(path, `it has no key ${change.id}`)
  if (change.kind === 'use') return write(path, createKeyRingSnapshot(keys, key))
  if (key.id === sending.id) throw refused(path, `key ${key.id} is in use; use another first`)
  return write(path, createKeyRingSnapshot(without(keys, key), sending))
}

async function write(path: string, keys: KeyRingSnapshot): Promise<ClusterKeyIds> {
  await replaceFile(path, formatKeyFile(keys))
  return toKeyIds(keys)
}

function without(keys: readonly ClusterKey[], key: ClusterKey): ClusterKey[] {
  return keys.filter(({ id }) => id !== key.id)
}

function toKeyIds({ keys, sending }: KeyRingSnapshot): ClusterKeyIds {
  return { used: sending.id, all: keys.map(({ id }) => id) }
}

function refused(path: string, cause: string): NavstarError {
  const hint = '`navstar cluster keys list --file FILE` lists the keys.'
  return new NavstarError('KEYRING_INVALID', { attempt: `change ${path}`, cause, hint })
}

/**
 * The shared keys from the key file, kept up to date. Gossip encrypts with `ring`. Other components
 * derive their own keys from `secrets`. A node that is not in a cluster has neither.
 */
export interface ClusterKeys {
  readonly ring: KeyRing | undefined
  readonly secrets: Table<string, SubkeyDeriver>
}

/** Reads and watches the key file, if one is set. @throws NavstarError `KEYRING_INVALID` */
export async function loadClusterKeys(
  ctx: KeyFileContext,
  path: string | undefined,
): Promise<ClusterKeys> {
  const secrets = new Table<string, SubkeyDeriver>()
  if (path === undefined) {
    secrets.replace(new Map())
    return { ring: undefined, secrets }
  }
  const onKeys = (keys: KeyRingSnapshot) => secrets.replace(createDerivers(keys))
  return { ring: await watchKeyFile(ctx, { path, onKeys }), secrets }
}

/**
 * Returns one HKDF function per cluster key, so that other components can derive secrets without
 * access to the key itself.
 */
export function createDerivers({ keys, sending }: KeyRingSnapshot): Map<string, SubkeyDeriver> {
  const secrets = keys.map((key): [string, SubkeyDeriver] => [
    key.id,
    {
      id: key.id,
      isUsed: key.id === sending.id,
      // The HKDF info starts with `navstar secret`, so a derived key can never equal a gossip
      // session key, whose info starts with `navstar gossip`.
      derive: ({ purpose, salt, lengthBytes }) =>
        new Uint8Array(
          hkdfSync('sha256', key.secret, salt, `navstar secret ${purpose}`, lengthBytes),
        ),
    },
  ])
  return new Map(secrets)
}
