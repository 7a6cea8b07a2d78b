/**
 * Records are the keys and values that each node publishes to all other nodes by gossip. Gossip
 * treats a value as opaque bytes. The component that owns the record's kind defines the format.
 */
import type { Brand } from './brand.ts'
import type { NodeId } from './node.ts'

/**
 * The kinds of gossip records. The numbers are sent on the wire. A node also relays records of
 * kinds that it does not know, which newer nodes may publish.
 */
export const RECORD_KINDS = {
  /**
   * The backends of one VIP on one node. The record's key identifies the VIP, protocol and port.
   */
  backends: 1,
  /** A node's VTEP, overlay subnets and WireGuard key. The record's key is the fixed string `node`. */
  vtep: 2,
  /**
   * The data from which every node builds its DNS records. The gossip record's key is `task/…` for
   * a task, `node` for a node, or `masters` for the list of Mesos masters.
   */
  names: 3,
  /**
   * One attribute of the node, such as its Mesos agent id. The record's key names the attribute.
   */
  facts: 4,
  /**
   * A node's software version, current problems and drained backends. Each node has one such
   * record, with an empty key.
   */
  summary: 5,
  /**
   * Reserves an IP address for a VIP that tasks request by name. The record's key consists of the
   * address family and the VIP's name.
   */
  addressClaim: 6,
  /**
   * Reports that the publishing node's connections to a backend fail. The record's key identifies
   * the backend, e.g. `tcp/10.0.0.1:8080`.
   */
  failureReport: 7,
  /**
   * The VTEP of a Mesos agent that does not run navstar. Nodes that poll the Mesos master publish
   * it on that agent's behalf. The record's key is the agent's address.
   */
  agentVtep: 9,
  /**
   * The result of probing a host whose navstar daemon does not respond. The record's key is the
   * probed node's id. A record with an empty key holds no result: it announces that its publisher
   * takes part in probing hosts.
   */
  hostProbe: 10,
  /**
   * The allocation store that the node uses, and the newest placement of the store that it knows.
   * Each node with overlay networks has one such record, with an empty key.
   */
  store: 12,
  /** The node's phase in a migration from dcos-net, as text. The record's key is empty. */
  migration: 13,
  /** An entry host's ports and floating addresses (key `entry`), or the paths to published backends (`backends`). */
  ingress: 14,
  /** The routes for Traefik and the targets for Prometheus of a node's tasks. The key is empty. */
  catalog: 15,
  /** The node's boot, and the addresses of its latest containers that have ended. The key is empty. */
  departures: 16,
} as const

/** A key-value record that this node publishes to all other nodes by gossip. */
export interface LocalRecord {
  /** The record's type, which determines the format of its value: one of {@link RECORD_KINDS}. */
  readonly kind: number
  /** The version of the value's format, starting at 1. */
  readonly schema: number
  /** The record's key, unique within one node and kind. At most 512 bytes of UTF-8. */
  readonly key: string
  /** The record's payload, at most 1 MiB. */
  readonly value: Uint8Array
}

/** The maximum size of a record's key in UTF-8. */
export const MAX_RECORD_KEY_BYTES = 512

/** The maximum size of a record's value, 1 MiB. */
export const MAX_RECORD_VALUE_BYTES: number = 2 ** 20

/** Identifies a record on its node as `<kind>/<key>`, e.g. `1/tcp/named:/web@marathon:80`. */
export type LocalRecordId = Brand<string, 'OwnRecordId'>

/** Identifies a record in the cluster as `<node id>/<kind>/<key>`. */
export type GossipRecordId = Brand<string, 'GossipRecordId'>

/**
 * A gossip record of any node in the cluster. Do not copy it with `{ ...record }`, which would lose
 * most fields, because they are getters.
 */
export interface ClusterRecord extends LocalRecord {
  readonly node: NodeId
  /** The publishing node's sequence number for the latest change to this record. */
  readonly version: number
}

export function localIdOf({ kind, key }: Pick<LocalRecord, 'kind' | 'key'>): LocalRecordId {
  return `${kind}/${key}` as LocalRecordId
}

export function toRecordId(node: NodeId, id: LocalRecordId): GossipRecordId {
  // `join` makes V8 copy both parts into one string, whereas `+` would keep both inputs in memory.
  return [node, id].join('/') as GossipRecordId
}

/** Splits a gossip record's id into node, kind and key. The key may contain slashes. */
export function parseRecordId(id: GossipRecordId): {
  readonly node: NodeId
  readonly kind: number
  readonly key: string
} {
  const kindAt = id.indexOf('/') + 1
  const keyAt = id.indexOf('/', kindAt) + 1
  return {
    node: id.slice(0, kindAt - 1) as NodeId,
    kind: Number(id.slice(kindAt, keyAt - 1)),
    key: id.slice(keyAt),
  }
}
