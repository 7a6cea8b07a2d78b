/** The gossip options that an operator can set, and their defaults. */
import type { Endpoint, HostPort } from '../model/endpoint.ts'
import { ENGINE_DEFAULTS } from './engine/settings.ts'

/**
 * The operator's gossip settings. Without a cluster id, the node runs alone and opens no gossip
 * sockets.
 */
export interface GossipOptions {
  /** The name of the cluster. Packets from nodes with a different cluster id are rejected. */
  readonly clusterId?: string
  /** The path of the file with the cluster keys, which `navstar cluster keys` manages. */
  readonly keyFile?: string
  /** The UDP and TCP listen endpoint. The address defaults to the node IP. */
  readonly listen: { readonly address?: Endpoint['address']; readonly port: number }
  /** The nodes to contact when joining the cluster. */
  readonly seeds: readonly Endpoint[]
  /** Further seeds, given as DNS names. Every address of a name is a seed. */
  readonly seedNames?: readonly HostPort[]
  /**
   * The directory in which gossip keeps its files across restarts, such as this node's private key
   * and the addresses of known peers.
   */
  readonly stateDirectory: string
  /** The maximum UDP payload in bytes. Larger messages are sent over TCP. */
  readonly datagramBytes: number
  /**
   * How often each node is pinged to detect its failure, on average. Up to four peers share this
   * work, so each of them pings less often.
   */
  readonly probeIntervalMs: number
  /**
   * How often a node without application traffic is pinged. The value is ignored unless it exceeds
   * `probeIntervalMs`.
   */
  readonly idleProbeIntervalMs: number
}

/** The default gossip port, for both UDP and TCP. */
export const GOSSIP_PORT = 62501

export const GOSSIP_DEFAULTS: GossipOptions = Object.freeze({
  listen: Object.freeze({ port: GOSSIP_PORT }),
  seeds: Object.freeze([]),
  stateDirectory: '/var/lib/navstar',
  // This fits the minimum MTU of IPv6, which is also Tailscale's.
  datagramBytes: 1232,
  probeIntervalMs: ENGINE_DEFAULTS.probeIntervalMs,
  idleProbeIntervalMs: ENGINE_DEFAULTS.idleProbeIntervalMs,
})
