/**
 * Conntrack operations for the dataplanes that translate a connection at its first packet, nftables
 * and IPVS: counting connections per backend, deleting stale flows, and finding connection attempts
 * that a backend has not answered. It also prepares conntrack for a table that joins the socket hooks.
 */
import type { ConntrackApi, ConntrackEntry, ConntrackFilter } from '../../kernel/conntrack.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { listOpenConnections } from '../../kernel/sockets.ts'
import type { SysctlApi } from '../../kernel/sysctls.ts'
import { toPort } from '../../model/port.ts'
import {
  formatEndpoint,
  hasActiveBackend,
  parseServiceKey,
  type Service,
  type ServiceKey,
  serviceKeyOf,
} from '../../model/vip.ts'
import type { BackendStats, ServiceBackend } from './dataplane.ts'
import type { BackendCounts } from './handshakes.ts'

/**
 * Conntrack forgets a half-closed connection after 60 s by default, and a later answer is then not
 * translated back. kube-proxy raises the timeout to the same value.
 */
export const HALF_CLOSE_TIMEOUT = {
  name: 'netfilter/nf_conntrack_tcp_timeout_close_wait',
  value: '3600',
  reason: 'keeps the NAT of a half-closed connection until its answer arrives',
} as const

/** A longer timeout is kept. The sysctl exists only once a rule has made the kernel load conntrack. */
export async function isHalfCloseTimeoutShort(sysctls: SysctlApi): Promise<boolean> {
  const { name, value } = HALF_CLOSE_TIMEOUT
  return Number((await sysctls.read([name])).get(name) ?? value) < Number(value)
}

/** @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED` */
export async function raiseHalfCloseTimeout(sysctls: SysctlApi): Promise<void> {
  const { name, value } = HALF_CLOSE_TIMEOUT
  if (await isHalfCloseTimeoutShort(sysctls)) await sysctls.write(name, value)
}

/** Builds a conntrack filter that matches the connections through a VIP to one backend. */
export function backendFilter({ key, backend }: ServiceBackend): ConntrackFilter {
  const { protocol, address, port } = parseServiceKey(key)
  return { protocol, originalDestination: { address, port }, replySource: backend }
}

/**
 * Closes the local sockets whose TCP connections conntrack has translated to these backends. A client
 * that only waits would not notice the loss of its entry.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function abortClients(
  {
    conntrack,
    abortSockets,
  }: { readonly conntrack: Pick<ConntrackApi, 'entries'> } & Partial<
    Pick<NetNamespace, 'abortSockets'>
  >,
  backends: readonly ServiceBackend[],
): Promise<void> {
  const filters = backends.map(backendFilter).filter(({ protocol }) => protocol === 'tcp')
  const entries = filters.length > 0 ? await conntrack.entries(filters) : []
  const open = entries.flatMap(({ isOver, original }) => (isOver ? [] : original))
  if (open.length > 0) await abortSockets?.(open)
}

/** Counts the conntrack entries that lead to each backend, in the order of `backends`. */
export function countFlows(
  backends: readonly ServiceBackend[],
  entries: readonly ConntrackEntry[],
): readonly number[] {
  const byBackend = Map.groupBy(entries, ({ protocol, original, reply }) => {
    const { address, port } = original.destination
    return `${protocol}/${address}/${port} ${formatConntrackEndpoint(reply.source)}`
  })
  return backends.map(
    ({ key, backend }) => byBackend.get(`${key} ${formatEndpoint(backend)}`)?.length ?? 0,
  )
}

/**
 * Deletes the stale flows of these services: flows to a backend that the service no longer has, and
 * flows that started before the service had any backend. Conntrack would otherwise keep them for as
 * long as the client keeps sending. Flows to a draining backend are not stale. To flush a removed
 * service, pass it with an empty backend list.
 *
 * @returns the number of deleted entries
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function deleteStaleFlows(
  conntrack: Pick<ConntrackApi, 'entries' | 'delete'>,
  services: readonly Service[],
): Promise<number> {
  if (services.length === 0) return 0
  const byVip = new Map<string, Service>(services.map((each) => [serviceKeyOf(each), each]))
  const flows = services.map(({ protocol, address, port }) => {
    return { protocol, originalDestination: { address, port } }
  })
  const stale = (await conntrack.entries(flows)).filter((entry) => isStale(entry, byVip))
  if (stale.length === 0) return 0
  return conntrack.delete(
    stale.map(({ protocol, original, reply }) => ({
      protocol,
      originalDestination: original.destination,
      replySource: reply.source,
    })),
  )
}

/**
 * True if a conntrack entry for a VIP leads to none of the service's current backends. A flow that
 * started while the VIP had no backend was never DNATed. Such a flow counts as stale only once the
 * service has a backend that could take it.
 */
function isStale(
  { protocol, original, reply }: ConntrackEntry,
  byVip: ReadonlyMap<string, Service>,
): boolean {
  const { address, port } = original.destination
  const service = byVip.get(`${protocol}/${address}/${port}`)
  const replySource = formatConntrackEndpoint(reply.source)
  if (service === undefined) return false
  if (replySource === formatConntrackEndpoint(original.destination) && !hasActiveBackend(service))
    return false
  return service.backends.every((backend) => formatEndpoint(backend) !== replySource)
}

function formatConntrackEndpoint({ address, port }: ConntrackEntry['reply']['source']): string {
  return formatEndpoint({ address, port })
}

/**
 * The idle timeout of the conntrack entries that navstar inserts for already open TCP connections.
 * It exceeds the default TCP keepalive time of two hours.
 */
const TIMEOUT_SECONDS = 7_500

/**
 * Inserts conntrack entries for open TCP connections to backends, before the `ebpf` dataplane adds
 * its nftables table. The socket hooks work without conntrack, so the entries may be missing.
 *
 * Without them, NAT could give a new connection the same source port towards the same backend. The
 * backend could not distinguish the two connections, and both would break.
 *
 * @param path the network namespace that will perform NAT; defaults to that of this process
 * @returns the number of created entries
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function trackSockets(services: Iterable<Service>, path?: string): Promise<number> {
  const endpoints = new Set(
    [...services]
      .filter(({ protocol }) => protocol === 'tcp')
      .flatMap(({ backends }) => backends.map(formatEndpoint)),
  )
  const connections = (await listOpenConnections())
    .filter(({ destination }) => endpoints.has(formatEndpoint(destination)))
    .map(({ source, destination }) => ({ source, destination }))
  if (connections.length === 0) return 0
  const namespace = await openNamespace(path)
  try {
    return await namespace.conntrack.track(connections, TIMEOUT_SECONDS)
  } finally {
    namespace.close()
  }
}

/**
 * A poll skips the expensive conntrack dump if the number of conntrack entries is unchanged. Every
 * eighth such poll dumps the table anyway, in case entries were replaced.
 */
const READS_PER_FORCED_DUMP = 8

/**
 * Finds the TCP connections in conntrack that have not seen a reply yet. IPVS needs this only on a
 * host without nftables.
 *
 * Dumping conntrack takes milliseconds, because the kernel walks its whole table. Most dumps are
 * therefore skipped while the table's size is unchanged and the previous dump found no unanswered
 * connection.
 */
export class UnansweredReader {
  readonly #conntrack: Pick<ConntrackApi, 'count' | 'unanswered'>
  #pending: BackendCounts = new Map()
  #count: number | undefined
  #reads = 0

  constructor(conntrack: Pick<ConntrackApi, 'count' | 'unanswered'>) {
    this.#conntrack = conntrack
  }

  /**
   * Counts unanswered TCP connections per backend.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  async read(): Promise<BackendCounts> {
    const count = await this.#conntrack.count()
    const isQuiet = count !== undefined && count === this.#count && this.#pending.size === 0
    if (isQuiet && ++this.#reads % READS_PER_FORCED_DUMP !== 0) return this.#pending
    this.#pending = countPending(await this.#conntrack.unanswered())
    this.#count = count
    return this.#pending
  }
}

function countPending(entries: readonly ConntrackEntry[]): BackendCounts {
  const all = new Map<ServiceKey, Map<string, number>>()
  for (const { protocol, original, reply } of entries) {
    const { address } = original.destination
    const port = toPort(original.destination.port)
    if (protocol !== 'tcp' || port === undefined) continue
    const key = serviceKeyOf({ protocol, address, port })
    const counts = all.get(key) ?? new Map<string, number>()
    const endpoint = formatEndpoint(reply.source)
    all.set(key, counts.set(endpoint, (counts.get(endpoint) ?? 0) + 1))
  }
  return all
}

/** Returns the backends' statistics with each backend's number of unanswered TCP connections. */
export function addUnanswered(
  backends: readonly BackendStats[],
  counts: ReadonlyMap<string, number> | undefined,
): readonly BackendStats[] {
  if (counts === undefined) return backends
  return backends.map((each) => {
    return { ...each, pendingConnections: counts.get(formatEndpoint(each)) ?? 0 }
  })
}
