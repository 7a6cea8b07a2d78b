/**
 * Selects a node's gossip neighbours. All nodes are arranged in four rings, as in consistent
 * hashing, each ordered by a different 32-bit slice of the node id. A node's neighbours are the
 * nodes before and after it in each ring, and it pings those after it. The resulting graph stays
 * connected even when many nodes fail.
 *
 * **Source:** Rapid (Suresh et al., USENIX ATC 2018) §4.1
 */
import type { NodeId } from '../../model/node.ts'
import { RING_COUNT } from '../wire/messages.ts'

const RING_SIZE = 2 ** 32

interface Neighbours {
  successor: NodeId | undefined
  successorDistance: number
  predecessor: NodeId | undefined
  predecessorDistance: number
}

/**
 * This node's neighbours in the gossip topology: the nodes before and after it in each of four
 * circular orderings (rings) of the node ids.
 */
export class RingNeighbours {
  readonly #self: NodeId
  readonly #isEligible: (node: NodeId) => boolean
  readonly #nodes: () => Iterable<NodeId>
  readonly #rings: readonly Neighbours[]
  #isStale = true
  #successors: ReadonlySet<NodeId> = new Set()
  #all: ReadonlySet<NodeId> = new Set()

  constructor(
    self: NodeId,
    {
      nodes,
      isEligible,
    }: {
      readonly nodes: () => Iterable<NodeId>
      readonly isEligible: (node: NodeId) => boolean
    },
  ) {
    this.#self = self
    this.#nodes = nodes
    this.#isEligible = isEligible
    this.#rings = Array.from({ length: RING_COUNT }, noNeighbours)
  }

  /**
   * The nodes that this node pings regularly: the next node in each of the four circular orderings
   * (rings) of the node ids. One node can be next in several rings.
   */
  get successors(): ReadonlySet<NodeId> {
    this.#refresh()
    return this.#successors
  }

  /**
   * All gossip neighbours: the nodes directly before and after this node in each ordering (ring) of
   * the node ids.
   */
  get all(): ReadonlySet<NodeId> {
    this.#refresh()
    return this.#all
  }

  /**
   * Called when `node` joins, is removed or changes state. If that affects this node's neighbours
   * in the rings of node ids, the cached neighbours are marked for recomputation.
   */
  note(node: NodeId): void {
    if (this.#isStale || node === this.#self) return
    const isNeighbour = this.#all.has(node)
    if (isNeighbour === this.#isEligible(node)) return
    if (isNeighbour || this.#isNearer(node)) this.#isStale = true
  }

  #isNearer(node: NodeId): boolean {
    return this.#rings.some((ring, index) => {
      const distance = distanceOf(this.#self, node, index)
      return distance < ring.successorDistance || RING_SIZE - distance < ring.predecessorDistance
    })
  }

  #refresh(): void {
    if (!this.#isStale) return
    this.#isStale = false
    for (const ring of this.#rings) Object.assign(ring, noNeighbours())
    for (const node of this.#nodes()) {
      if (node !== this.#self && this.#isEligible(node)) this.#consider(node)
    }
    const successors = this.#rings.map(({ successor }) => successor)
    const predecessors = this.#rings.map(({ predecessor }) => predecessor)
    this.#successors = new Set(successors.filter((node) => node !== undefined))
    this.#all = new Set([...successors, ...predecessors].filter((node) => node !== undefined))
  }

  #consider(node: NodeId): void {
    for (const [index, ring] of this.#rings.entries()) {
      const distance = distanceOf(this.#self, node, index)
      if (distance < ring.successorDistance) {
        ring.successor = node
        ring.successorDistance = distance
      }
      if (RING_SIZE - distance < ring.predecessorDistance) {
        ring.predecessor = node
        ring.predecessorDistance = RING_SIZE - distance
      }
    }
  }
}

function noNeighbours(): Neighbours {
  return {
    successor: undefined,
    successorDistance: Number.POSITIVE_INFINITY,
    predecessor: undefined,
    predecessorDistance: Number.POSITIVE_INFINITY,
  }
}

/**
 * Returns the clockwise distance between two node ids on a hash ring. `ring` selects the 32 bits of
 * each id that give its position.
 */
function distanceOf(from: NodeId, to: NodeId, ring: number): number {
  return (positionOf(to, ring) - positionOf(from, ring) + RING_SIZE) % RING_SIZE
}

function positionOf(node: NodeId, ring: number): number {
  return Number.parseInt(node.slice(8 * ring, 8 * ring + 8), 16)
}
