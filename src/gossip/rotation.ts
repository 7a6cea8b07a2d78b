/**
 * Rotates the cluster key, and spreads the new one (ADR 50). One node generates the key and offers it to the
 * members, and all switch a second later. A node that receives a packet under an unknown key asks the sender
 * for it, and announces it to some peers in turn. A rotation therefore completes without its initiator,
 * and a member that was offline catches up with its first packets.
 */
import * as v from 'valibot'
import { withDeadline } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { parsedString } from '../base/schema.ts'
import type { Table } from '../base/table.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, Rpc, RpcSender } from '../model/node.ts'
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
  /** With a CA, the cluster key alone does not entitle a peer to replace it. */
  readonly hasCa: boolean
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
 * The time from an offer to the switch. A removed host notices nothing before the first switch, and by
 * then the members have the offer and ignore any other.
 */
const SWITCH_DELAY_MS = 1000
/** The right to rotate lapses after this time, or with the key. */
const LOCK_MS = 3000
/** A node then rotates without the lock, so that a hostile member cannot prevent its removal. */
const LOCK_TIMEOUT_MS = 8000
/** The timeout of a request for the lock or for a confirmation, and the pause before the next one. */
const REPEAT_MS = 500
const CONFIRMATION_ATTEMPTS = 10
/** In a larger cluster the other members fetch the key, and the failure detector reveals those that lack it. */
const MAX_OFFERS = 128

const offerSchema = v.object({ file: parsedString(parseKeyFile) })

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
  /** Resolves when this node has switched to the key that it was offered. */
  #switch: Promise<void> | undefined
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
    rpc.define('offer-key', offerSchema, ({ file }, from) => this.#onOffer(file, from), 'logged')
    rpc.define('confirm-key', v.unknown(), () => keys.isSaved)
  }

  /** Why this node cannot obtain the key that its peers use. */
  get problem(): string | undefined {
    const refusal = this.#refusal
    return refusal && this.#ctx.clock.nowMs() < refusal.untilMs ? refusal.message : undefined
  }

  /** Replaces the cluster key. Returns the members that have not confirmed that they have saved the new one. */
  async rotate(rotation: Rotation): Promise<readonly NodeId[]> {
    const { keys, rpc, members, tls } = this.#deps
    const isAlive = (node: NodeId) => members.snapshot.rows.get(node)?.state === 'alive'
    await this.#acquireLock(() => rotation.members.filter(isAlive).sort()[0] ?? tls.node)
    while (this.#switch !== undefined) await this.#switch
    // A concurrent rotation may have excluded some of the members meanwhile.
    const kept = rotation.members.filter(
      (id) => members.snapshot.rows.has(id) && !keys.isRevoked(id),
    )
    const file = keys.next({ ...rotation, members: kept })
    const others = kept.filter((node) => node !== tls.node && isAlive(node))
    const asked = [tls.node, ...this.#sample(others, MAX_OFFERS)]
    const offer = { kind: 'offer-key', file: formatKeyFile(file) }
    for (const node of asked) rpc.call(node, offer, SWITCH_DELAY_MS).catch(() => undefined)
    if (this.#switch === undefined) return rotation.members // The rotation excludes this node.
    await this.#switch
    const confirmed = new Set([tls.node, ...others])
    await Promise.all(
      asked.map(async (node) => (await this.#confirm(node)) || confirmed.delete(node)),
    )
    return rotation.members.filter((node) => !confirmed.has(node))
  }

  /** Asks the source of a packet under an unknown key whether that is a newer one. */
  onUnknownKey(source: Endpoint): void {
    const { clock, scope } = this.#ctx
    const name = this.#listEndpoints().has(formatEndpoint(source)) ? formatEndpoint(source) : ''
    if (this.#asked.has(name) || scope.signal.aborted) return
    this.#asked.add(name)
    scope.run(async (signal) => {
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

  /** The alive member with the lowest id has the lock, so that concurrent rotations form a sequence. */
  async #acquireLock(findCoordinator: () => NodeId): Promise<void> {
    const { keys, rpc } = this.#deps
    const { clock, scope } = this.#ctx
    let [key, sinceMs] = [keys.current, clock.nowMs()]
    while (clock.nowMs() - sinceMs < LOCK_TIMEOUT_MS) {
      const request = rpc.call(findCoordinator(), { kind: 'lock-key' }, LOCK_MS / 2)
      if ((await request.catch(() => false)) === true) return
      await clock.sleep(REPEAT_MS, { signal: scope.signal })
      if (key !== keys.current) [key, sinceMs] = [keys.current, clock.nowMs()]
    }
  }

  #grantLock(): boolean {
    const nowMs = this.#ctx.clock.nowMs()
    if (nowMs < this.#lockedUntilMs) return false
    this.#lockedUntilMs = nowMs + LOCK_MS
    return true
  }

  #onOffer(file: KeyFile, from: RpcSender): void {
    const { clock, scope } = this.#ctx
    if (!this.#isAcceptable(file)) return
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#switch = promise
    clock.after(SWITCH_DELAY_MS, () => {
      this.#switch = undefined
      if (!scope.signal.aborted) this.#adopt(file, from)
      resolve()
    })
  }

  async #confirm(node: NodeId): Promise<boolean> {
    for (let attempts = 0; attempts < CONFIRMATION_ATTEMPTS; attempts++) {
      const call = this.#deps.rpc.call(node, { kind: 'confirm-key' }, REPEAT_MS + attempts * 100)
      const answer = await call.catch(() => undefined)
      if (answer !== undefined) return answer === true
    }
    return false
  }

  /** Returns undefined unless the answer is from a peer that may give it, and concerns the current key. */
  async #ask(to: Endpoint, signal: AbortSignal): Promise<Reply | undefined> {
    const { keys, tls: identity, hasCa, members } = this.#deps
    const key = keys.current
    const reply = await requestKeys(to, { identity, key, from: this.#address }, signal)
    if (reply === undefined || key !== keys.current) return undefined
    // A stranger may be a member that joined while this node was away.
    const isNews = typeof reply.answer !== 'string' && !hasCa
    const isOnlyWord = reply.answer === 'refused' && members.snapshot.rows.size <= 1
    const isTrusted = this.#isKnown(reply.node) || isNews || isOnlyWord
    return isTrusted ? { ...reply, address: to.address } : undefined
  }

  /** Adopts a newer key, or reports a refusal. Returns true if the key has changed. */
  #accept({ answer, ...from }: Reply): boolean {
    if (answer === 'refused')
      this.#report(
        `${from.address} has a newer cluster key, which this node may not have: it was removed, or was not a member at the time`,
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
    if (this.#switch !== undefined || keys.find(file.keys[0].number)) return false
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

  #sample<T>(items: readonly T[], count: number): readonly T[] {
    const ranked = items.map((item) => ({ item, rank: this.#ctx.random.next() }))
    return ranked
      .sort((a, b) => a.rank - b.rank)
      .slice(0, count)
      .map(({ item }) => item)
  }
}
