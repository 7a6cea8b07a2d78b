/**
 * Orders are the requests with which one node changes the state of another, such as a drain. The
 * cluster key does not authenticate a packet's sender id, so an order carries a signature.
 *
 * The sender first fetches a nonce from the receiver, and then signs the nonce, both node ids and
 * the request. The receiver accepts a nonce only for a short time, and only if it is newer than the
 * last one that the same sender used. A recorded order is therefore invalid at any node and after
 * any restart, and the nodes' clocks need not agree.
 *
 * **Source:** `docs/design/gossip.md`, Orders
 */
import { createHmac, randomBytes } from 'node:crypto'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { parseJson } from '../base/schema.ts'
import type { Table } from '../base/table.ts'
import type { Member, NodeId, Order, OrderHandler, OrderOrigin } from '../model/node.ts'
import type { RpcEndpoint, RpcSender } from './rpc.ts'
import type { MessageSigner, SignedOrder } from './wire/messages.ts'

const NONCE_LIFETIME_MS = 10_000
/** Refusals are logged at most once per this interval, so that a sender cannot flood the log. */
const REFUSAL_LOG_INTERVAL_MS = 1000

/** A nonce is `<serial number>.<monotonic time of issue in ms>.<HMAC of both>`. */
const nonceSchema = v.pipe(v.string(), v.maxLength(128))
const envelopeSchema = v.object({
  nonce: nonceSchema,
  body: v.pipe(v.string(), v.maxLength(4096)),
  signature: v.pipe(v.string(), v.maxLength(88)),
})
const orderSchema = v.looseObject({ kind: v.string() })

interface OrderEndpointDependencies {
  readonly rpc: Pick<RpcEndpoint, 'call' | 'handleKind'>
  readonly signer: MessageSigner
  readonly members: Table<NodeId, Member>
  readonly publicKeyOf: (node: NodeId) => Uint8Array | undefined
}

/** Signs the orders of this node, and verifies, logs and dispatches those of its peers. */
export class OrderEndpoint {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #deps: OrderEndpointDependencies
  readonly #handlers = new Map<string, OrderHandler>()
  /** Authenticates the nonces of this process, so that unused nonces need no memory. */
  readonly #nonceKey = randomBytes(32)
  /** The serial number of the last nonce that each member has used. */
  readonly #usedSerials = new Map<NodeId, number>()
  #serial = 0
  #refusalLoggedMs = Number.NEGATIVE_INFINITY

  constructor(ctx: Pick<DaemonContext, 'clock' | 'log'>, deps: OrderEndpointDependencies) {
    this.#ctx = ctx
    this.#deps = deps
    deps.rpc.handleKind('order-nonce', () => this.#issueNonce())
    deps.rpc.handleKind('order', (envelope, sender) => this.#onSigned(envelope, sender))
  }

  /** Registers the handler of one kind of order. An error that it throws reaches the sender. */
  handle(kind: string, handler: OrderHandler): void {
    this.#handlers.set(kind, handler)
  }

  /**
   * Sends an order to a member, which may be this node, and returns the handler's result.
   *
   * @throws NavstarError `ORDER_REFUSED`, `NODE_TIMEOUT`, or the error of the handler
   */
  async send(receiver: NodeId, order: Order, timeoutMs: number): Promise<unknown> {
    const { rpc, signer, members } = this.#deps
    const issuer = signer.node
    if (receiver === issuer) {
      const address = members.snapshot.rows.get(issuer)?.endpoint.address
      return this.#execute(order, { node: issuer, address })
    }
    const nonce = v.parse(nonceSchema, await rpc.call(receiver, { kind: 'order-nonce' }, timeoutMs))
    const body = JSON.stringify(order)
    const signed = signer.sign<SignedOrder>({ kind: 'order', issuer, receiver, nonce, body })
    const signature = Buffer.from(signed.signature).toString('base64')
    return rpc.call(receiver, { kind: 'order', nonce, body, signature }, timeoutMs)
  }

  /** Logs an order whose origin has been checked, and runs its handler. */
  #execute(order: Order, origin: OrderOrigin): unknown {
    const handler = this.#handlers.get(order.kind)
    if (handler === undefined)
      throw new NavstarError('NOT_READY', { attempt: 'carry out an order of this kind' })
    this.#ctx.log.info('accepted an order', { ...describeOrder(order), ...origin })
    return handler(order, origin)
  }

  #onSigned(envelope: unknown, sender: RpcSender): unknown {
    const { signer, publicKeyOf } = this.#deps
    const parsed = v.safeParse(envelopeSchema, envelope)
    const order = parsed.success ? parseJson(orderSchema, parsed.output.body) : undefined
    if (!parsed.success || order === undefined) throw this.#refuse(sender, 'it is malformed')
    const { node } = sender
    const { nonce, body } = parsed.output
    const signature = Buffer.from(parsed.output.signature, 'base64')
    const signed = { kind: 'order', issuer: node, receiver: signer.node, nonce, body } as const
    const publicKey = publicKeyOf(node)
    if (publicKey === undefined || !signer.isValid({ ...signed, signature }, publicKey))
      throw this.#refuse(sender, 'its signature is invalid')
    if (!this.#useNonce(node, nonce)) throw this.#refuse(sender, 'it was replayed or has expired')
    // A member can announce any address, so the origin shows the source address of the request.
    return this.#execute(order, sender)
  }

  #issueNonce(): string {
    this.#serial += 1
    return this.#buildNonce(this.#serial, Math.floor(this.#ctx.clock.nowMs()))
  }

  #buildNonce(serial: number, issuedMs: number): string {
    const content = `${serial}.${issuedMs}`
    return `${content}.${createHmac('sha256', this.#nonceKey).update(content).digest('base64url')}`
  }

  /** Marks a nonce as used by a member. Returns false if the nonce is not valid for that member. */
  #useNonce(node: NodeId, nonce: string): boolean {
    const [serial = 0, issuedMs = 0] = nonce.split('.').map(Number)
    const isFresh =
      nonce === this.#buildNonce(serial, issuedMs) &&
      this.#ctx.clock.nowMs() - issuedMs < NONCE_LIFETIME_MS &&
      serial > (this.#usedSerials.get(node) ?? 0)
    if (!isFresh) return false
    this.#usedSerials.set(node, serial)
    this.#ctx.clock.after(NONCE_LIFETIME_MS, () => {
      if (this.#usedSerials.get(node) === serial) this.#usedSerials.delete(node)
    })
    return true
  }

  #refuse({ node, address }: RpcSender, cause: string): NavstarError {
    const { clock, log } = this.#ctx
    if (clock.nowMs() - this.#refusalLoggedMs >= REFUSAL_LOG_INTERVAL_MS) {
      this.#refusalLoggedMs = clock.nowMs()
      log.warn('refused an order', { claimedNode: node, sourceAddress: address, cause })
    }
    return new NavstarError('ORDER_REFUSED', { attempt: 'carry out an order', cause })
  }
}

/** Returns the log fields that name an order's action and its target. */
function describeOrder({ kind, target, agent, isDrained }: Order): {
  order: string
  target?: string
} {
  const subject = target ?? agent
  const order = kind === 'drain' && isDrained === false ? 'undrain' : kind
  return { order, ...(typeof subject === 'string' && { target: subject }) }
}
