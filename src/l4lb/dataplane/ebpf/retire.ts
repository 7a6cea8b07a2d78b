/**
 * Drains and removes the eBPF dataplane after a switch to another dataplane.
 *
 * First, the BPF programs that choose a backend for new connections are detached. Open connections
 * still need the BPF maps and the remaining programs, so these are removed later. The remaining
 * programs count traffic and make `getpeername()` return the VIP.
 *
 * This file looks only for pinned BPF objects, because no other BPF state outlives
 * the daemon. A cgroup program is detached by unpinning its BPF link.
 */
import { existsSync } from 'node:fs'
import { readdir, rm } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { NavstarError } from '../../../base/errors.ts'
import { type BpfMap, openPinnedMap } from '../../../kernel/bpf.ts'
import { canDestroySockets, destroySockets } from '../../../kernel/sockets.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import { parseServiceKey, type Service, serviceKeyOf } from '../../../model/vip.ts'
import type { DrainingDataplane, ServiceBackend } from '../dataplane.ts'
import { createSocketLookup, type SocketTracker } from './connections.ts'
import { SOCK_OPS_PROGRAM } from './ebpf.ts'
import { type EbpfPaths, LAYOUT_VERSION } from './loader.ts'

/** The pin names of the cgroup BPF links whose programs rewrite a VIP to a backend address. */
const TRANSLATING_LINKS: readonly string[] = ['connect4', 'connect6', 'sendmsg4', 'sendmsg6'].map(
  (program) => `link-${program}`,
)

/** Matches the names of navstar's bpffs subdirectories, one per BPF map format, such as `v2`. */
const VERSION = /^v\d+$/

/** Callbacks into the dataplane that replaces eBPF during a switch. */
interface Successor {
  /** Called just before the BPF programs are detached, while they still balance new connections. */
  beforeDetaching(): Promise<unknown>
  services(): Iterable<Service>
}

/** Drains and removes the eBPF dataplane after nftables or IPVS has replaced it. */
export class DrainingEbpf implements DrainingDataplane {
  readonly kind = 'ebpf'
  readonly #paths: EbpfPaths
  readonly #successor: Successor

  constructor(paths: EbpfPaths, successor: Successor) {
    this.#paths = paths
    this.#successor = successor
  }

  async handOverStaleFlows(): Promise<void> {
    await handOverFlows(this.#paths, this.#successor.services())
  }

  async isCountingConnections(): Promise<boolean> {
    const { pinDirectory } = this.#paths
    if (!isTrackingTcp(pinDirectory)) return false
    const backends = await withPinnedSocketMaps(pinDirectory, (sockets) => sockets.backends('tcp'))
    return backends !== undefined && backends.length > 0
  }

  async retire(): Promise<boolean> {
    const versions = await this.#versions()
    const pins = await Promise.all(
      versions.map(async (version) => {
        const found = await list(join(this.#paths.pinDirectory, version))
        return found.map((pin) => join(version, pin))
      }),
    )
    const links = pins.flat().filter((pin) => TRANSLATING_LINKS.includes(basename(pin)))
    if (links.length > 0) await this.#successor.beforeDetaching()
    for (const link of links) await this.#remove(link)
    return versions.length > 0
  }

  /**
   * Removes the remaining BPF programs and maps. TCP sockets are connected directly to their
   * backend, and their getpeername() then returns the backend instead of the VIP.
   */
  async sweep(): Promise<boolean> {
    await handOverFlows(this.#paths, [])
    for (const version of await this.#versions()) await this.#remove(version)
    return true
  }

  close(): void {
    // This object holds no handle.
  }

  async #versions(): Promise<readonly string[]> {
    return listPinDirectories(this.#paths.pinDirectory)
  }

  async #remove(name: string): Promise<void> {
    const path = join(this.#paths.pinDirectory, name)
    try {
      await rm(path, { recursive: true, force: true })
    } catch (cause) {
      throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt: `unpin ${path}`, cause })
    }
  }
}

/**
 * Lists the versioned subdirectories of the BPF pin directory, such as `v2`.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function listPinDirectories(pinDirectory: string): Promise<readonly string[]> {
  return (await list(pinDirectory)).filter((name) => VERSION.test(name))
}

async function list(directory: string): Promise<readonly string[]> {
  try {
    return await readdir(directory)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === 'ENOENT') return []
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: `list ${directory}`, cause })
  }
}

/**
 * Moves UDP flows from eBPF to nftables or IPVS after the load balancer has switched away from
 * eBPF. Local sockets are reconnected to their VIP, and the new load balancer then handles each
 * flow's next datagram.
 *
 * @param exempt services whose flows stay with eBPF, provided that the flow's backend still belongs
 * to the service
 */
async function handOverFlows(
  { cgroup, pinDirectory }: EbpfPaths,
  exempt: Iterable<Service>,
): Promise<void> {
  const services = new Map([...exempt].map((each) => [serviceKeyOf(each), each]))
  const isStale = ({ key, backend }: ServiceBackend) =>
    [parseServiceKey(key), ...(services.get(key)?.backends ?? [])].every(
      (each) => !isSameEndpoint(each, backend),
    )
  await withPinnedSocketMaps(pinDirectory, async (sockets) => {
    const targets = await sockets.findTargets(
      'udp',
      (await sockets.backends('udp')).filter(isStale),
    )
    if (targets.length > 0 && (await canDestroySockets()))
      await destroySockets(cgroup, 'udp', targets)
  })
}

/**
 * Counts the open TCP connections that the socket hooks sent to each backend, also if the hooks
 * have been retired since.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function countSocketHookConnections(
  pinDirectory: string,
  backends: readonly ServiceBackend[],
): Promise<readonly number[]> {
  const counts = isTrackingTcp(pinDirectory)
    ? await withPinnedSocketMaps(pinDirectory, (sockets) => sockets.count(backends))
    : undefined
  if (counts !== undefined) return counts
  const cause = 'the BPF programs on this host do not track TCP connections'
  throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'count open connections', cause })
}

function isTrackingTcp(pinDirectory: string): boolean {
  return existsSync(join(pinDirectory, LAYOUT_VERSION, `link-${SOCK_OPS_PROGRAM}`))
}

/** Calls `use` with the pinned maps that track sockets. Returns undefined if one is missing. */
async function withPinnedSocketMaps<T>(
  pinDirectory: string,
  use: (sockets: SocketTracker) => Promise<T>,
): Promise<T | undefined> {
  const maps: (BpfMap | undefined)[] = []
  try {
    for (const name of ['origins', 'flows', 'affinities', 'connections']) {
      const pin = join(pinDirectory, LAYOUT_VERSION, name)
      maps.push(existsSync(pin) ? await openPinnedMap(pin) : undefined)
    }
    const [origins, flows, affinities, connections] = maps
    if (!(origins && flows && affinities && connections)) return undefined
    return await use(createSocketLookup({ origins, flows, affinities, connections }))
  } finally {
    for (const map of maps) map?.close()
  }
}
