/**
 * Request and response calls between two members, sent as deflated JSON over the TLS streams, which
 * authenticate both. The calls bypass the gossip engine and are never retransmitted: a lost request or
 * response ends in a timeout. A response body is `{ value }` or `{ error: { code, message } }`.
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { isErrorCode } from '../base/error-codes.ts'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import type { Table } from '../base/table.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, Rpc, RpcRequest, RpcSender } from '../model/node.ts'
import type { Recipient } from './engine/effects.ts'
import { MAX_RPC_BODY_BYTES } from './wire/codec.ts'
import type { Message, RpcMessage } from './wire/messages.ts'

/** The maximum size of a body after inflation, which guards against decompression bombs. */
const MAX_JSON_BYTES = 16 * 2 ** 20
/** The maximum number of requests handled concurrently. Further requests get an error. */
const MAX_IN_FLIGHT = 64

interface RpcDependencies {
  readonly self: NodeId
  readonly members: Table<NodeId, Member>
  /** Sends a message on a stream. */
  readonly send: (to: Recipient, message: Message) => void
}

/** The RPC client and server of one node. */
export class RpcEndpoint implements Rpc {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #deps: RpcDependencies
  /** The callbacks of the requests that await a response, keyed by node id and sequence number. */
  readonly #pending = new Map<string, (body: Uint8Array) => void>()
  readonly #handlers = new Map<unknown, (request: RpcRequest, sender: RpcSender) => unknown>()
  #sequence: number
  #inFlight = 0

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log'>, deps: RpcDependencies) {
    this.#ctx = ctx
    this.#deps = deps
    // Seed sequence numbers from the clock, so that a late response from before a restart matches
    // no new request.
    this.#sequence = ctx.clock.wallMs() >>> 0
  }

  readonly define: Rpc['define'] = (kind, schema, handler, audit) => {
    this.#handlers.set(kind, (request, sender) => {
      const parsed = v.safeParse(schema, request, { abortEarly: true })
      if (!parsed.success) {
        const cause = `${v.getDotPath(parsed.issues[0]) ?? 'the request'} is invalid`
        throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: `handle ${kind}`, cause })
      }
      if (audit) this.#ctx.log.info('accepted an order', { ...describeOrder(request), ...sender })
      return handler(parsed.output, sender)
    })
  }

  async call(node: NodeId, request: RpcRequest, timeoutMs: number): Promise<unknown> {
    const endpoint = this.#deps.members.snapshot.rows.get(node)?.endpoint
    if (node === this.#deps.self)
      return this.#dispatch(request, { node, address: endpoint?.address })
    const attempt = `ask ${endpoint?.address ?? node}`
    if (endpoint === undefined) throw new NavstarError('NODE_TIMEOUT', { attempt })
    this.#sequence = (this.#sequence + 1) >>> 0
    const message = { kind: 'request', sequence: this.#sequence, body: encode(request) } as const
    const key = `${node} ${message.sequence}`
    const { promise, resolve } = Promise.withResolvers<Uint8Array | undefined>()
    const cancel = this.#ctx.clock.after(timeoutMs, () => resolve(undefined))
    this.#pending.set(key, resolve)
    this.#deps.send({ node, endpoint }, message)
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

  /** Handles the RPC messages of a stream's frame. Requests from non-members are ignored. */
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
    const endpoint = this.#deps.members.snapshot.rows.get(node)?.endpoint
    if (endpoint === undefined) return
    this.#deps.send(
      { node, endpoint },
      { kind: 'response', sequence, body: await this.#buildResponse(body, sender) },
    )
  }

  async #buildResponse(body: Uint8Array, sender: RpcSender): Promise<Uint8Array> {
    const attempt = 'answer another node'
    this.#inFlight++
    try {
      // A member that floods this node with slow requests must not be able to prevent its own removal.
      const request = decode(body)
      if (this.#inFlight > MAX_IN_FLIGHT && !/^(offer|confirm)-key$/.test(request?.kind))
        throw new NavstarError('NODE_TIMEOUT', { attempt, cause: 'the node is busy' })
      return encode({ value: await this.#dispatch(request, sender) })
    } catch (error) {
      const { code, message } = toNavstarError(error, attempt)
      return encode({ error: { code, message: message.slice(0, 1000) } })
    } finally {
      this.#inFlight--
    }
  }

  #dispatch(request: RpcRequest, sender: RpcSender): unknown {
    const handler = this.#handlers.get(request.kind)
    if (handler !== undefined) return handler(request, sender)
    const cause = 'the node is starting, or runs an older navstar'
    throw new NavstarError('NOT_READY', { attempt: 'answer another node', cause })
  }
}

/** Returns the log fields that name an order's action and its target. */
function describeOrder({ kind, target, agent, isDrained }: RpcRequest) {
  const subject = target ?? agent
  const order = kind === 'drain' && isDrained === false ? 'undrain' : kind
  return { order, ...(typeof subject === 'string' && { target: subject.slice(0, 300) }) }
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
