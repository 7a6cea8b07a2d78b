/**
 * Request and response calls between two members, sent as deflated JSON over the encrypted gossip
 * streams. The calls bypass the gossip engine and are never retransmitted: a lost request or
 * response ends in a timeout. A response body is `{ value }` or `{ error: { code, message } }`.
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import type { Clock } from '../base/clock.ts'
import { isErrorCode } from '../base/error-codes.ts'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import type { Table } from '../base/table.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId } from '../model/node.ts'
import type { Recipient } from './engine/effects.ts'
import { MAX_RPC_BODY_BYTES } from './wire/codec.ts'
import type { Message, RpcMessage } from './wire/messages.ts'

/** The maximum size of a body after inflation, which guards against decompression bombs. */
const MAX_JSON_BYTES = 16 * 2 ** 20
/** The maximum number of requests handled concurrently. Further requests get an error. */
const MAX_IN_FLIGHT = 64

type Send = (to: Recipient, message: Message) => void

/** The sender of a request. Any holder of the cluster key can put another node's id in a packet. */
export interface RpcSender {
  readonly node: NodeId
  /** The source address of the packet. */
  readonly address: Ip | undefined
}

type KindHandler = (request: Readonly<Record<string, unknown>>, sender: RpcSender) => unknown

/** The RPC client and server of one node. */
export class RpcEndpoint {
  readonly #members: Table<NodeId, Member>
  readonly #clock: Clock
  readonly #send: Send
  /** The callbacks of the requests that await a response, keyed by node id and sequence number. */
  readonly #pending = new Map<string, (body: Uint8Array) => void>()
  readonly #handlersByKind = new Map<unknown, KindHandler>()
  #handler: ((request: unknown) => unknown) | undefined
  #sequence: number
  #inFlight = 0

  constructor(members: Table<NodeId, Member>, clock: Clock, send: Send) {
    this.#members = members
    this.#clock = clock
    this.#send = send
    // Seed sequence numbers from the clock, so that a late response from before a restart matches
    // no new request.
    this.#sequence = clock.wallMs() >>> 0
  }

  /** Sets the request handler. An error that it throws is rethrown on the calling node. */
  handle(handler: (request: unknown) => unknown): void {
    this.#handler = handler
  }

  /** Sets the handler for requests with the given `kind` field, which then bypass {@link handle}. */
  handleKind(kind: string, handler: KindHandler): void {
    this.#handlersByKind.set(kind, handler)
  }

  /**
   * Sends a request to a member and returns its response.
   *
   * @throws NavstarError `NODE_TIMEOUT` on a timeout or for an unknown node, or the remote error
   */
  async call(node: NodeId, request: unknown, timeoutMs: number): Promise<unknown> {
    const endpoint = this.#members.snapshot.rows.get(node)?.endpoint
    const attempt = `ask ${endpoint?.address ?? node}`
    if (endpoint === undefined) throw new NavstarError('NODE_TIMEOUT', { attempt })
    this.#sequence = (this.#sequence + 1) >>> 0
    const message = { kind: 'request', sequence: this.#sequence, body: encode(request) } as const
    const key = `${node} ${message.sequence}`
    const { promise, resolve } = Promise.withResolvers<Uint8Array | undefined>()
    const cancel = this.#clock.after(timeoutMs, () => resolve(undefined))
    this.#pending.set(key, resolve)
    this.#send({ node, endpoint }, message)
    const body = await promise
    cancel()
    this.#pending.delete(key)
    if (body === undefined) throw new NavstarError('NODE_TIMEOUT', { attempt })
    const { value, error } = decode(body)
    if (error === undefined) return value
    const code = String(error.code)
    throw new NavstarError(isErrorCode(code) ? code : 'UNEXPECTED', {
      attempt,
      message: String(error.message),
    })
  }

  /** Handles the RPC messages of a packet. Requests from non-members are ignored. */
  receive(from: NodeId, messages: readonly Message[], address?: Ip): void {
    for (const message of messages) {
      if (message.kind === 'response')
        this.#pending.get(`${from} ${message.sequence}`)?.(message.body)
      if (message.kind === 'request') void this.#handleRequest({ node: from, address }, message)
    }
  }

  async #handleRequest(
    sender: RpcSender,
    { sequence, body }: RpcMessage<'request'>,
  ): Promise<void> {
    const { node } = sender
    const endpoint = this.#members.snapshot.rows.get(node)?.endpoint
    if (endpoint === undefined) return
    this.#send(
      { node, endpoint },
      { kind: 'response', sequence, body: await this.#buildResponse(body, sender) },
    )
  }

  async #buildResponse(body: Uint8Array, sender: RpcSender): Promise<Uint8Array> {
    const attempt = 'answer another node'
    this.#inFlight++
    try {
      const request = this.#inFlight > MAX_IN_FLIGHT ? undefined : decode(body)
      const handler = this.#handlersByKind.get(request?.kind) ?? this.#handler
      if (handler === undefined || request === undefined)
        throw new NavstarError('NODE_TIMEOUT', {
          attempt,
          cause: 'the node is starting or busy',
        })
      return encode({ value: await handler(request, sender) })
    } catch (error) {
      const { code, message } = toNavstarError(error, attempt)
      return encode({ error: { code, message: message.slice(0, 1000) } })
    } finally {
      this.#inFlight--
    }
  }
}

function encode(value: unknown): Uint8Array {
  const body = deflateRawSync(JSON.stringify(value), { level: 1 })
  if (body.length <= MAX_RPC_BODY_BYTES) return body
  const cause = 'the response is too large to send: run the command on that node'
  throw new NavstarError('NODE_TIMEOUT', { attempt: 'send an answer', cause })
}

function decode(body: Uint8Array): ReturnType<typeof JSON.parse> {
  return JSON.parse(inflateRawSync(body, { maxOutputLength: MAX_JSON_BYTES }).toString())
}
