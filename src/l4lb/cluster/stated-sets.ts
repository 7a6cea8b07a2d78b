/** The backends that other nodes state, by node and by VIP. */
import { isDeepStrictEqual } from 'node:util'
import type { BackendRecord } from '../../model/backend-record.ts'
import type { Ip } from '../../model/ip.ts'
import type { MemberView } from '../../model/member.ts'
import type { NodeId } from '../../model/node-id.ts'
import type { ClusterRecordId } from '../../model/record.ts'
import type { Vip } from '../../model/vip.ts'

/** The backends of one port of a VIP on one node. */
export interface StatedSet {
  readonly node: NodeId
  readonly vip: Vip
  /** Without marks. */
  readonly backends: readonly BackendRecord[]
  /** How they were last published; this may lag behind the state of their node. */
  view: MemberView
}

const NONE: ReadonlyMap<ClusterRecordId, StatedSet> = new Map()

/** All sets. */
export class StatedSets {
  readonly #byNode = new Map<NodeId, Map<ClusterRecordId, StatedSet>>()
  readonly #byVip = new Map<string, Set<StatedSet>>()
  readonly #counts = new Map<NodeId, number>()

  /** How many backends a node states. */
  countOf(node: NodeId): number {
    return this.#counts.get(node) ?? 0
  }

  ofNode(node: NodeId): ReadonlyMap<ClusterRecordId, StatedSet> {
    return this.#byNode.get(node) ?? NONE
  }

  /** Of all ports, and of all labels that have the same name. */
  ofVip(vip: Vip): Iterable<StatedSet> {
    return this.#byVip.get(nameOf(vip)) ?? []
  }

  /** The backends of a set, with the VIP and the node's address of other sets: most sets have one backend, and these are as large. */
  sharing(node: NodeId, backends: readonly BackendRecord[]): readonly BackendRecord[] {
    const own = backends[0]?.vip
    if (own === undefined) return backends
    const [ofVip] = this.ofVip(own)
    const [ofNode] = this.ofNode(node).values()
    const vip = ofVip && isDeepStrictEqual(ofVip.vip, own) ? ofVip.vip : own
    const known = ofNode?.backends[0]?.nodeIp
    const shared = (ip: Ip) => (ip === known ? known : ip)
    return backends.map((each) => {
      return { ...each, vip, address: shared(each.address), nodeIp: shared(each.nodeIp) }
    })
  }

  add(id: ClusterRecordId, set: StatedSet): void {
    const name = nameOf(set.vip)
    this.#counts.set(set.node, this.countOf(set.node) + set.backends.length)
    this.#byNode.set(set.node, (this.#byNode.get(set.node) ?? new Map()).set(id, set))
    this.#byVip.set(name, (this.#byVip.get(name) ?? new Set<StatedSet>()).add(set))
  }

  delete(id: ClusterRecordId, set: StatedSet): void {
    const name = nameOf(set.vip)
    const ofNode = this.#byNode.get(set.node)
    const ofVip = this.#byVip.get(name)
    this.#counts.set(set.node, this.countOf(set.node) - set.backends.length)
    if (ofNode?.delete(id) && ofNode.size === 0) {
      this.#byNode.delete(set.node)
      this.#counts.delete(set.node)
    }
    if (ofVip?.delete(set) && ofVip.size === 0) this.#byVip.delete(name)
  }
}

function nameOf(vip: Vip): string {
  return vip.kind === 'named' ? vip.name : vip.address
}
