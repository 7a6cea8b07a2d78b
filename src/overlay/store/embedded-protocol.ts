/**
 * The protocol between the node that holds the embedded store and its peers. Plain RPC does not
 * authenticate its sender, so the two sides first agree on a session key by X25519. The holder's
 * public key is in its signed gossip record, and the client sends a new one in a signed order.
 *
 * Each request and response then carries an HMAC-SHA-256 over its direction, sequence number and
 * body. The holder accepts only rising sequence numbers. That prevents replays, and it voids a
 * delayed write once the client has sent a later request.
 *
 * **Source:** `docs/design/gossip.md`, The embedded store
 */
import {
  createHmac,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  timingSafeEqual,
} from 'node:crypto'
import * as v from 'valibot'
import { countSchema } from '../../base/schema.ts'
import type { StoreRequest } from '../subnets/schema.ts'

export const SESSION_ORDER = 'store-session'
export const STORE_RPC = 'store'

/** A request to the embedded store. `list` returns the children whose names sort after `after`. */
export type EmbeddedRequest =
  | StoreRequest
  | { readonly kind: 'list'; readonly path: string; readonly after: string }
  | { readonly kind: 'watch'; readonly path: string }

const path = v.pipe(v.string(), v.maxLength(200), v.regex(/^([\w.-]+(\/[\w.-]+){0,7})?$/))
const childPath = v.pipe(path, v.nonEmpty())
const value = v.pipe(v.string(), v.maxLength(900_000))
const version = countSchema

export const requestSchema: v.GenericSchema<unknown, EmbeddedRequest> = v.variant('kind', [
  v.object({ kind: v.literal('read'), path }),
  v.object({ kind: v.literal('list'), path, after: v.string() }),
  v.object({ kind: v.literal('watch'), path }),
  v.object({ kind: v.literal('create'), path: childPath, value }),
  v.object({ kind: v.literal('replace'), path: childPath, value, version }),
  v.object({ kind: v.literal('remove'), path: childPath, version }),
])

/** The response to any request. Each kind of request sets only the fields that apply to it. */
export interface EmbeddedResponse {
  /** The result of `read`. */
  readonly stored?: { readonly value: string; readonly version: number } | undefined
  /** The new version after `create` or `replace`, or the last one after `remove`. Absent on a conflict. */
  readonly version?: number | undefined
  /** One page of the result of `list`, as name, value and version. */
  readonly children?: readonly (readonly [string, string, number])[] | undefined
  readonly hasMore?: boolean | undefined
  /** The reason why the holder could not execute the request. */
  readonly failure?: string | undefined
}

export const responseSchema: v.GenericSchema<unknown, EmbeddedResponse> = v.object({
  stored: v.optional(v.object({ value, version })),
  version: v.optional(version),
  children: v.optional(v.array(v.tuple([v.string(), value, version]))),
  hasMore: v.optional(v.boolean()),
  failure: v.optional(v.pipe(v.string(), v.maxLength(1000))),
})

/** A request or response as it travels by RPC. `body` is JSON, and `tag` is the HMAC in hex. */
export interface TaggedMessage {
  readonly sequence: number
  readonly body: string
  readonly tag: string
}

const taggedSchema = v.object({
  sequence: countSchema,
  body: v.string(),
  tag: v.pipe(v.string(), v.regex(/^[0-9a-f]{64}$/)),
})

type Direction = 'request' | 'response'

/** One side's X25519 key pair. */
export class SessionKeyExchange {
  readonly #pair = generateKeyPairSync('x25519')
  /** The public key in base64url. */
  readonly publicKey: string = String(this.#pair.publicKey.export({ format: 'jwk' }).x)

  /** Derives the session key. @throws Error if the peer's public key is invalid */
  agree(peerKey: string): SessionKey {
    const jwk = { kty: 'OKP', crv: 'X25519', x: peerKey }
    const publicKey = createPublicKey({ key: jwk, format: 'jwk' })
    const secret = diffieHellman({ privateKey: this.#pair.privateKey, publicKey })
    const context = `navstar store session 1 ${[this.publicKey, peerKey].sort().join(' ')}`
    return new SessionKey(createHmac('sha256', secret).update(context).digest('base64'))
  }
}

/** Tags and verifies the messages of one session. */
export class SessionKey {
  readonly #secret: string

  constructor(secret: string) {
    this.#secret = secret
  }

  tag(direction: Direction, sequence: number, content: object): TaggedMessage {
    const body = JSON.stringify(content)
    return { sequence, body, tag: this.#computeTag(direction, sequence, body).toString('hex') }
  }

  /** Returns the message if it is well-formed and its tag is valid. */
  verify(direction: Direction, message: unknown): TaggedMessage | undefined {
    if (!v.is(taggedSchema, message)) return undefined
    const expected = this.#computeTag(direction, message.sequence, message.body)
    return timingSafeEqual(Buffer.from(message.tag, 'hex'), expected) ? message : undefined
  }

  #computeTag(direction: Direction, sequence: number, body: string): Buffer {
    return createHmac('sha256', this.#secret).update(`${direction} ${sequence} ${body}`).digest()
  }
}
