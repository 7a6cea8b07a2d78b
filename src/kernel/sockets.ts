/**
 * Finds and terminates the sockets of other processes, across network namespaces. The eBPF
 * dataplane translates a VIP once, at connect(), so moving a client off a removed backend means
 * destroying or reconnecting its socket. Open TCP connections are listed from `/proc`.
 *
 * **Source:** `include/uapi/linux/sock_diag.h`, `SOCK_DESTROY`;
 * `Documentation/networking/proc_net_tcp.rst`; proc(5), `/proc/[pid]/ns`
 */

import { readdir, readFile, readlink } from 'node:fs/promises'
import type * as native from '../../native/addon/native.d.ts'
import { familyOf, type Ip, readIp, writeIp } from '../model/ip.ts'
import type { Port, Protocol } from '../model/port.ts'
import type { ConntrackEndpoint, ConntrackTuple } from './conntrack.ts'
import { loadNativeAddon } from './native.ts'

/** The remote address of a connected socket. */
interface SocketPeer {
  readonly address: Ip
  readonly port: Port
}

/** Identifies a socket that is to be destroyed, or reconnected to a different remote address. */
export interface SocketDestroyRequest {
  /** The kernel's socket cookie, unique since boot. 0 selects every socket with this peer. */
  readonly cookie: bigint
  /**
   * The expected remote address. The socket is skipped if it is now connected to a different one.
   */
  readonly peer: SocketPeer
  /**
   * UDP only: reconnects the socket to this peer, without an error for the application. If this is
   * the current peer, the socket is left unchanged, even if a request with cookie 0 selects it.
   */
  readonly reconnectTo?: SocketPeer
}

/** The numbers of reconnected and destroyed sockets. */
export type DestroyedSocketCounts = Readonly<native.ReconnectedAndDestroyedSocketCounts>

/**
 * Forcibly closes sockets of other processes. The application gets `ECONNABORTED`, and a TCP peer
 * gets a reset. A UDP socket with `reconnectTo` is connected to that new address instead. That
 * requires a process in `cgroup` that has the socket open, and ptrace permission for it; otherwise
 * the socket is closed too.
 *
 * @param cgroup a cgroup2 directory; the network namespaces of its processes are searched
 * @throws Error with a `code` such as `SOCK_DIAG_NOT_SUPPORTED`; some sockets may be destroyed
 */
export async function destroySockets(
  cgroup: string,
  protocol: Protocol,
  targets: readonly SocketDestroyRequest[],
): Promise<DestroyedSocketCounts> {
  const nativeTargets = targets.map((target) => {
    const { cookie, peer } = target
    return target.reconnectTo ? { cookie, peer, anew: target.reconnectTo } : { cookie, peer }
  })
  return loadNativeAddon().destroySockets({ cgroup, protocol, targets: nativeTargets })
}

/** Probes whether the kernel supports listing and destroying sockets through sock_diag. */
export async function canDestroySockets(): Promise<boolean> {
  return loadNativeAddon()
    .tryDestroyingSockets()
    .then(
      () => true,
      () => false,
    )
}

/** TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2 and TCP_CLOSE_WAIT of `net/tcp_states.h`. */
const OPEN_STATES: ReadonlySet<string> = new Set(['01', '04', '05', '08'])

/** The prefix of an IPv4-mapped address (::ffff:0:0/96) as `/proc/net/tcp6` prints it. */
const MAPPED_PREFIX = '0000000000000000FFFF0000'

/**
 * Lists the open TCP connections to these endpoints in every network namespace that has a process.
 * Each tuple is in the direction from client to server.
 */
export async function findOpenConnectionsTo(
  endpoints: Iterable<ConntrackEndpoint>,
): Promise<readonly ConntrackTuple[]> {
  const wanted = new Map<string, ConntrackEndpoint>()
  for (const endpoint of endpoints) {
    const text = formatProcEndpoint(endpoint)
    wanted.set(text, endpoint)
    if (familyOf(endpoint.address) === 4) wanted.set(`${MAPPED_PREFIX}${text}`, endpoint)
  }
  const connections: ConntrackTuple[] = []
  for (const pids of await listProcessesByNamespace()) {
    for (const name of ['tcp', 'tcp6']) {
      connections.push(...parseConnections(await readTable(name, pids), wanted))
    }
  }
  return connections
}

/**
 * Reads a socket list such as `/proc/<pid>/net/tcp`, using the first of `pids` that is still
 * running. Returns an empty string if the file is missing, as `tcp6` is on a host without IPv6.
 */
async function readTable(name: string, pids: readonly string[]): Promise<string> {
  for (const pid of pids) {
    const table = await readFile(`/proc/${pid}/net/${name}`, 'latin1').catch(() => undefined)
    if (table !== undefined) return table
  }
  return ''
}

function parseConnections(
  table: string,
  wanted: ReadonlyMap<string, ConntrackEndpoint>,
): ConntrackTuple[] {
  return table.split('\n').flatMap((line) => {
    const [, local = '', remote = '', state = ''] = line.trim().split(' ')
    const destination = OPEN_STATES.has(state) ? wanted.get(remote) : undefined
    return destination === undefined ? [] : [{ source: parseProcEndpoint(local), destination }]
  })
}

/** Returns the PIDs of all processes, grouped by network namespace. */
export async function listProcessesByNamespace(): Promise<readonly (readonly string[])[]> {
  const processes: { readonly pid: string; readonly namespace: string }[] = []
  for (const pid of await readdir('/proc')) {
    if (!/^\d+$/.test(pid)) continue
    // The `/proc` symlink is unreadable if the process has exited since it was listed.
    const namespace = await readlink(`/proc/${pid}/ns/net`).catch(() => undefined)
    if (namespace !== undefined) processes.push({ pid, namespace })
  }
  const groups = Map.groupBy(processes, ({ namespace }) => namespace).values()
  return Array.from(groups, (group) => group.map(({ pid }) => pid))
}

/** Formats like `/proc/net/tcp`, with little-endian words: 127.0.0.1:8080 is `0100007F:1F90`. */
function formatProcEndpoint({ address, port }: ConntrackEndpoint): string {
  const bytes = Buffer.alloc(familyOf(address) === 4 ? 4 : 16)
  writeIp(address, bytes, 0)
  const number = port.toString(16).padStart(4, '0')
  return `${bytes.swap32().toString('hex')}:${number}`.toUpperCase()
}

/** Parses an endpoint of `/proc/net/tcp`, such as `0100007F:1F90`. */
export function parseProcEndpoint(text: string): ConntrackEndpoint {
  const [address = '', port = ''] = text.split(':')
  const isMapped = address.length === 32 && address.startsWith(MAPPED_PREFIX)
  const bytes = Buffer.from(
    isMapped ? address.slice(MAPPED_PREFIX.length) : address,
    'hex',
  ).swap32()
  return {
    address: readIp(bytes, 0, bytes.length as 4 | 16) satisfies Ip,
    port: parseInt(port, 16),
  }
}
