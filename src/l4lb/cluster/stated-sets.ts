/** The backends that other nodes state, by node and by VIP. */
import { isDeepStrictEqual } from 'node:util'
import type { Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node-id.ts'
import type { ClusterRecordId } from '../../model/record.ts'
import type { Vip } from '../../model/vip.ts'
import type { StatedBackend } from './backend-set.ts'

/** The backends of one port of a VIP on one node, without marks. */
export type StatedSet = readonly [StatedBackend, ...StatedBackend[]]

/** Whether there is a backend: sets without one are not kept. */
export function isStatedSet(backends: readonly StatedBackend[]): backends is StatedSet {
  return backends.length > 0
}

const NONE: ReadonlyMap<ClusterRecordId, StatedSet> = new Map()

/** All sets. */
export class StatedSets {
  readonly #byNode = new Map<NodeId, Map<ClusterRecordId, StatedSet>>()
  readonly #byVip = new Map<string, readonly StatedSet[]>()
  readonly #counts = new Map<NodeId, number>()

  /** How many backends a node states. */
  countOf(node: NodeId): number {
    return this.#counts.get(node) ?? 0
  }

  ofNode(node: NodeId): ReadonlyMap<ClusterRecordId, StatedSet> {
    return this.#byNode.get(node) ?? NONE
  }

  /** Of all ports, and of all labels that have the same name. */
  ofVip(vip: Vip): readonly StatedSet[] {
    return this.#byVip.get(nameOf(vip)) ?? []
  }

  /** The backends of a set, with the VIP and the node's address of other sets: most sets have one backend, and these are as large. */
  sharing(node: NodeId, backends: readonly StatedBackend[]): readonly StatedBackend[] {
    const own = backends[0]?.vip
    if (own === undefined) return backends
    const ofVip = this.ofVip(own)[0]?.[0].vip
    const [ofNode] = this.ofNode(node).values()
    const vip = ofVip && isDeepStrictEqual(ofVip, own) ? ofVip : own
    const known = ofNode?.[0].nodeIp
    const shared = (ip: Ip) => (ip === known ? known : ip)
    return backends.map((each) => {
      return { ...each, vip, address: shared(each.address), nodeIp: shared(each.nodeIp) }
    })
  }

  add(id: ClusterRecordId, set: StatedSet): void {
    const [{ node, vip }] = set
    this.#counts.set(node, this.countOf(node) + set.length)
    this.#byNode.set(node, (this.#byNode.get(node) ?? new Map()).set(id, set))
    this.#byVip.set(nameOf(vip), this.ofVip(vip).concat([set]))
  }

  /** @param set what was added with this id */
  delete(id: ClusterRecordId, set: StatedSet): void {
    const [{ node, vip }] = set
    const ofNode = this.#byNode.get(node)
    const ofVip = this.ofVip(vip)
    this.#counts.set(node, this.countOf(node) - set.length)
    if (ofNode?.delete(id) && ofNode.size === 0) {
      this.#byNode.delete(node)
      this.#counts.delete(node)
    }
    if (ofVip.length === 1) this.#byVip.delete(nameOf(vip))
    else this.#byVip.set(nameOf(vip), ofVip.toSpliced(ofVip.indexOf(set), 1))
  }
}

function nameOf(vip: Vip): string {
  return vip.kind === 'named' ? vip.name : vip.address
}
