/**
 * Types for netfilter's connection tracking table. The load balancer uses it to count connections
 * to a backend, to find connection attempts that got no reply, and to delete entries so that the
 * next packet is balanced again. `namespace.ts` implements the interface over netlink.
 *
 * **Source:** `include/uapi/linux/netfilter/nfnetlink_conntrack.h`
 */
import type { Ip } from '../model/ip.ts'
import type { Protocol } from '../model/port.ts'

export interface ConntrackEndpoint {
  readonly address: Ip
  readonly port: number
}

/** The source and destination of a connection's packets in one direction. */
export interface ConntrackTuple {
  readonly source: ConntrackEndpoint
  readonly destination: ConntrackEndpoint
}

/** One connection in the conntrack table. */
export interface ConntrackEntry {
  readonly protocol: Protocol
  /** The addresses and ports of the connection's first packet, before NAT. */
  readonly original: ConntrackTuple
  /** The addresses and ports of a reply as the server sends it, before NAT is reversed. */
  readonly reply: ConntrackTuple
  /** True for a closed TCP connection whose entry remains for late packets. Defaults to false. */
  readonly isOver?: boolean
  /** The conntrack entry expires if no packet arrives for this long. */
  readonly timeoutSeconds: number
}

/** A filter that selects connections, typically those to one VIP and optionally one backend. */
export interface ConntrackFilter {
  readonly protocol: Protocol
  /** The destination of the first packet, before DNAT. */
  readonly originalDestination: ConntrackEndpoint
  /**
   * The source of reply packets, which is the backend after DNAT. If absent, any backend matches.
   */
  readonly replySource?: ConntrackEndpoint
}

/** The connection tracking of one network namespace. */
export interface ConntrackApi {
  /** Returns the number of conntrack entries without a dump, or undefined if it is unavailable. */
  count(): Promise<number | undefined>
  /**
   * Lists the connections that match any filter. A connection that starts during the dump may be
   * missed.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  entries(flows: readonly ConntrackFilter[]): Promise<readonly ConntrackEntry[]>
  /**
   * Lists DNATed TCP connections that have not seen a reply yet. An attempt that the client has
   * abandoned stays listed for two more minutes. Before Linux 5.15 this dumps the whole table.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  unanswered(): Promise<readonly ConntrackEntry[]>
  /**
   * Lists the established TCP connections without NAT that one of these addresses has opened.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  direct(sources: readonly Ip[]): Promise<readonly ConntrackTuple[]>
  /**
   * Deletes the entries of these TCP connections, and returns the number that existed.
   *
   * @throws NavstarError `KERNEL_OPERATION_FAILED`
   */
  untrack(connections: readonly ConntrackTuple[]): Promise<number>
  /**
   * Deletes exactly the connections that match any filter.
   *
   * @returns the number of deleted entries, excluding entries that expired in the meantime
   * @throws NavstarError `KERNEL_OPERATION_FAILED`; some entries may already be deleted
   */
  delete(flows: readonly ConntrackFilter[]): Promise<number>
  /** Like {@link delete}, but only for DNATed TCP connections that have not seen a reply yet. */
  deleteUnanswered(flows: readonly ConntrackFilter[]): Promise<number>
  /**
   * Adds conntrack entries, without NAT, for TCP connections that are already established. A
   * connection is skipped if it is already tracked, or if its reply tuple belongs to another open
   * connection. If that tuple belongs to a closed connection, the old entry is replaced.
   *
   * @param connections the tuples in the direction from client to server
   * @returns the number of connections that were not tracked before
   * @throws NavstarError `KERNEL_OPERATION_FAILED`; some entries may already be created
   */
  track(connections: readonly ConntrackTuple[], timeoutSeconds: number): Promise<number>
}

export function matchesFilter(entry: ConntrackEntry, flow: ConntrackFilter): boolean {
  return (
    entry.protocol === flow.protocol &&
    isSameEndpoint(entry.original.destination, flow.originalDestination) &&
    (flow.replySource === undefined || isSameEndpoint(entry.reply.source, flow.replySource))
  )
}

function isSameEndpoint(left: ConntrackEndpoint, right: ConntrackEndpoint): boolean {
  return left.address === right.address && left.port === right.port
}

/** Formats a tuple as a key. */
export function formatTuple({ source, destination }: ConntrackTuple): string {
  return `${source.address} ${source.port} ${destination.address} ${destination.port}`
}
