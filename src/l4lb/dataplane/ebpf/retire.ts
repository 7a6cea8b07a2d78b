/**
 * Drains and removes the eBPF dataplane after a switch to another dataplane.
 *
 * First, the BPF programs that choose a backend for new connections are detached. Open connections
 * still need the BPF maps and the remaining programs, so these are removed later. The remaining
 * programs count traffic, make `getpeername()` return the VIP, and translate forwarded packets.
 *
 * This file looks only for pinned BPF objects and tc filters, because no other BPF state outlives
 * the daemon. A cgroup program is detached by unpinning its BPF link.
 */
import { existsSync } from 'node:fs'
import { readdir, rm } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { NavstarError } from '../../../base/errors.ts'
import { type BpfMap, openPinnedMap } from '../../../kernel/bpf.ts'
import type { NetworkNamespaceHandle } from '../../../kernel/namespace.ts'
import { canDestroySockets, destroySockets } from '../../../kernel/sockets.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import { parseServiceKey, type Service, serviceKeyOf } from '../../../model/vip.ts'
import type { DrainingDataplane, ServiceKeyAndBackend } from '../dataplane.ts'
import { createBackendSocketLookup } from './connections.ts'
import { ForwardedConnectionTable } from './forwarded-flows.ts'
import { BPF_MAP_LAYOUT_VERSION, type EbpfCgroupAndPinPaths } from './loader.ts'

/** The pin names of the cgroup BPF links whose programs rewrite a VIP to a backend address. */
const TRANSLATING_LINKS: readonly string[] = ['connect4', 'connect6', 'sendmsg4', 'sendmsg6'].map(
  (program) => `link-${program}`,
)

/**
 * The bpffs file names of the pinned tc programs. Deleting these pins stops the daemon from
 * attaching the programs to new interfaces.
 */
const LINK_PROGRAMS: readonly string[] = ['program-enter', 'program-leave']

/** Matches the names of navstar's bpffs subdirectories, one per BPF map format, such as `v2`. */
const VERSION = /^v\d+$/

/** The kernel interface that is needed to detach tc programs. */
export type TcProgramDetachApi = Pick<NetworkNamespaceHandle, 'routes' | 'linkPrograms' | 'close'>

/** Callbacks into the dataplane that replaces eBPF during a switch. */
interface Successor {
  /** Called just before the BPF programs are detached, while they still balance new connections. */
  beforeDetaching(): Promise<unknown>
  services(): Iterable<Service>
}

/** Drains and removes the eBPF dataplane after nftables or IPVS has replaced it. */
export class DrainingEbpfDataplane implements DrainingDataplane {
  readonly kind = 'ebpf'
  readonly #paths: EbpfCgroupAndPinPaths
  readonly #successor: Successor
  readonly #namespace: TcProgramDetachApi

  /**
   * @param namespace a handle to the host's network namespace. The caller must not close the
   * handle, because this object closes it.
   */
  constructor(paths: EbpfCgroupAndPinPaths, successor: Successor, namespace: TcProgramDetachApi) {
    this.#paths = paths
    this.#successor = successor
    this.#namespace = namespace
  }

  handOverStaleFlows(): Promise<void> {
    return handOverFlows(this.#paths, this.#successor.services())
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
    // Disable the tc programs, which balance packets on interfaces, before the cgroup programs,
    // which balance local sockets. Otherwise the tc programs would take over new local connections
    // and apply NAT to them. The translated source ports could collide with connections that are
    // already open to the same backend.
    for (const pin of pins.flat().filter((each) => LINK_PROGRAMS.includes(basename(each)))) {
      await this.#remove(pin)
    }
    await this.#withMaps('links', async (map) => {
      const { keys } = await map.dump()
      if (keys.length > 0) await map.delete(keys)
    })
    for (const link of links) await this.#remove(link)
    return versions.length > 0
  }

  /**
   * Removes the remaining BPF programs and maps, unless a forwarded connection still needs the tc
   * programs. Local TCP sockets do not delay the removal, because they are connected directly to
   * their backend. Their getpeername() then returns the backend instead of the VIP.
   */
  async sweep(): Promise<boolean> {
    let isInUse = false
    await this.#withMaps('tracked', async (map) => {
      isInUse ||= await new ForwardedConnectionTable(map).isInUse()
    })
    if (isInUse) return false
    await handOverFlows(this.#paths, [])
    await this.#detachFromLinks()
    for (const version of await this.#versions()) await this.#remove(version)
    return true
  }

  close(): void {
    this.#namespace.close()
  }

  async #detachFromLinks(): Promise<void> {
    const { routes, linkPrograms } = this.#namespace
    const links = await routes.links()
    const results = await linkPrograms.detach(links.map(({ index }) => index))
    const failed = results.find(({ errno }) => errno !== 0)
    if (failed === undefined) return
    const attempt = 'detach programs from links'
    throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause: failed.name })
  }

  /**
   * Calls `use` with each pinned BPF map called `name`. There can be one for each navstar version
   * that has left pins in bpffs.
   */
  async #withMaps(name: string, use: (map: BpfMap) => Promise<void>): Promise<void> {
    for (const version of await this.#versions()) {
      const path = join(this.#paths.pinDirectory, version, name)
      if (!existsSync(path)) continue
      const map = await openPinnedMap(path)
      try {
        await use(map)
      } finally {
        map.close()
      }
    }
  }

  async #versions(): Promise<readonly string[]> {
    return listBpfPinVersionDirectories(this.#paths.pinDirectory)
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
export async function listBpfPinVersionDirectories(
  pinDirectory: string,
): Promise<readonly string[]> {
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
 * eBPF. Local sockets are reconnected to their VIP, and forwarded flows are deleted from the BPF
 * connection table. The new load balancer then handles each flow's next datagram.
 *
 * @param exempt services whose flows stay with eBPF, provided that the flow's backend still belongs
 * to the service
 */
async function handOverFlows(
  { cgroup, pinDirectory }: EbpfCgroupAndPinPaths,
  exempt: Iterable<Service>,
): Promise<void> {
  const services = new Map([...exempt].map((each) => [serviceKeyOf(each), each]))
  const isStale = ({ key, backend }: ServiceKeyAndBackend) =>
    [parseServiceKey(key), ...(services.get(key)?.backends ?? [])].every(
      (each) => !isSameEndpoint(each, backend),
    )
  const maps: (BpfMap | undefined)[] = []
  try {
    for (const name of ['tracked', 'origins', 'flows', 'affinities', 'connections']) {
      const pin = join(pinDirectory, BPF_MAP_LAYOUT_VERSION, name)
      maps.push(existsSync(pin) ? await openPinnedMap(pin) : undefined)
    }
    const [tracked, origins, flows, affinities, connections] = maps
    const forwarded = tracked && new ForwardedConnectionTable(tracked)
    await forwarded?.end('udp', (await forwarded.members('udp')).filter(isStale))
    if (!(origins && flows && affinities && connections)) return
    const sockets = createBackendSocketLookup({ origins, flows, affinities, connections })
    const targets = await sockets.findTargets(
      'udp',
      (await sockets.backends('udp')).filter(isStale),
    )
    if (targets.length > 0 && (await canDestroySockets()))
      await destroySockets(cgroup, 'udp', targets)
  } finally {
    for (const map of maps) map?.close()
  }
}
