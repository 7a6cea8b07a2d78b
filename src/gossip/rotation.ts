/**
 * Rotates the cluster key, and spreads the new one (ADR 50). One node generates the key and offers it to the
 * members, and switches once they have it. They follow with its first packet. A node that receives a packet under an unknown key asks the sender
 * for it, and announces it to some peers in turn. A rotation therefore completes without its initiator,
 * and a member that was offline catches up with its first packets.
 */
import * as v from 'valibot'
import { Wakeup, withDeadline } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { parsedString } from '../base/schema.ts'
import type { Table } from '../base/table.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, Rpc, RpcRequest, RpcSender } from '../model/node.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  descendsFrom,
  formatKeyFile,
  type KeyFile,
  type KeyRing,
  parseKeyFile,
  type Rotation,
} from './identity/keyring.ts'
import { type KeyAnswer, requestKeys } from './transport/key-transfer.ts'
import type { TlsIdentity } from './transport/tls.ts'
import type { AliveMessage } from './wire/messages.ts'

interface RotationDependencies {
  readonly keys: KeyRing
  readonly tls: TlsIdentity
  readonly rpc: Rpc
  readonly members: Table<NodeId, Member>
  /** Some members of the previous run. */
  readonly saved: readonly AliveMessage[]
  readonly announce: (to: Endpoint) => void
}

/** The number of peers to which a node announces a new key. */
const FANOUT = 16
const REQUEST_TIMEOUT_MS = 10_000
/** The least time between two requests to one member, or to any unknown endpoints. */
const RETRY_MS = 2000
/** A refusal is reported for this long. The peer's packets renew it. */
const REPORT_MS = 60_000
const STARTUP_PEERS = 8
const STARTUP_TIMEOUT_MS = 1000
/**
 * How long an offer is repeated. A removed host notices nothing before the first switch, and by then the
 * members have the offer and ignore any other.
 */
const OFFER_TIMEOUT_MS = 2000
/** A member switches to an offered key after this time even if the initiator has not. */
const SWITCH_DELAY_MS = 4000
/** The right to rotate lapses after this time, or with the key. */
const LOCK_MS = 5000
/** A node then rotates without the lock, so that a hostile member cannot prevent its removal. */
const LOCK_TIMEOUT_MS = 8000
const CONFIRMATION_TIMEOUT_MS = 6000
const REPEAT_MS = 250
/** In a larger cluster the other members fetch the key, and the failure detector reveals those that lack it. */
const MAX_OFFERS = 128

const offerSchema = v.object({ file: parsedString(parseKeyFile) })

/** The members that have not confirmed that they saved a new key. */
export interface Unconfirmed {
  /** Those whose host is down. They fetch the key when they return. */
  readonly offline: readonly NodeId[]
  readonly failed: readonly NodeId[]
}

/** A peer's answer, with its authenticated id. */
interface Reply extends RpcSender {
  readonly answer: KeyAnswer
}

export class KeyRotation {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>
  readonly #deps: RotationDependencies
  /** The endpoints that were asked recently. All unknown endpoints share the empty key. */
  readonly #asked = new Set<string>()
  #endpoints: { readonly all: ReadonlySet<string>; readonly untilMs: number } | undefined
  #refusal: { readonly message: string; readonly untilMs: number } | undefined
  #startup: { readonly isClear: boolean; readonly untilMs: number } | undefined
  #address: Ip | undefined
  /** The offer that this node has accepted. `done` resolves when it has switched to that key. */
  #offer: { readonly key: number; readonly done: Promise<void>; switchNow(): void } | undefined
  #lockedUntilMs = 0

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope' | 'health'>,
    deps: RotationDependencies,
  ) {
    this.#ctx = ctx
    this.#deps = deps
    ctx.health.watch('KEY_OUTDATED', () => this.problem)
    const { rpc, keys } = deps
    rpc.define('lock-key', v.unknown(), () => this.#grantLock())
    rpc.define('offer-key', offerSchema, ({ file }, from) => !!this.#onOffer(file, from), 'logged')
    rpc.define('confirm-key', v.unknown(), () => keys.isSaved)
  }

  /** Why this node cannot obtain the key that its peers use. */
  get problem(): string | undefined {
    const refusal = this.#refusal
    return refusal && this.#ctx.clock.nowMs() < refusal.untilMs ? refusal.message : undefined
  }

  /** Replaces the cluster key, which only `rotation.members` get. They must include this node. */
  async rotate(rotation: Rotation): Promise<Unconfirmed> {
    const { keys, members, tls } = this.#deps
    const isAlive = (node: NodeId) => members.snapshot.rows.get(node)?.state === 'alive'
    // The alive member with the lowest id has the lock, so that concurrent rotations form a sequence.
    const findCoordinator = () => rotation.members.filter(isAlive).sort()[0] ?? tls.node
    await this.#repeat(findCoordinator, { kind: 'lock-key' }, LOCK_TIMEOUT_MS)
    while (this.#offer !== undefined) await this.#offer.done
    // A concurrent rotation may have excluded some of the members meanwhile.
    const kept = rotation.members.filter(
      (id) => members.snapshot.rows.has(id) && !keys.isRevoked(id),
    )
    const file = keys.next({ ...rotation, members: kept })
    const own = this.#onOffer(file, { node: tls.node, address: this.#address })
    if (own === undefined) {
      const cause = 'this node is not among the members'
      throw new NavstarError('NOT_READY', { attempt: 'replace the cluster key', cause })
    }
    // A hostile member can make another look suspect, so the state only decides the order.
    const others = this.#sample(kept, kept.length).filter((node) => node !== tls.node)
    others.sort((a, b) => Number(isAlive(b)) - Number(isAlive(a)))
    const asked = others.slice(0, MAX_OFFERS)
    keys.stage(file)
    const offer = { kind: 'offer-key', file: formatKeyFile(file) }
    await Promise.all(asked.map((node) => this.#repeat(() => node, offer, OFFER_TIMEOUT_MS)))
    own.switchNow()
    // Only a host that answers no probe counts as offline, because an attacker can block or forge the rest.
    const isDead = (node: NodeId) => members.snapshot.rows.get(node)?.state === 'dead'
    const confirmed = new Set([
      ...others.slice(MAX_OFFERS).filter(isAlive),
      ...(keys.isSaved ? [tls.node] : []),
    ])
    const confirm = async (node: NodeId): Promise<void> => {
      if (await this.#repeat(() => node, { kind: 'confirm-key' }, CONFIRMATION_TIMEOUT_MS))
        confirmed.add(node)
    }
    await Promise.all(asked.filter((node) => !isDead(node)).map(confirm))
    const rest = rotation.members.filter((node) => !confirmed.has(node))
    return { offline: rest.filter(isDead), failed: rest.filter((node) => !isDead(node)) }
  }

  /** Handles a packet under an unknown key: switches to it if it was offered, or else asks the source for it. */
  onUnknownKey(source: Endpoint, key: number): void {
    const { clock, scope } = this.#ctx
    if (this.#offer?.key === key) {
      this.#offer.switchNow()
      return
    }
    const name = this.#listEndpoints().has(formatEndpoint(source)) ? formatEndpoint(source) : ''
    if (this.#asked.has(name) || scope.signal.aborted) return
    this.#asked.add(name)
    scope.run(async (signal) => {
      // The source is not authenticated yet, so no failure of it is a problem of this node.
      const reply = await withDeadline({ clock, timeoutMs: REQUEST_TIMEOUT_MS, signal }, (limit) =>
        this.#ask(source, limit),
      ).catch(() => undefined)
      if (reply !== undefined && this.#accept(reply)) this.#asked.delete(name)
      else clock.after(RETRY_MS, () => this.#asked.delete(name))
    })
  }

  /**
   * Asks some former peers for a newer key before gossip starts. A host that was removed meanwhile still
   * has this node's key, and would otherwise be trusted until another member is heard.
   *
   * @param address the local address of gossip, which behind a NAT is not the node's address
   * @returns false if gossip must not start, because the answers contradict each other
   */
  async catchUp(address: Ip): Promise<boolean> {
    const { clock, scope } = this.#ctx
    this.#address = address
    if (this.#startup && clock.nowMs() < this.#startup.untilMs) return this.#startup.isClear
    const peers = this.#sample(
      this.#deps.saved.filter(({ node }) => this.#isKnown(node)),
      STARTUP_PEERS,
    )
    const limit = { clock, timeoutMs: STARTUP_TIMEOUT_MS, signal: scope.signal }
    const all = await withDeadline(limit, (signal) =>
      Promise.all(peers.map(({ endpoint }) => this.#ask(endpoint, signal))),
    )
    const replies = all.flatMap((reply) => (reply && reply.answer !== 'unrelated' ? [reply] : []))
    const offers = replies.flatMap(({ answer, address }) =>
      typeof answer === 'string' ? [] : [{ file: answer, address }],
    )
    const isClear = offers.every(({ file: one }) =>
      offers.every(({ file: other }) => descendsFrom(one, other) || descendsFrom(other, one)),
    )
    const hosts = offers.map(({ address }) => address).join(', ')
    if (isClear) for (const reply of replies) this.#accept(reply)
    else this.#report(`${hosts} offer different cluster keys, so one of them may have been removed`)
    this.#startup = { isClear, untilMs: clock.nowMs() + RETRY_MS }
    return isClear
  }

  /** Repeats a request until its result is true, and returns false if it is not in time. */
  async #repeat(to: () => NodeId, request: RpcRequest, timeoutMs: number): Promise<boolean> {
    const { clock, scope } = this.#ctx
    const deadlineMs = clock.nowMs() + timeoutMs
    const granted = new Wakeup()
    let isGranted = false
    while (!isGranted && clock.nowMs() < deadlineMs) {
      // A request on a broken connection is lost, so the next one does not wait for its timeout.
      this.#deps.rpc.call(to(), request, timeoutMs).then(
        (result) => {
          isGranted ||= result === true
          if (isGranted) granted.wake()
        },
        () => undefined,
      )
      await granted.wait({ signal: scope.signal, limit: { clock, timeoutMs: REPEAT_MS } })
    }
    return isGranted
  }

  #grantLock(): boolean {
    const nowMs = this.#ctx.clock.nowMs()
    if (nowMs < this.#lockedUntilMs) return false
    this.#lockedUntilMs = nowMs + LOCK_MS
    return true
  }

  /** Returns the offer, unless it is refused. */
  #onOffer(file: KeyFile, from: RpcSender) {
    const { clock, scope } = this.#ctx
    const key = file.keys[0].number
    if (!this.#isAcceptable(file)) return this.#offer?.key === key ? this.#offer : undefined
    const { promise: done, resolve } = Promise.withResolvers<void>()
    const switchNow = (): void => {
      if (this.#offer?.done !== done) return
      this.#offer = undefined
      if (!scope.signal.aborted) this.#adopt(file, from)
      resolve()
    }
    clock.after(SWITCH_DELAY_MS, switchNow)
    this.#offer = { key, done, switchNow }
    return this.#offer
  }

  /** Returns undefined unless the answer is from a peer that may give it, and concerns the current key. */
  async #ask(to: Endpoint, signal: AbortSignal): Promise<Reply | undefined> {
    const { keys, tls: identity, members } = this.#deps
    const key = keys.current
    const reply = await requestKeys(to, { identity, key, from: this.#address }, signal)
    if (reply === undefined || key !== keys.current) return undefined
    const known = { ...reply, address: to.address }
    if (this.#isKnown(reply.node)) return known
    // A stranger may be a member that joined while this node was away.
    if (typeof reply.answer !== 'string') return known
    return reply.answer === 'refused' && members.snapshot.rows.size <= 1 ? known : undefined
  }

  /** Adopts a newer key, or reports a refusal. Returns true if the key has changed. */
  #accept({ answer, ...from }: Reply): boolean {
    if (answer === 'refused')
      this.#report(
        `${from.address} has a newer cluster key, which this node cannot obtain: it was removed, was not a member at the time, or knows no current member`,
      )
    if (answer === 'unrelated')
      this.#report(
        `${from.address} and this node have different cluster keys, and neither can catch up`,
      )
    if (typeof answer === 'string' || !this.#isAcceptable(answer)) return false
    this.#adopt(answer, from)
    return true
  }

  #report(message: string): void {
    this.#refusal = { message, untilMs: this.#ctx.clock.nowMs() + REPORT_MS }
  }

  /** True if the file follows from the current key and keeps this node, and no other offer came first. */
  #isAcceptable(file: KeyFile): boolean {
    const { keys, tls } = this.#deps
    if (this.#offer !== undefined || keys.find(file.keys[0].number)) return false
    if (!file.members?.includes(tls.node)) return false
    return !file.removed?.some(({ id }) => id === tls.node) && descendsFrom(file, keys.file)
  }

  #adopt(file: KeyFile, from: RpcSender): void {
    const { keys, members, announce } = this.#deps
    keys.adopt(file)
    this.#refusal = undefined
    this.#lockedUntilMs = 0
    this.#ctx.log.warn('the cluster key was replaced', { key: keys.current.id, ...from })
    const peers = [...members.snapshot.rows.values()].filter(
      ({ id, isSelf, state }) => !isSelf && state === 'alive' && keys.isListed(id),
    )
    for (const { endpoint } of this.#sample(peers, FANOUT)) announce(endpoint)
  }

  #isKnown(node: NodeId): boolean {
    const { keys, members, saved, tls } = this.#deps
    if (node === tls.node || keys.isRevoked(node)) return false
    if (members.snapshot.rows.size > 0) return members.snapshot.rows.has(node)
    return saved.some((each) => each.node === node && !keys.isRevoked(node, each.keyProof))
  }

  /** The set is cached, because a flood of packets must not cause a search of all members each. */
  #listEndpoints(): ReadonlySet<string> {
    const nowMs = this.#ctx.clock.nowMs()
    if (this.#endpoints === undefined || nowMs >= this.#endpoints.untilMs) {
      const members = [...this.#deps.members.snapshot.rows.values()]
      const all = new Set(members.map(({ endpoint }) => formatEndpoint(endpoint)))
      this.#endpoints = { all, untilMs: nowMs + RETRY_MS }
    }
    return this.#endpoints.all
  }

  #sample<T>(items: readonly T[], count: number): T[] {
    const ranked = items.map((item) => ({ item, rank: this.#ctx.random.next() }))
    return ranked
      .sort((a, b) => a.rank - b.rank)
      .slice(0, count)
      .map(({ item }) => item)
  }
}
