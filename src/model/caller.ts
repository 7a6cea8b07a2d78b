/**
 * The clients of VIPs, as the dataplanes count them and as discovery knows them. The monitor joins
 * the two to name the task behind a connection.
 */
import type { Ip } from './ip.ts'
import type { ServiceKey } from './vip.ts'

/** What a dataplane knows about a client. It may know nothing. */
export interface ClientIdentity {
  /** The source address, or the addresses of the client's network namespace unless it is the host's. */
  readonly addresses: readonly Ip[]
  /** The path of the client's cgroup, e.g. `/system.slice/cron.service`. */
  readonly cgroup?: string | undefined
}

/** Counters of the kernel for one client and one VIP. A pair may have several, which add up. */
export interface CallerCounters {
  /** Identifies the counters across readings. */
  readonly id: string
  readonly client: ClientIdentity
  readonly key: ServiceKey
  /** TCP connection attempts and new UDP flows, including those that failed. */
  readonly attempts: number
  readonly failures: number
}

/**
 * The kernel's counters of a client are deleted after this long without a connection. It exceeds the
 * timeout of a TCP handshake, and is no common period of scheduled jobs.
 */
export const CALLER_IDLE_MS = 200_000

/** A running container of Docker or Podman. It need not be a task. */
export interface LocalContainer {
  /** The full id, which is also part of the container's cgroup path. */
  readonly id: string
  readonly name: string
  /** The addresses on all networks, including bridges that only this host can reach. */
  readonly addresses: readonly Ip[]
}
