/**
 * Keeps a copy of one peer's traffic history, so that the charts still show a host's past traffic
 * after it has died. Otherwise its outage would look as if that traffic had never existed.
 *
 * Each node copies the samples of the live node with the next higher id, as long as that node's
 * status shows traffic. An idle cluster therefore sends no requests. The copy is added to this node's
 * own history for the intervals that the peer cannot supply, because it is down or has restarted.
 */
import type { NodeId } from '../../model/node.ts'
import type { ClusterNodeAndServiceIndex } from '../health/inventory.ts'
import type { GossipApiForMonitor } from '../inputs.ts'
import { asNonNegativeNumber, asObjectOrEmpty } from '../json.ts'
import { TOTAL_TRAFFIC_SERVICE_ID } from '../service-id.ts'
import {
  addPeerTrafficCounts,
  addTrafficCounts,
  buildZeroedTrafficCounts,
  type TrafficCountsByKey,
} from './counts.ts'
import { TRAFFIC_HISTORY_SAMPLE_COUNT, TrafficHistory } from './history.ts'

/** When there are more copies, the one that was renewed longest ago is dropped. */
const MAX_COPIES = 3
const TIMEOUT_MS = 1000

interface Copy {
  readonly history: TrafficHistory
  /** The step of this node at which the peer's own history begins. */
  peerStartStep: number
  renewedStep: number
}

/** Copies a peer's traffic samples, and offers this node's samples for copying. */
export class TrafficHistoryBackup {
  readonly #peers: Pick<GossipApiForMonitor, 'self' | 'rpc'>
  readonly #inventory: Pick<ClusterNodeAndServiceIndex, 'nodes' | 'summaries'>
  readonly #copies = new Map<NodeId, Copy>()
  #sample: TrafficCountsByKey = new Map()
  #step = 0
  #trafficStep = Number.NEGATIVE_INFINITY

  constructor(
    peers: Pick<GossipApiForMonitor, 'self' | 'rpc'>,
    inventory: Pick<ClusterNodeAndServiceIndex, 'nodes' | 'summaries'>,
  ) {
    this.#peers = peers
    this.#inventory = inventory
  }

  /** True if this node's clients have used a VIP in the last hour. */
  get hasTraffic(): boolean {
    return this.#step - this.#trafficStep < TRAFFIC_HISTORY_SAMPLE_COUNT
  }

  /** Answers a peer's request of kind `sample`. The keys are part of the wire format. */
  describeSample(): unknown {
    return { tally: [...this.#sample], samples: this.#step }
  }

  /** Records this node's newest sample, and copies the peer's. Call it once per sample interval. */
  async step(own: TrafficCountsByKey): Promise<void> {
    this.#sample = own
    if (own.get(TOTAL_TRAFFIC_SERVICE_ID)?.requests) this.#trafficStep = this.#step
    const peer = this.#findPeer()
    const answer =
      peer &&
      (await this.#peers.rpc.call(peer, { kind: 'sample' }, TIMEOUT_MS).catch(() => undefined))
    const { tally, samples } = asObjectOrEmpty(answer)
    this.#step++
    if (peer && answer) this.#renew(peer, asNonNegativeNumber(samples) ?? 0)
    for (const [node, { history, renewedStep }] of this.#copies) {
      const sample: TrafficCountsByKey = new Map()
      if (node === peer) addPeerTrafficCounts(sample, tally)
      const total = sample.get(TOTAL_TRAFFIC_SERVICE_ID)
      history.add(sample, total && buildZeroedTrafficCounts(total))
      if (this.#step - renewedStep >= TRAFFIC_HISTORY_SAMPLE_COUNT) this.#copies.delete(node)
    }
  }

  /** Adds to a service's history, keyed by age, the samples that their nodes can no longer supply. */
  addLostSamples(totals: TrafficCountsByKey, id: string): TrafficCountsByKey {
    for (const [node, { history, peerStartStep }] of this.#copies) {
      const isAlive = this.#inventory.nodes.get(node)?.state === 'alive'
      for (const [age, counts] of history.of(id)) {
        if (!isAlive || this.#step - Number(age) < peerStartStep)
          addTrafficCounts(totals, age, counts)
      }
    }
    return totals
  }

  #renew(peer: NodeId, samples: number): void {
    const history = this.#copies.get(peer)?.history ?? new TrafficHistory()
    this.#copies.delete(peer)
    this.#copies.set(peer, {
      history,
      peerStartStep: this.#step - samples,
      renewedStep: this.#step,
    })
    const [oldest = peer] = this.#copies.keys()
    if (this.#copies.size > MAX_COPIES) this.#copies.delete(oldest)
  }

  #findPeer(): NodeId | undefined {
    const { nodes, summaries } = this.#inventory
    const { self } = this.#peers
    // The ids form a ring, in which those above this node's come first.
    const isBefore = (id: NodeId, other: NodeId) =>
      id > self === other > self ? id < other : id > self
    let next: NodeId | undefined
    for (const [id, { state }] of nodes) {
      if (id !== self && state === 'alive' && (next === undefined || isBefore(id, next))) next = id
    }
    return next && summaries.get(next)?.hasTraffic ? next : undefined
  }
}
