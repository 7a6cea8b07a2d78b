/**
 * Finds the network namespace of a task or container on this node.
 *
 * Docker and Podman name a container's process, and a CNI runtime names its namespace. Mesos and
 * Nomad report only a task's addresses, so the namespace is the one that has one of them.
 *
 * **Source:** proc_pid_ns(5), proc_pid_net(5)
 */
import { readdir, readFile, stat } from 'node:fs/promises'
import { fallBack, ignoreError } from '../base/errors.ts'
import { openNamespace } from '../kernel/namespace.ts'
import { PROCESS_UNAVAILABLE } from '../kernel/procfs.ts'
import type { Link, RtnetlinkApi } from '../kernel/routes.ts'
import { listProcessesByNamespace } from '../kernel/sockets.ts'
import { type Ip, isIpv4, parseIp } from '../model/ip.ts'
import type { Task } from '../model/task.ts'
import type { LocalWorkloads } from './inputs.ts'

/** A network namespace on this node. */
export interface Namespace {
  /** Undefined for the host's own namespace. */
  readonly path: string | undefined
  /** A process of the task. Undefined if none is known. */
  readonly pid: number | undefined
}

export const HOST_NAMESPACE: Namespace = { path: undefined, pid: undefined }

/** The place from which a connection is tested. */
export interface Client {
  readonly kind: 'host' | 'task' | 'container'
  /** A name that `--from` accepts. */
  readonly name: string
  /** Undefined if the namespace was not found, for example because the task has just ended. */
  readonly namespace: Namespace | undefined
}

/** Shorter prefixes of a container id would match by accident. */
const MIN_ID_PREFIX_LENGTH = 8
/** At most this many namespaces with the same address are opened. */
const MAX_CANDIDATES = 64

/** Finds a task or container by its id, its name, its service or one of its addresses. Running tasks come first. */
export async function findClient(local: LocalWorkloads, name: string): Promise<Client | undefined> {
  const address = parseIp(name)
  const isNamed = (id: string) =>
    id === name || (name.length >= MIN_ID_PREFIX_LENGTH && id.startsWith(name))
  const tasks = [...local.tasks()].filter(
    (task) =>
      task.source !== 'services' &&
      (isNamed(task.id) ||
        listNames(task).includes(name) ||
        listOwnAddresses(task).some((each) => each === address)),
  )
  const running = tasks.filter(({ phase }) => phase !== 'other')
  const task = running.find(({ id }) => id === name) ?? running[0]
  if (task !== undefined) {
    const [kind, shown] =
      task.source === 'docker' ? (['container', task.name] as const) : (['task', task.id] as const)
    return { kind, name: shown, namespace: await findTaskNamespace(local, task) }
  }
  const container = await local.findContainer(name)
  if (container !== undefined)
    return { kind: 'container', name: container.name, namespace: await namespaceOf(container.pid) }
  const attachment = [...local.attachments()].find(
    ({ containerId, attached }) =>
      isNamed(containerId) || attached.some((each) => each.address === address),
  )
  if (attachment === undefined) return undefined
  const addresses = attachment.attached.map((each) => each.address)
  const namespace = await findNamespaceWithAddress(local, addresses)
  return { kind: 'container', name: attachment.containerId, namespace }
}

/** Lists a task's own names and those of its services, with and without the namespace. */
function listNames({ key, name, namespace, compose, ports }: Task): readonly string[] {
  const own = [name, ...(compose?.names ?? [])].flatMap((each) => [each, `${each}.${namespace}`])
  const vips = ports
    .flatMap((port) => port.vips)
    .flatMap(({ target }) => (target?.vip.kind === 'named' ? target.vip.name : []))
  return [key, ...own, ...vips]
}

/** Returns the addresses that a task has in a namespace of its own. */
export function listOwnAddresses({ addresses, ports, nodeIp }: Task): Ip[] {
  const reported = addresses.includes(nodeIp) ? [] : addresses
  return [...new Set([...reported, ...ports.flatMap((port) => port.localAddresses ?? [])])]
}

/** Returns undefined if the task has a namespace of its own, but no process or runtime names it. */
export async function findTaskNamespace(
  local: LocalWorkloads,
  task: Task,
): Promise<Namespace | undefined> {
  const container = task.source === 'docker' ? await local.findContainer(task.id) : undefined
  if (container !== undefined) return namespaceOf(container.pid)
  const addresses = listOwnAddresses(task)
  if (addresses.length > 0) return findNamespaceWithAddress(local, addresses)
  const isMapped = task.ports.some(
    ({ port, hostPort, localPort }) => localPort || (port && hostPort && port !== hostPort),
  )
  return isMapped || task.source === 'docker' ? undefined : HOST_NAMESPACE
}

/** Finds the namespace in which a link has one of the addresses. */
export async function findNamespaceWithAddress(
  local: LocalWorkloads,
  addresses: readonly Ip[],
): Promise<Namespace | undefined> {
  const path = [...local.attachments()].find(({ attached }) =>
    attached.some(({ address }) => addresses.includes(address)),
  )?.namespacePath
  const inode = path === undefined ? undefined : await inodeOf(path)
  const found: number[] = []
  for (const pids of await listProcessesByNamespace()) {
    // The newest process is the most likely to be the task, rather than its executor or a pause container.
    const pid = Number(pids.at(-1))
    const isFound =
      inode === undefined
        ? await hasAddress(pid, addresses)
        : inode === (await inodeOf(`/proc/${pid}/ns/net`))
    if (isFound) found.push(pid)
  }
  const pid = found.length > 1 ? await findLinkedToHost(found) : found[0]
  if (pid !== undefined) return namespaceOf(pid)
  return inode === undefined ? undefined : { path, pid: undefined }
}

/**
 * Of processes whose namespaces have the same address, returns the one that has a veth to this host.
 * The others belong to a nested runtime, or to a user who gave the address to a private namespace.
 */
async function findLinkedToHost(pids: readonly number[]): Promise<number | undefined> {
  const peers = await readMacs(undefined, (routes, { index, kind }) =>
    kind === 'veth' ? routes.vethPeerMac(index) : undefined,
  )
  for (const pid of pids.slice(0, MAX_CANDIDATES)) {
    const own = await readMacs(`/proc/${pid}/ns/net`, (_routes, { mac }) => mac)
    if ([...own].some((mac) => peers.has(mac))) return pid
  }
  return undefined
}

/** Collects one MAC address per link of a namespace. A link or namespace that is gone has none. */
async function readMacs(
  path: string | undefined,
  macOf: (routes: RtnetlinkApi, link: Link) => Promise<string | undefined> | string | undefined,
): Promise<Set<string>> {
  const namespace = await openNamespace(path).catch(ignoreError(...PROCESS_UNAVAILABLE))
  if (namespace === undefined) return new Set()
  try {
    const links = await namespace.routes.links()
    const macs = await Promise.allSettled(links.map((link) => macOf(namespace.routes, link)))
    return new Set(macs.flatMap((each) => (each.status === 'fulfilled' && each.value) || []))
  } finally {
    namespace.close()
  }
}

async function namespaceOf(pid: number): Promise<Namespace | undefined> {
  const path = `/proc/${pid}/ns/net`
  const inode = await inodeOf(path)
  if (inode === undefined) return undefined
  return { path: inode === (await inodeOf('/proc/self/ns/net')) ? undefined : path, pid }
}

/** Returns the name of a namespace that has its own configuration files in /etc/netns. */
export async function findNamespaceName(path = '/proc/self/ns/net'): Promise<string | undefined> {
  const inode = await inodeOf(path)
  for (const name of await readdir('/etc/netns').catch(fallBack([], 'ENOENT')))
    if (inode !== undefined && inode === (await inodeOf(`/run/netns/${name}`))) return name
  return undefined
}

async function inodeOf(path: string): Promise<number | undefined> {
  return (await stat(path).catch(ignoreError(...PROCESS_UNAVAILABLE)))?.ino
}

/** Returns false if the process has ended. */
async function hasAddress(pid: number, addresses: readonly Ip[]): Promise<boolean> {
  const read = (file: string) =>
    readFile(`/proc/${pid}/net/${file}`, 'latin1').catch(fallBack('', ...PROCESS_UNAVAILABLE))
  const own: (string | undefined)[] = []
  if (addresses.some(isIpv4)) {
    const routes = (await read('fib_trie')).matchAll(/-- (\S+)\n(?:\s+\/.*\n)*?\s+\/32 host LOCAL/g)
    own.push(...[...routes].map(([, address]) => address))
  }
  if (!addresses.every(isIpv4)) {
    const lines = (await read('if_inet6')).match(/^[\da-f]{32}/gm) ?? []
    own.push(...lines.map((hex) => parseIp(hex.replaceAll(/.{4}(?!$)/g, '$&:'))))
  }
  return addresses.some((address) => own.includes(address))
}
