/**
 * Rotates the cluster key, and spreads the new one (ADR 50). One node switches to the new key
 * at once. A node that receives a packet under an unknown key asks the sender for it, and announces
 * it to some peers in turn. A rotation therefore completes without its initiator, and a member that was
 * offline catches up with its first packets.
 */
import { randomBytes } from 'node:crypto'
import * as v from 'valibot'
import { Wakeup, withDeadline } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import type { Table } from '../base/table.ts'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId, Rpc } from '../model/node.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  type ClusterKey,
  createClusterKey,
  descendsFrom,
  type KeyFile,
  type KeyRing,
  orderSchema,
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
const STARTUP_PEERS = 4
const STARTUP_TIMEOUT_MS = 1000
const ROTATION_TIMEOUT_MS = 10_000
/** The interval at which a request for a rotation or for a confirmation is repeated. */
const REPEAT_MS = 500
const CONFIRMATION_ATTEMPTS = 10
/** In a larger cluster, the failure detector reveals the other members that lack the key. */
const MAX_CONFIRMATIONS = 128

const DIVERGED = 'members offer different cluster keys, so one of them may have been removed'

export class KeyRotation {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>
  readonly #deps: RotationDependencies
  /** The endpoints that were asked recently. All unknown endpoints share the empty key. */
  readonly #asked = new Set<string>()
  #endpoints: { readonly all: ReadonlySet<string>; readonly untilMs: number } | undefined
  #refusal: { readonly message: string; readonly untilMs: number } | undefined
  #startup: { readonly isClear: boolean; readonly untilMs: number } | undefined
  #address: Ip | undefined

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope' | 'health'>,
    deps: RotationDependencies,
  ) {
    this.#ctx = ctx
    this.#deps = deps
    ctx.health.watch('KEY_OUTDATED', () => this.problem)
    deps.rpc.define('rotate-key', orderSchema, (order) => this.#rotateHere(order), 'logged')
    deps.rpc.define('confirm-key', v.unknown(), () => true)
  }

  /** Why this node cannot obtain the key that its peers use. */
  get problem(): string | undefined {
    const refusal = this.#refusal
    return refusal && this.#ctx.clock.nowMs() < refusal.untilMs ? refusal.message : undefined
  }

  /**
   * Replaces the cluster key with one that this node generates. The alive member with the lowest id
   * applies it, so that concurrent rotations form a sequence.
   *
   * @returns the members that have not confirmed the key
   * @throws NavstarError `NODE_TIMEOUT` if the key has not come back to this node in time
   */
  async rotate(rotation: Rotation): Promise<readonly NodeId[]> {
    const { keys, rpc, members, tls } = this.#deps
    const { clock, scope } = this.#ctx
    const alive = rotation.members.filter((id) => members.snapshot.rows.get(id)?.state === 'alive')
    const [coordinator = tls.node] = alive.toSorted()
    const bytes = randomBytes(32)
    const order = { kind: 'rotate-key', ...rotation, key: bytes.toString('base64') }
    const deadlineMs = clock.nowMs() + ROTATION_TIMEOUT_MS
    const wakeup = new Wakeup()
    using _ = { [Symbol.dispose]: keys.secrets.onChange(() => wakeup.wake()) }
    while (!descendsFrom(keys.file, { keys: [createClusterKey(bytes)] })) {
      if (clock.nowMs() >= deadlineMs)
        throw new NavstarError('NODE_TIMEOUT', {
          attempt: `have node ${coordinator} replace the cluster key`,
          hint: 'Repeat the command. If that node keeps failing, stop its daemon or remove it too.',
        })
      // The response is sent under the new key, so this node may be unable to receive it.
      rpc.call(coordinator, order, REPEAT_MS).catch(() => undefined)
      await wakeup.wait({ signal: scope.signal, limit: { clock, timeoutMs: REPEAT_MS } })
    }
    const confirmed = new Set(alive)
    const confirm = async (node: NodeId): Promise<void> => {
      for (let attempts = 0; attempts < CONFIRMATION_ATTEMPTS; attempts++)
        if (
          await rpc
            .call(node, { kind: 'confirm-key' }, REPEAT_MS + attempts * 100)
            .catch(() => false)
        )
          return
      confirmed.delete(node)
    }
    await Promise.all(this.#sample(alive, MAX_CONFIRMATIONS).map(confirm))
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
      if (reply !== undefined && this.#accept(reply.answer, source)) this.#asked.delete(name)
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
    const answers: (readonly [KeyAnswer, Endpoint])[] = []
    const enough = new AbortController()
    const signal = AbortSignal.any([scope.signal, enough.signal])
    await withDeadline({ clock, timeoutMs: STARTUP_TIMEOUT_MS, signal }, (limit) =>
      Promise.all(
        peers.map(async ({ node, endpoint }) => {
          const reply = await this.#ask(endpoint, limit)
          if (reply?.node !== node || reply.answer === 'unrelated') return
          if (answers.push([reply.answer, endpoint]) === 2) enough.abort()
        }),
      ),
    ).catch(() => undefined) // Peers that are down must not keep this node from starting.
    const [one, other] = answers.flatMap(([answer]) => (typeof answer === 'string' ? [] : [answer]))
    const isClear = !one || !other || descendsFrom(one, other) || descendsFrom(other, one)
    if (isClear) for (const [answer, endpoint] of answers) this.#accept(answer, endpoint)
    else this.#refusal = { message: DIVERGED, untilMs: clock.nowMs() + REPORT_MS }
    this.#startup = { isClear, untilMs: clock.nowMs() + RETRY_MS }
    return isClear
  }

  #rotateHere({ key, ...rotation }: Rotation & { readonly key: ClusterKey }): void {
    const { keys, members, tls } = this.#deps
    if (keys.find(key.number) !== undefined) return
    // The request may be older than a concurrent rotation, whose exclusions must last.
    const kept = rotation.members.filter(
      (node) => members.snapshot.rows.has(node) || keys.isListed(node) || !keys.file.members,
    )
    if (!kept.includes(tls.node) || rotation.removed.some(({ id }) => id === tls.node)) return
    keys.rotate(key, { members: kept, removed: rotation.removed })
    this.#onNewKey('this node')
  }

  /** Returns undefined unless the answer is from a peer that may give it, and concerns the current key. */
  async #ask(to: Endpoint, signal: AbortSignal): ReturnType<typeof requestKeys> {
    const { keys, tls: identity, hasCa } = this.#deps
    const key = keys.current
    const reply = await requestKeys(to, { identity, key, from: this.#address }, signal)
    if (reply === undefined || key !== keys.current) return undefined
    const isTrusted = this.#isKnown(reply.node) || (!hasCa && reply.answer !== 'unrelated')
    return isTrusted ? reply : undefined
  }

  /** Adopts a newer key, or reports a refusal. Returns true if the key has changed. */
  #accept(answer: KeyAnswer, from: Endpoint): boolean {
    if (typeof answer !== 'string') return this.#adopt(answer, from)
    if (answer === 'current') return false
    const message =
      answer === 'refused'
        ? `${from.address} has a newer cluster key, which this node may not have: it was removed, or was not a member at the time`
        : `${from.address} and this node have different cluster keys, and neither can catch up`
    this.#refusal = { message, untilMs: this.#ctx.clock.nowMs() + REPORT_MS }
    return false
  }

  #adopt(file: KeyFile, from: Endpoint): boolean {
    const { keys, tls } = this.#deps
    const isListed =
      file.members?.includes(tls.node) && !file.removed?.some(({ id }) => id === tls.node)
    if (!isListed || keys.find(file.keys[0].number) || !descendsFrom(file, keys.file)) return false
    keys.adopt(file)
    this.#onNewKey(formatEndpoint(from))
    return true
  }

  #onNewKey(from: string): void {
    const { keys, members, announce } = this.#deps
    this.#refusal = undefined
    this.#ctx.log.warn('the cluster key was replaced', { key: keys.current.id, from })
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
