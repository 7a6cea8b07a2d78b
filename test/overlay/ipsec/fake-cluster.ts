/**
 * A cluster of real IPsec reconcilers with fake kernels and delayed gossip. It sends no packets,
 * but checks whether the SAs and SPs at both ends match.
 */
import { seededRandom } from '../../../src/base/random.ts'
import { Table } from '../../../src/base/table.ts'
import { createClusterKey, createDerivers } from '../../../src/gossip/identity/keyring.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { NodeId, SubkeyDeriver } from '../../../src/model/node.ts'
import type { IpsecEndpoint, IpsecPeer } from '../../../src/overlay/ipsec/keys.ts'
import {
  decodeKeyAdvertisement,
  encodeKeyAdvertisement,
  type IpsecKeyAdvertisement,
} from '../../../src/overlay/ipsec/keys.ts'
import { IpsecSync } from '../../../src/overlay/ipsec/sync.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { FakeXfrm } from '../../../testbed/fakes/xfrm.ts'

/** The maximum delay of gossip. */
export const GOSSIP_MS = 1000
export const PROPAGATION_MS = 3000
export const GRACE_MS = 10_000
const PORT = 64001
const TICK_MS = 100

/** A node's keyring: the numbers of all cluster keys and of the active one. */
export interface FakeKeyring {
  readonly all: readonly number[]
  readonly used: number
}

interface DaemonRun {
  readonly sync: IpsecSync
  /** The advertisements received from peers during this run. */
  readonly received: Map<NodeId, IpsecKeyAdvertisement>
}

/** A node whose kernel state survives restarts of its daemon. */
export class FakeNode {
  endpoint: IpsecEndpoint
  readonly xfrm: FakeXfrm = new FakeXfrm()
  readonly secrets: Table<string, SubkeyDeriver> = new Table()
  readonly #cluster: FakeCluster
  #run: DaemonRun | undefined
  #stoppedMs = 0

  constructor(cluster: FakeCluster, index: number) {
    this.#cluster = cluster
    const node = index.toString(16).padStart(32, '0') as NodeId
    this.endpoint = { node, ip: `10.0.0.${index}` as Ip, index }
  }

  /** The liveness that peers see. They detect a stop only after a delay. */
  get isAlive(): boolean {
    return this.#run !== undefined || this.#cluster.clock.nowMs() - this.#stoppedMs < GOSSIP_MS
  }

  get closed(): readonly NodeId[] {
    return this.#run?.sync.blockedPeers ?? []
  }

  setKeys({ all, used }: FakeKeyring): void {
    const keys = new Map(all.map((byte) => [byte, createClusterKey(Buffer.alloc(32, byte))]))
    const sending = keys.get(used)
    if (sending === undefined) throw new Error(`no key ${used}`)
    this.secrets.replace(createDerivers(createKeyRingSnapshot([...keys.values()], sending)))
  }

  stop(): void {
    this.#stoppedMs = this.#cluster.clock.nowMs()
    this.#run = undefined
  }

  /** Starts the daemon, which immediately receives the current advertisements of its peers. */
  start(): void {
    const received = new Map<NodeId, IpsecKeyAdvertisement>()
    const timing = { propagationMs: PROPAGATION_MS, graceMs: GRACE_MS }
    const sync = new IpsecSync(
      { clock: this.#cluster.clock },
      { port: PORT, timing },
      {
        xfrm: this.xfrm,
        secrets: this.secrets,
        self: () => this.endpoint,
        peers: () => this.#peers(received),
        isNeeded: () => true,
        isComplete: () => true,
        publish: (advertisement) => this.#cluster.broadcast(this, advertisement),
      },
    )
    this.#run = { sync, received }
    for (const [node, advertisement] of this.#cluster.advertisements)
      this.receive(node, advertisement)
  }

  receive(node: NodeId, value: Uint8Array): void {
    const advertisement = decodeKeyAdvertisement(value)
    if (node !== this.endpoint.node && advertisement !== undefined)
      this.#run?.received.set(node, advertisement)
  }

  /** Runs one reconciler round. */
  async round(): Promise<void> {
    const sync = this.#run?.sync
    if (sync === undefined) return
    await sync.observe()
    const errors = await sync.apply(sync.plan())
    if (errors[0] !== undefined) throw errors[0]
  }

  /**
   * Returns the outcome of a packet sent now: `ok`, `closed` without an SP, or `lost` if the
   * receiver cannot decrypt it.
   */
  async send(other: FakeNode): Promise<'ok' | 'closed' | 'lost'> {
    const policies = await this.xfrm.policies(PORT)
    const policy = policies.find(({ destination }) => destination === other.endpoint.ip)
    if (policy === undefined) return 'closed'
    const find = async ({ xfrm }: FakeNode) => {
      const states = await xfrm.states(policy.requestId ?? 0)
      return states.find(
        ({ spi, source, destination }) =>
          spi === policy.spi && source === this.endpoint.ip && destination === other.endpoint.ip,
      )
    }
    const [sent, received] = [await find(this), await find(other)]
    const isSame = sent && received && Buffer.compare(sent.secret, received.secret) === 0
    return isSame ? 'ok' : 'lost'
  }

  #peers(received: ReadonlyMap<NodeId, IpsecKeyAdvertisement>): IpsecPeer[] {
    const others = this.#cluster.nodes.filter((node) => node !== this)
    return others.map(({ endpoint, isAlive }) => {
      const advertisement = received.get(endpoint.node)
      return { ...endpoint, isPresent: true, isAlive, ...(advertisement && { advertisement }) }
    })
  }
}

/** The nodes and the gossip messages in flight between them. */
export class FakeCluster {
  readonly clock: VirtualClock = new VirtualClock()
  readonly nodes: readonly FakeNode[]
  /** The latest advertisement of each node. */
  readonly advertisements: Map<NodeId, Uint8Array> = new Map()
  readonly #random: () => number
  #inFlight: { readonly atMs: number; readonly to: FakeNode; readonly from: NodeId }[] = []

  constructor(count: number, seed: number) {
    const random = seededRandom(seed)
    this.#random = () => random.next()
    this.nodes = Array.from({ length: count }, (_, index) => new FakeNode(this, index + 1))
  }

  broadcast(from: FakeNode, advertisement: IpsecKeyAdvertisement | undefined): void {
    if (advertisement === undefined) return
    const value = encodeKeyAdvertisement(advertisement)
    const { node } = from.endpoint
    if (Buffer.compare(value, this.advertisements.get(node) ?? new Uint8Array()) === 0) return
    this.advertisements.set(node, value)
    for (const to of this.nodes) {
      const atMs = this.clock.nowMs() + this.#random() * GOSSIP_MS
      this.#inFlight.push({ atMs, to, from: node })
    }
  }

  /**
   * Advances time in ticks. In each tick most nodes run a round, and `check` is called after each
   * node.
   */
  async run(durationMs: number, check: () => Promise<void> = async () => undefined): Promise<void> {
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += TICK_MS) {
      await this.clock.advance(TICK_MS)
      const nowMs = this.clock.nowMs()
      const due = this.#inFlight.filter(({ atMs }) => atMs <= nowMs)
      this.#inFlight = this.#inFlight.filter(({ atMs }) => atMs > nowMs)
      for (const { to, from } of due)
        to.receive(from, this.advertisements.get(from) ?? new Uint8Array())
      for (const node of this.nodes) {
        if (this.#random() < 0.7) await node.round()
        await check()
      }
    }
  }

  /** Returns the outcome of a packet between each ordered pair of nodes, e.g. `1>2 ok`. */
  async packets(): Promise<string[]> {
    const pairs = this.nodes.flatMap((from) =>
      this.nodes.filter((to) => to !== from).map((to) => ({ from, to })),
    )
    return Promise.all(
      pairs.map(
        async ({ from, to }) =>
          `${from.endpoint.index}>${to.endpoint.index} ${await from.send(to)}`,
      ),
    )
  }
}
