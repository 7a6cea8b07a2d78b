/**
 * Finds and terminates the sockets of other processes, across network namespaces. The eBPF
 * dataplane translates a VIP once, at connect(), so moving a client off a removed backend means
 * destroying or reconnecting its socket.
 *
 * **Source:** `include/uapi/linux/sock_diag.h`, `SOCK_DESTROY`; proc(5), `/proc/[pid]/ns`
 */

import { readlinkSync } from 'node:fs'
import { glob, readdir, readFile } from 'node:fs/promises'
import type * as native from '../../native/addon/native.d.ts'
import { ignoreError } from '../base/errors.ts'
import { forEachYielding } from '../base/time-slice.ts'
import type { Ip } from '../model/ip.ts'
import type { Port, Protocol } from '../model/port.ts'
import type { ConntrackTuple } from './conntrack.ts'
import { formatTuple } from './conntrack.ts'
import { loadAddon } from './native.ts'
import { readKernel, runKernelWrite } from './operation.ts'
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

/** An open TCP connection, from the local socket to its peer. */
export interface OpenConnection extends ConntrackTuple {
  readonly cookie: number
  /** The time since the last segment from the peer. */
  readonly idleMs: number
  /** The processes in the socket's network namespace. */
  readonly pids: readonly string[]
}

/**
 * Lists the open TCP connections in every network namespace that has a process. The list is empty on a
 * kernel without sock_diag. `/proc/net/tcp` has the same data, but a busy host takes seconds to print it.
 *
 * @param filter.cgroup a cgroup2 directory; only the namespaces of its processes are searched
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function listOpenConnections({
  cgroup,
  minIdleMs = 0,
}: {
  readonly cgroup?: string | undefined
  readonly minIdleMs?: number
} = {}): Promise<readonly OpenConnection[]> {
  const members = cgroup === undefined ? undefined : await listCgroupProcesses(cgroup)
  const connections: OpenConnection[] = []
  for (const pids of await listProcessesByNamespace()) {
    if (members && !pids.some((pid) => members.has(pid))) continue
    const json = await readKernel('open connections', () =>
      inNamespaceOf(pids, (namespace) => namespace.openConnections(minIdleMs)),
    )
    for (const connection of JSON.parse(json ?? '[]')) connections.push({ ...connection, pids })
  }
  return connections
}

/**
 * Closes sockets like `ss --kill`, so that their programs get `ECONNABORTED`. Returns their number, which
 * is 0 on a kernel without `CONFIG_INET_DIAG_DESTROY`.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`
 */
export async function abortConnections(connections: readonly OpenConnection[]): Promise<number> {
  let count = 0
  for (const [pids, own] of Map.groupBy(connections, (each) => each.pids)) {
    const cookies = JSON.stringify(own.map(({ cookie }) => cookie))
    const abort = () => inNamespaceOf(pids, (namespace) => namespace.abortConnections(cookies))
    count += (await runKernelWrite('abort connections', abort)) ?? 0
  }
  return count
}

/** Like {@link abortConnections}, for the sockets with these tuples in any network namespace. */
export async function abortSockets(tuples: readonly ConntrackTuple[]): Promise<void> {
  const keys = new Set(tuples.map(formatTuple))
  await abortConnections(
    (await listOpenConnections()).filter((each) => keys.has(formatTuple(each))),
  )
}

/** Returns undefined if all of `pids` have exited, or if the kernel lacks the operation. */
async function inNamespaceOf<T>(
  pids: readonly string[],
  work: (namespace: native.NetworkNamespace) => Promise<T>,
): Promise<T | undefined> {
  for (const pid of pids) {
    const namespace = await loadAddon()
      .NetworkNamespace.open(`/proc/${pid}/ns/net`)
      .catch(ignoreError(...PROCESS_UNAVAILABLE))
    if (namespace)
      return work(namespace)
        .catch(ignoreError('SOCK_DIAG_NOT_SUPPORTED'))
        .finally(() => namespace.close())
  }
  return undefined
}

async function listCgroupProcesses(cgroup: string): Promise<ReadonlySet<string>> {
  const pids = new Set<string>()
  for await (const path of glob('**/cgroup.procs', { cwd: cgroup })) {
    // The cgroup may have ended, and a threaded one has no list of processes.
    const text = await readFile(`${cgroup}/${path}`, 'utf8').catch(
      ignoreError('ENOENT', 'ENODEV', 'ENOTSUP'),
    )
    for (const pid of text?.split('\n') ?? []) pids.add(pid)
  }
  return pids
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
