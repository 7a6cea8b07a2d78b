/**
 * Finds and terminates the sockets of other processes, across network namespaces. The eBPF
 * dataplane translates a VIP once, at connect(), so moving a client off a removed backend means
 * destroying or reconnecting its socket.
 *
 * **Source:** `include/uapi/linux/sock_diag.h`, `SOCK_DESTROY`; proc(5), `/proc/[pid]/ns`
 */

import { readlinkSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import type * as native from '../../native/addon/native.d.ts'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { forEachYielding } from '../base/time-slice.ts'
import type { Ip } from '../model/ip.ts'
import type { Port, Protocol } from '../model/port.ts'
import type { ConntrackEndpoint, ConntrackTuple } from './conntrack.ts'
import { loadAddon } from './native.ts'
import { PROCESS_UNAVAILABLE } from './procfs.ts'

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
export type DestroyedSocketCounts = Readonly<native.EndedSockets>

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
  return loadAddon().destroySockets({ cgroup, protocol, targets: nativeTargets })
}

/** Probes whether the kernel supports listing and destroying sockets through sock_diag. */
export async function canDestroySockets(): Promise<boolean> {
  return loadAddon()
    .tryDestroyingSockets()
    .then(
      () => true,
      () => false,
    )
}

/**
 * Lists the open TCP connections to these endpoints in every network namespace that has a process.
 * Each tuple is in the direction from client to server. The list is empty on a kernel without
 * sock_diag.
 *
 * `/proc/net/tcp` has the same data, but a busy host takes many seconds to print it, mostly for
 * sockets in TIME_WAIT.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function findOpenConnectionsTo(
  endpoints: Iterable<ConntrackEndpoint>,
): Promise<readonly ConntrackTuple[]> {
  const keyOf = ({ address, port }: ConntrackEndpoint) => `${address} ${port}`
  const wanted = new Set(Array.from(endpoints, keyOf))
  const connections: ConntrackTuple[] = []
  for (const pids of await listProcessesByNamespace()) {
    for (const connection of await listOpenConnections(pids))
      if (wanted.has(keyOf(connection.destination))) connections.push(connection)
  }
  return connections
}

/** Lists the connections in the namespace of the first of `pids` that is still running. */
async function listOpenConnections(pids: readonly string[]): Promise<ConntrackTuple[]> {
  const { NetworkNamespace } = loadAddon()
  for (const pid of pids) {
    const namespace = await NetworkNamespace.open(`/proc/${pid}/ns/net`).catch(
      ignoreError(...PROCESS_UNAVAILABLE),
    )
    if (namespace === undefined) continue
    try {
      return JSON.parse(await namespace.openConnections())
    } catch (cause) {
      if ((cause as NodeJS.ErrnoException).code === 'SOCK_DIAG_NOT_SUPPORTED') return []
      throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'list open connections', cause })
    } finally {
      namespace.close()
    }
  }
  return []
}

/** Returns the PIDs of all processes, grouped by network namespace. */
export async function listProcessesByNamespace(): Promise<readonly (readonly string[])[]> {
  const processes: { readonly pid: string; readonly namespace: string }[] = []
  await forEachYielding(await readdir('/proc'), (pid) => {
    try {
      if (/^\d+$/.test(pid)) processes.push({ pid, namespace: readlinkSync(`/proc/${pid}/ns/net`) })
    } catch {
      // The process has exited since it was listed.
    }
  })
  const groups = Map.groupBy(processes, ({ namespace }) => namespace).values()
  return Array.from(groups, (group) => group.map(({ pid }) => pid))
}
