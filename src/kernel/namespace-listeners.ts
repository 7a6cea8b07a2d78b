/**
 * Finds the network namespace that has an address, and reads its TCP listeners. No packet is sent.
 *
 * **Source:** sock_diag(7). Unlike `/proc/net/tcp`, a dump of listeners walks no table of connections.
 */
import { readlinkSync } from 'node:fs'
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import { openNamespace } from './namespace.ts'
import { loadAddon } from './native.ts'
import { listProcessesByNamespace } from './sockets.ts'

/** Behind such a link, a virtual machine or a nested container may serve the namespace's address. */
const FORWARDING_LINKS: readonly (string | undefined)[] = ['tun', 'bridge']
const MAX_NAMESPACES = 2000

export class NamespaceListeners {
  /** The addresses of each namespace, by the `/proc` path of its first process. */
  #known: ReadonlyMap<string, readonly Ip[]> = new Map()

  /** Returns the paths of the namespaces that have each address. Containers can share an address. */
  async locate(addresses: ReadonlySet<Ip>): Promise<ReadonlyMap<Ip, readonly string[]>> {
    const groups = (await listProcessesByNamespace()).slice(0, MAX_NAMESPACES)
    const paths = groups.map(([pid]) => `/proc/${pid}/ns/net`)
    const hadCache = this.#known.size > 0
    const found = await this.#search(paths, addresses)
    if (found.size === addresses.size || !hadCache) return found
    // A namespace may have been read before it had its address.
    this.#known = new Map()
    return this.#search(paths, addresses)
  }

  /** Returns undefined if the namespace is gone, or if the kernel lacks sock_diag. */
  async read(path: string): Promise<readonly Endpoint[] | undefined> {
    try {
      const namespace = await loadAddon().NetworkNamespace.open(path)
      return JSON.parse(await namespace.listeners().finally(() => namespace.close()))
    } catch {
      return undefined
    }
  }

  async #search(paths: readonly string[], addresses: ReadonlySet<Ip>) {
    const known = new Map<string, readonly Ip[]>()
    const found = new Map<Ip, readonly string[]>()
    for (const path of paths) {
      // One unreadable namespace must not hide the listeners of the others.
      const own = this.#known.get(path) ?? (await readAddresses(path).catch(() => []))
      known.set(path, own)
      for (const address of own.filter((each) => addresses.has(each)))
        found.set(address, [...(found.get(address) ?? []), path])
    }
    this.#known = known
    return found
  }
}

/** Returns no addresses for a container whose sockets may be elsewhere. */
async function readAddresses(path: string): Promise<readonly Ip[]> {
  const isHost = readlinkSync(path) === readlinkSync('/proc/self/ns/net')
  const namespace = await openNamespace(path)
  try {
    const links = isHost ? [] : await namespace.routes.links()
    if (links.some(({ kind }) => FORWARDING_LINKS.includes(kind))) return []
    return (await namespace.routes.addresses()).map(({ address }) => address)
  } finally {
    namespace.close()
  }
}
