/**
 * The interface that the three dataplanes implement: eBPF, nftables and IPVS.
 *
 * The balancer reconciles a dataplane in three steps. `observe` reads the kernel, `diff.ts`
 * compares the result with the desired services, and `apply` writes the difference. `onChange`, `poll`
 * and `audit` then detect changes by other programs. The programmed state lives in the kernel, so
 * traffic keeps flowing while the daemon is down.
 */
import type { EntryCache } from '../../base/entry-cache.ts'
import type { NavstarError } from '../../base/errors.ts'
import type { CallerCounters } from '../../model/caller.ts'
import type {
  Backend,
  RejectedDestination,
  Service,
  ServiceKey,
  VipOptionName,
} from '../../model/vip.ts'

/** The kernel mechanisms that can serve VIPs. */
export type DataplaneKind = 'ebpf' | 'nftables' | 'ipvs'

/**
 * The dataplanes in order of preference. eBPF is first because it has the lowest cost. IPVS is
 * last, so `auto` selects it only if no other dataplane works.
 */
export const DATAPLANE_ORDER: readonly DataplaneKind[] = ['ebpf', 'nftables', 'ipvs']

/** True if the socket hooks leave a service to the table, for its retries or for the rules of a published port. */
export function needsNftables({ retry, aliasOf }: Service): boolean {
  return retry !== undefined || aliasOf !== undefined
}

/** One change to the kernel that brings a dataplane closer to the desired services. */
export type DataplaneOperation =
  /** Recreates missing or altered BPF programs, nftables tables, chains or routes. */
  | { readonly kind: 'repair'; readonly defects: readonly string[] }
  /** Creates or updates the service so that it has exactly these backends. */
  | { readonly kind: 'put'; readonly key: ServiceKey; readonly service: Service }
  | { readonly kind: 'remove'; readonly key: ServiceKey }
  /** Deletes BPF map entries or set elements that no longer belong to any service. */
  | { readonly kind: 'sweep'; readonly entries: number }

/** An operation that creates, updates or removes one service. */
export type ServiceChange = Extract<DataplaneOperation, { readonly key: ServiceKey }>

export function isServiceChange(operation: DataplaneOperation): operation is ServiceChange {
  return 'key' in operation
}

/** The result of one dataplane operation. It succeeded if `error` is absent. */
export interface ApplyOutcome {
  readonly operation: DataplaneOperation
  readonly error?: NavstarError
}

/** The daemon's cached view of the load-balanced services that are programmed in the kernel. */
export type ObservedServices = Pick<
  EntryCache<ServiceKey, Service>,
  'keys' | 'objects' | 'has' | 'isUpToDate' | 'orphans'
>

/** A kernel change that this daemon did not make. */
export interface KernelDrift {
  /** The changed object, such as `nftables navstar` or `link eth1`. */
  readonly subject: string
  /**
   * True if the changed kernel object is one that navstar created, such as its nftables table.
   * False if it belongs to the host, such as a network interface.
   */
  readonly isOwn: boolean
}

/** A VIP option that a dataplane ignores. */
export interface UnsupportedVipOption {
  readonly name: VipOptionName
  /** Explains to operators why the dataplane ignores the option. */
  readonly reason: string
}

/**
 * The kernel's counters for one backend of a service, since the backend was programmed. A field is
 * absent if the dataplane does not count it. A backend that this node has never used may have no
 * statistics at all.
 */
export interface BackendStats extends Pick<Backend, 'address' | 'port'> {
  /** The total number of TCP connections or UDP flows that were started. */
  readonly connections?: number
  readonly activeConnections?: number
  /** Connections whose handshake has not completed yet. */
  readonly pendingConnections?: number
  /**
   * Milliseconds since a TCP handshake with this backend last succeeded or failed. The timer also
   * restarts when a handshake begins while no other is in progress.
   */
  readonly quietMs?: number
  /**
   * The number of connection attempts to this backend that were refused or got no reply. The
   * nftables dataplane counts those without a reply only once the backend is out of rotation.
   */
  readonly failures?: number
  /**
   * Set if the backend recently refused a connection. The nftables and IPVS dataplanes use this
   * flag to trigger a health probe of the backend.
   */
  readonly isRefusing?: true
  readonly retransmits?: number
  /**
   * Bytes sent to the backend, counted when a connection closes. IPVS instead counts continuously
   * and includes packet headers.
   */
  readonly bytesToBackend?: number
  readonly bytesFromBackend?: number
  /** A histogram of handshake times. Bucket n counts times above 2ⁿ⁻¹ µs and up to 2ⁿ µs. */
  readonly connectTimes?: readonly number[]
}

/** A backend's address and port, with the key of the service (VIP, port, protocol) that uses it. */
export interface ServiceBackend {
  readonly key: ServiceKey
  readonly backend: Pick<Backend, 'address' | 'port'>
}

/** The counters of each service's backends. */
export type ServiceStats = ReadonlyMap<ServiceKey, readonly BackendStats[]>

/** A kernel mechanism that balances VIP traffic: eBPF, nftables or IPVS. */
export interface Dataplane {
  readonly kind: DataplaneKind
  readonly programmed: ObservedServices
  /** Returns the options of this service that the dataplane ignores. */
  unsupported(service: Service): readonly UnsupportedVipOption[]
  /** Returns an error for each kind of client that the dataplane cannot serve on this host. */
  problems?(): readonly NavstarError[]
  /** Reads the kernel's counters. @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED` */
  statistics(): Promise<ServiceStats>
  /**
   * Reads only the counters that reveal failing backends, such as refused and unanswered
   * connections. Called several times per second.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED`
   */
  healthCounters(): Promise<ServiceStats>
  /**
   * Reads the counters per client and VIP. Absent if the dataplane cannot tell clients apart. Idle
   * counters may be deleted only during this call, so it must be repeated until it returns none.
   *
   * @param nowMs the monotonic time
   * @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED`
   */
  callers?(nowMs: number): Promise<readonly CallerCounters[]>
  /**
   * Reads the counters of the connections and datagrams that the dataplane itself has refused.
   *
   * @throws NavstarError `BPF_MAP_FAILED`
   */
  rejections(): Promise<readonly RejectedDestination[]>
  /** True if the last `healthCounters` of the `ebpf` dataplane covered forwarded connections. */
  readonly isScanningConntrack?: boolean
  /**
   * Reads the services that are currently in the kernel, and caches them in {@link programmed}.
   *
   * @returns a message for each missing or altered program, chain or route that the dataplane needs
   * @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED`
   */
  observe(): Promise<readonly string[]>
  /**
   * Returns the backends that `observe` found in the kernel for a service. The result is meaningful
   * only until this process writes that service. Every active backend is reported with weight 1,
   * and draining backends may be omitted.
   */
  observedBackends?(key: ServiceKey): readonly Backend[]
  /** Applies operations and returns an outcome for each. A failure does not stop the rest. */
  apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]>
  /**
   * Returns those of `backends` that have an open TCP connection through this dataplane.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`, `BPF_MAP_FAILED`
   */
  connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]>
  /**
   * Counts the open TCP connections to each backend.
   *
   * @throws NavstarError as {@link connectedBackends}
   */
  openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]>
  /**
   * Terminates the connections to these backends. A local client gets a socket error at once, and
   * one on another machine when it next sends.
   */
  terminateConnections(backends: readonly ServiceBackend[]): Promise<void>
  /**
   * Terminates the flows of these services that do not lead to a current backend. Such a flow
   * either uses a removed backend, or is a UDP flow that started before the service had any
   * backend.
   */
  terminateStaleFlows(services: readonly Service[]): Promise<void>
  /**
   * Checks whether another program has changed the dataplane's kernel state. Returns true if the
   * state is still as this daemon programmed it.
   */
  audit(): Promise<boolean>
  /** Like `audit`, but only for BPF links and IPVS, whose changes the kernel does not report. */
  poll?(): Promise<boolean>
  /** True if `poll` may run during `apply`. */
  readonly isPollConcurrent?: boolean
  /** Calls the listener after another program changes kernel state that the dataplane reads. */
  onChange(listener: (change: KernelDrift) => void): void
  /**
   * Registers a listener for TCP activity. While clients keep opening connections to VIPs, or
   * keep being refused, it is called four or five times per second. The IPVS dataplane does not implement this method.
   */
  onTraffic?(listener: () => void): Promise<void>
  /** Releases this process's handles. The kernel keeps balancing traffic. */
  close(): Promise<void>
}
