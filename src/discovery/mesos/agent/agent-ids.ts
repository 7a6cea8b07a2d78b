/**
 * Maps Mesos agent ids to nodes. Each node publishes the id of its agent in a gossip record, so
 * that a master's event about an agent can be forwarded to the right node.
 */
import type { Scope } from '../../../base/scope.ts'
import type { Table } from '../../../base/table.ts'
import type { NodeId } from '../../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  parseRecordId,
  RECORD_KINDS,
} from '../../../model/record.ts'

const AGENT_ID_RECORD = { kind: RECORD_KINDS.facts, key: 'mesos-agent' } as const
const SCHEMA = 1

/** Builds the gossip record that publishes this node's agent id, e.g. `0c8a…-S12`. */
export function buildAgentRecord(agentId: string): ReadonlyMap<LocalRecordId, LocalRecord> {
  const record = { ...AGENT_ID_RECORD, schema: SCHEMA, value: Buffer.from(agentId) }
  return new Map([[localIdOf(record), record]])
}

/**
 * Builds an index from Mesos agent id to navstar nodes list, and updates it from gossip until `scope`
 * closes.
 */
export function indexByAgentId(
  records: Table<GossipRecordId, ClusterRecord>,
  scope: Scope,
): (agentId: string) => readonly NodeId[] {
  const nodes = scope.own(new AgentNodes(records))
  return (agentId) => nodes.lookup(agentId)
}

class AgentNodes {
  readonly #agentByNode = new Map<NodeId, string>()
  readonly #nodesByAgent = new Map<string, Set<NodeId>>()
  readonly #stop: () => void

  constructor(records: Table<GossipRecordId, ClusterRecord>) {
    const apply = (ids: Iterable<GossipRecordId>) => {
      for (const id of ids) {
        const { node, kind, key } = parseRecordId(id)
        if (kind !== AGENT_ID_RECORD.kind || key !== AGENT_ID_RECORD.key) continue
        this.#update(node, records.snapshot.rows.get(id))
      }
    }
    apply(records.snapshot.rows.keys())
    this.#stop = records.onChange(({ keys }) => apply(keys))
  }

  /**
   * Returns the navstar nodes that have published this Mesos agent id. There is more than one only
   * after a host was reinstalled.
   */
  lookup(agentId: string): readonly NodeId[] {
    return [...(this.#nodesByAgent.get(agentId) ?? [])]
  }

  close(): void {
    this.#stop()
  }

  #update(node: NodeId, record: ClusterRecord | undefined): void {
    const before = this.#agentByNode.get(node) ?? ''
    const nodes = this.#nodesByAgent.get(before)
    nodes?.delete(node)
    if (nodes?.size === 0) this.#nodesByAgent.delete(before)
    this.#agentByNode.delete(node)
    if (record?.schema !== SCHEMA) return
    const agentId = Buffer.from(record.value).toString()
    this.#agentByNode.set(node, agentId)
    this.#nodesByAgent.set(agentId, (this.#nodesByAgent.get(agentId) ?? new Set()).add(node))
  }
}
