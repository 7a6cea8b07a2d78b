/**
 * Join tokens, with which a new host obtains the cluster's keys and settings from a member (ADR 31).
 * A token is valid only at the node that issued it. That node keeps one file per token in its state
 * directory and reads it for each request, so the CLI can issue and revoke tokens without the daemon.
 * A token is bound to the cluster key, so a rotation revokes the tokens of all nodes.
 */
import { hash, randomBytes } from 'node:crypto'
import { mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { readJsonFile, replaceFile } from '../../base/files.ts'
import { formatHostPort, type HostPort, parseHostPort } from '../../model/endpoint.ts'
import type { Port } from '../../model/port.ts'
import { GOSSIP_PORT } from '../config.ts'

/** A token as an operator passes it to `navstar join`. */
export interface JoinToken {
  readonly clusterId: string
  /** The addresses or DNS names of the issuing node. */
  readonly seeds: readonly HostPort[]
  /** Eight hex digits, which are not secret. */
  readonly id: string
  /** A 128-bit pre-shared key in hex. It is random, and reveals nothing about the cluster's keys. */
  readonly secret: string
}

/** A token as its issuer stores it. The times are Unix times in milliseconds on the issuer's clock. */
export interface IssuedToken extends v.InferOutput<typeof issuedTokenSchema> {
  readonly id: string
}

const issuedTokenSchema = v.looseObject({
  clusterId: v.string(),
  /** Absent once the token has been revoked. */
  secret: v.optional(v.string()),
  expiresMs: v.number(),
  /** The cluster key that was in use when the token was issued. */
  keyId: v.optional(v.string()),
})

export const TOKEN_ID_PATTERN = /^[\da-f]{8}$/
const TOKEN_PATTERN = /^nvs1\/([\w.:-]{1,128})\/([^/\s]+)\/([\da-f]{8})\.([\da-f]{32})$/
const DIRECTORY = 'join-tokens'
/** An expired token is kept this long, so that its user learns why it is refused. */
const RETENTION_MS = 30 * 86_400_000

/** Formats a token as `nvs1/CLUSTER/SEED,…/ID.SECRET`. The secret is last, so a cut token is invalid. */
export function formatJoinToken({ clusterId, seeds, id, secret }: JoinToken): string {
  return `nvs1/${clusterId}/${seeds.map(formatSeed).join()}/${id}.${secret}`
}

/** Formats a seed, without its port if that is the default. */
export function formatSeed(seed: HostPort): string {
  return seed.port === GOSSIP_PORT ? seed.host : formatHostPort(seed)
}

/** Parses `HOST[:PORT]`. Returns undefined if the text is invalid. */
export function parseSeed(text: string): HostPort | undefined {
  return parseHostPort(text, GOSSIP_PORT as Port)
}

/** @throws NavstarError `JOIN_TOKEN_INVALID`, which does not quote the text */
export function parseJoinToken(text: string): JoinToken {
  const [, clusterId, list = '', id, secret] = TOKEN_PATTERN.exec(text.trim()) ?? []
  const seeds = list.split(',').map(parseSeed)
  if (clusterId && id && secret && seeds.every((seed) => seed !== undefined))
    return { clusterId, seeds, id, secret }
  const cause = 'expected nvs1/CLUSTER/SEED/ID.SECRET; it may have been cut off'
  throw new NavstarError('JOIN_TOKEN_INVALID', { attempt: 'read the token', cause })
}

/** The id shows a member under which of its keys a token was issued, without asking the issuer. */
export function deriveTokenId(keyId: string, secret: string): string {
  return hash('sha256', `navstar token ${keyId} ${secret}`).slice(0, 8)
}

/** @param keyId the id of the current cluster key */
export function stateOfToken(
  token: IssuedToken,
  nowMs: number,
  keyId: string | undefined,
): 'valid' | 'expired' | 'revoked' {
  if (token.secret === undefined || token.keyId !== keyId) return 'revoked'
  return nowMs < token.expiresMs ? 'valid' : 'expired'
}

/** The tokens that this node has issued. All methods throw the errors of the file system. */
export class JoinTokenStore {
  readonly #directory: string

  constructor(stateDirectory: string) {
    this.#directory = join(stateDirectory, DIRECTORY)
  }

  /** Creates a token, and deletes the records of tokens that expired long ago. */
  async issue(
    { clusterId, seeds }: Pick<JoinToken, 'clusterId' | 'seeds'>,
    { nowMs, expiresMs, keyId }: { nowMs: number; expiresMs: number; keyId: string },
  ): Promise<JoinToken> {
    await mkdir(this.#directory, { recursive: true, mode: 0o700 })
    for (const old of await this.list())
      if (old.expiresMs + RETENTION_MS < nowMs) await rm(this.#pathOf(old.id), { force: true })
    const secret = randomBytes(16).toString('hex')
    const id = deriveTokenId(keyId, secret)
    await replaceFile(this.#pathOf(id), JSON.stringify({ clusterId, secret, expiresMs, keyId }))
    return { clusterId, seeds, id, secret }
  }

  /** Returns undefined if the id is malformed or unknown, or if its file is damaged. */
  async find(id: string): Promise<IssuedToken | undefined> {
    if (!TOKEN_ID_PATTERN.test(id)) return undefined
    const file = await readJsonFile(this.#pathOf(id), issuedTokenSchema)
    return file && { ...file, id }
  }

  /** Lists the tokens, the one that expires first at the front. */
  async list(): Promise<readonly IssuedToken[]> {
    const names = await readdir(this.#directory).catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOENT') return []
      throw error
    })
    const found = await Promise.all(names.map((name) => this.find(name.replace(/\.json$/, ''))))
    return found.flatMap((each) => each ?? []).sort((a, b) => a.expiresMs - b.expiresMs)
  }

  /** Erases a token's secret. Returns false if this node did not issue the token. */
  async revoke(id: string): Promise<boolean> {
    const token = await this.find(id)
    if (token === undefined) return false
    const { clusterId, expiresMs } = token
    await replaceFile(this.#pathOf(id), JSON.stringify({ clusterId, expiresMs }))
    return true
  }

  #pathOf(id: string): string {
    return join(this.#directory, `${id}.json`)
  }
}
