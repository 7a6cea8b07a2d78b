/**
 * The entry point to the kernel's networking state: routes, nftables, IPVS, WireGuard, conntrack and
 * sysctls of one network namespace.
 *
 * The addon runs one native thread inside the namespace, which executes requests in order. This
 * file wraps the addon in typed interfaces. It encodes arguments as JSON, decodes the results, and
 * converts failures into `NavstarError`.
 */

import { NavstarError } from '../base/errors.ts'
import type { TcProgramApi } from './bpf.ts'
import type { ConntrackApi } from './conntrack.ts'
import type { IpvsApi } from './ipvs.ts'
import { readIpvsServices } from './ipvs.ts'
import { loadAddon, type NativeAddon } from './native.ts'
import type { NftablesApi, NftOperation } from './nftables.ts'
import {
  runKernelWrite as change,
  type KernelEvent,
  readKernel as read,
  toOutcomes,
} from './operation.ts'
import type { RtnetlinkApi } from './routes.ts'
import { abortSockets } from './sockets.ts'
import type { SysctlApi } from './sysctls.ts'
import { type WireguardApi, wrapWireguard } from './wireguard.ts'

/**
 * Provides access to the routes, nftables, IPVS and other kernel state of one network namespace.
 * Closing the handle also stops all change notifications that were started through it.
 */
export interface NetNamespace {
  readonly nftables: NftablesApi
  readonly routes: RtnetlinkApi
  readonly ipvs: IpvsApi
  readonly conntrack: ConntrackApi
  readonly sysctls: SysctlApi
  readonly wireguard: WireguardApi
  readonly linkPrograms: TcProgramApi
  readonly abortSockets: typeof abortSockets
  /**
   * Returns whether transmit checksum offload is enabled on a link. If `change` is given, sets the
   * offload to that value first.
   *
   * @throws NavstarError `KERNEL_OPERATION_FAILED`, for example if the link does not exist
   */
  checksumOffload(link: string, change?: boolean): Promise<boolean>
  /**
   * Calls the listener when links, addresses or routes change, or when another program changes the
   * nftables table that was passed to {@link openNamespace}.
   *
   * @param also `tunnels` adds changes to routing rules and neighbours
   */
  watch(listener: (event: KernelEvent) => void, also?: 'tunnels'): void
  /**
   * Reports changes to the given nftables tables. A table outside family inet is named with its
   * family, as in `ip filter`. The name `*` matches every table.
   */
  watchTables(tables: readonly string[], listener: (event: KernelEvent) => void): void
  /**
   * Reports changes to all nftables tables except navstar's own, and except `nat`, `mangle` and `raw` of
   * iptables. Docker changes `nat` or `raw` for most containers.
   */
  watchFirewalls(listener: (event: KernelEvent) => void): void
  /** Watches links and their addresses. */
  watchLinks(listener: (event: KernelEvent) => void): void
  /** Watches links, their addresses and their qdiscs. */
  watchQdiscsAndLinks(listener: () => void): void
  /** Watches per-link IP settings such as `forwarding`. New and deleted links count as changes. */
  watchNetconf(listener: () => void): void
  /** Returns the number by which BPF programs identify the namespace. It needs Linux 5.14. */
  cookie(): Promise<number | undefined>
  /**
   * Polls sysctls and calls the listener every `intervalMs` while one differs from its wanted value
   * or is unreadable. Polling runs on a native thread and does not wake Node.js otherwise.
   *
   * @returns a function that stops polling
   */
  pollSettings(wanted: Readonly<Record<string, string>>, poll: Poll): Promise<() => void>
  /**
   * Polls an nftables set, and calls the listener periodically while the set contains `element`.
   */
  pollElement(element: NftSetElement, poll: Poll): Promise<() => void>
  close(): void
}

/** The tables that {@link NetNamespace.watchFirewalls} ignores. */
const NO_FIREWALL = /^(\w+ )?navstar|^ip6? (nat|mangle|raw)$/

interface Poll {
  readonly intervalMs: number
  readonly listener: () => void
}

/** Identifies an element of an nftables set, in a table of family inet. */
export interface NftSetElement {
  readonly table: string
  readonly set: string
  readonly key: Uint8Array
}

/**
 * Opens a network namespace.
 *
 * @param path for example `/run/netns/blue`; defaults to the namespace of this process
 * @param table the nftables table whose changes `watch` reports
 * @param options `hasConntrackThread` runs conntrack requests on a second thread
 */
export async function openNamespace(
  path?: string,
  table = 'navstar',
  { hasConntrackThread = false }: { readonly hasConntrackThread?: boolean } = {},
): Promise<NetNamespace> {
  const native = await loadAddon().NetworkNamespace.open(path)
  const watches = new Watches()
  // Optionally open the namespace a second time, which gives conntrack requests a thread of their
  // own. Conntrack dumps are frequent and take 10 ms or more, and would delay other kernel writes.
  const conntrackNative = hasConntrackThread
    ? await loadAddon().NetworkNamespace.open(path)
    : native
  return {
    nftables: wrapNftables(native, path === undefined ? OWN_RULESET : new Map()),
    abortSockets,
    routes: wrapRoutes(native),
    ipvs: wrapIpvs(native),
    conntrack: wrapConntrack(conntrackNative),
    sysctls: wrapSysctls(native),
    wireguard: wrapWireguard(native),
    linkPrograms: wrapLinkPrograms(native),
    checksumOffload: (link, isOn) =>
      change(`change checksum offload of ${link}`, () => native.checksumOffload(link, isOn)),
    watch: (listener, also) => {
      const baseEvents = { routes: true, links: true, addresses: true, nftTables: [table] }
      const tunnelEvents = { rules: also === 'tunnels', neighbours: also === 'tunnels' }
      watches.add(native.watch({ ...baseEvents, ...tunnelEvents }, listener))
    },
    watchTables: (tables, listener) => {
      const options = { routes: false, links: false, addresses: false, nftTables: [...tables] }
      watches.add(native.watch(options, listener))
    },
    watchFirewalls: (listener) => {
      const options = { routes: false, links: false, addresses: false, nftTables: ['*'] }
      watches.add(
        native.watch(options, (event) => NO_FIREWALL.test(event.subject) || listener(event)),
      )
    },
    watchLinks: (listener) => {
      const options = { routes: false, links: true, addresses: true, nftTables: [] }
      watches.add(native.watch(options, listener))
    },
    watchQdiscsAndLinks: (listener) => {
      const options = { routes: false, links: true, addresses: true, qdiscs: true, nftTables: [] }
      watches.add(native.watch(options, listener))
    },
    watchNetconf: (listener) => {
      const options = {
        routes: false,
        links: false,
        addresses: false,
        netconf: true,
        nftTables: [],
      }
      watches.add(native.watch(options, listener))
    },
    cookie: async () =>
      (await readJson('the namespace cookie', () => native.cookie())) ?? undefined,
    pollSettings: (wanted, { intervalMs, listener }) =>
      watches.addWhenStarted(
        read('sysctls', () => native.pollSettings(wanted, intervalMs, listener)),
      ),
    pollElement: (element, { intervalMs, listener }) =>
      watches.addWhenStarted(
        read(`set ${element.set}`, () => native.pollElement(element, intervalMs, listener)),
      ),
    close: () => {
      watches.close()
      for (const each of new Set([native, conntrackNative])) each.close()
    },
  }
}

/**
 * Tracks the native threads that monitor a network namespace for changes, so that all of them can
 * be stopped together.
 */
class Watches {
  readonly #running = new Set<{ close(): void }>()
  #isClosed = false

  add(watch: { close(): void }): void {
    if (this.#isClosed) watch.close()
    else this.#running.add(watch)
  }

  /**
   * Waits until a thread that watches for kernel changes has started, and adds it to the threads
   * that `close` will stop. Returns a function that stops only this thread.
   */
  async addWhenStarted(starting: Promise<{ close(): void }>): Promise<() => void> {
    const watch = await starting
    this.add(watch)
    return () => {
      this.#running.delete(watch)
      watch.close()
    }
  }

  close(): void {
    this.#isClosed = true
    for (const watch of this.#running) watch.close()
  }
}

type NativeNamespace = Awaited<ReturnType<NativeAddon['NetworkNamespace']['open']>>

/**
 * Reads kernel state as JSON through navstar's native addon. The addon is trusted, so the JSON is
 * not validated.
 */
async function readJson<T>(object: string, request: () => Promise<string>): Promise<T> {
  return JSON.parse(await read(object, request)) as T
}

/** Shared by all handles of this process's own namespace. */
const OWN_RULESET: NftablesApi['desired'] = new Map()

/** Returns the tables that this process wants in its own namespace, as a script for `nft -f`. */
export function formatDesiredRuleset(): string {
  return [...OWN_RULESET.values()].sort().join('\n')
}

function wrapNftables(native: NativeNamespace, desired: NftablesApi['desired']): NftablesApi {
  const fail = (attempt: string) => (cause: unknown) => {
    throw new NavstarError('NFT_FAILED', { attempt, cause })
  }
  return {
    desired,
    load: (table, script) =>
      native.nftLoad(table, script).then(JSON.parse, fail(`load table ${table}`)),
    check: (script) => native.nftCheck(script).catch(fail('check the rules')),
    generation: () => read('the generation of nf_tables', () => native.nftGeneration()),
    table: async (name) =>
      (await readJson(`table ${name}`, () => native.nftTable(name))) ?? undefined,
    elements: ({ table, set, keyLength, valueLength }) =>
      read(`elements of ${table} ${set}`, () =>
        native.nftElements(table, set, keyLength, valueLength),
      ),
    transaction: async (operations) => {
      const text = JSON.stringify(operations.map(withoutElements))
      const failures = await native.nftTransaction(text, operations.flatMap(packedElements))
      const results = toOutcomes(operations, failures)
      return failures.length === 0 ? results : results.map((one) => ({ ...one, applied: false }))
    },
  }
}

/**
 * Strips the set elements from an nftables operation, because the addon receives them as separate
 * byte arrays rather than inside the JSON.
 */
function withoutElements(operation: NftOperation): object {
  if (!('keys' in operation)) return operation
  const { keys, values, ...rest } = operation
  return rest
}

function packedElements(operation: NftOperation): Uint8Array[] {
  return 'keys' in operation ? [operation.keys, operation.values ?? new Uint8Array()] : []
}

function wrapRoutes(native: NativeNamespace): RtnetlinkApi {
  return {
    links: () => readJson('links', () => native.links()),
    vethPeerMac: async (index) =>
      (await readJson('the peer of a veth', () => native.vethPeerMac(index))) ?? undefined,
    defaultRouteLinks: () => readJson('default routes', () => native.defaultRouteLinks()),
    addresses: () => readJson('addresses', () => native.addresses()),
    routes: (protocol) => readJson('routes', () => native.routes(protocol)),
    routesExcept: (protocols) => readJson('routes', () => native.routesExcept([...protocols])),
    paths: (destinations, source) =>
      readJson('routes', () => native.paths([...destinations], source)),
    rules: () => readJson('rules', () => native.rules()),
    neighbours: (links) => readJson('neighbours', () => native.neighbours(links && [...links])),
    applyRoutes: async (operations) =>
      toOutcomes(operations, await native.applyRoutes(JSON.stringify(operations))),
  }
}

function wrapLinkPrograms(native: NativeNamespace): TcProgramApi {
  return {
    attach: (options) =>
      change('attach a program to a link', () =>
        native.attachToLink(options).then(
          () => true,
          (error) => (error.errnoName === 'ENODEV' ? false : Promise.reject(error)),
        ),
      ),
    qdiscs: () => readJson('qdiscs', () => native.qdiscs()),
  }
}

function wrapIpvs(native: NativeNamespace): IpvsApi {
  return {
    version: () => read('version of IPVS', async () => (await native.ipvsVersion()) ?? undefined),
    observe: () => read('IPVS services', () => readIpvsServices(native)),
    apply: async (operations) =>
      toOutcomes(operations, await native.ipvsApply(JSON.stringify(operations))),
    tcpTimeoutSeconds: () => read('IPVS timeouts', () => native.ipvsTcpTimeout()),
    setTcpTimeout: (seconds) =>
      change('set IPVS timeouts', () => native.ipvsSetTcpTimeout(seconds)),
  }
}

function wrapConntrack(native: NativeNamespace): ConntrackApi {
  return {
    count: () =>
      read('the number of tracked connections', async () => {
        const [text] = await native.sysctlRead(['netfilter/nf_conntrack_count'])
        return text == null ? undefined : Number(text)
      }),
    entries: (flows) =>
      readJson('tracked connections', () => native.conntrackEntries(JSON.stringify(flows))),
    unanswered: () => readJson('unanswered connections', () => native.conntrackUnanswered()),
    direct: (sources) =>
      readJson('direct connections', () => native.conntrackDirect(JSON.stringify(sources))),
    untrack: (connections) =>
      change('untrack connections', () => native.conntrackUntrack(JSON.stringify(connections))),
    delete: (flows) =>
      change('delete tracked connections', () => native.conntrackDelete(JSON.stringify(flows))),
    deleteUnanswered: (flows) =>
      change('delete unanswered connections', () =>
        native.conntrackDeleteUnanswered(JSON.stringify(flows)),
      ),
    track: (connections, timeoutSeconds) =>
      change('track connections', () =>
        native.conntrackTrack(JSON.stringify(connections), timeoutSeconds),
      ),
  }
}

function wrapSysctls(native: NativeNamespace): SysctlApi {
  return {
    read: (names) =>
      read('network sysctls', async () => {
        const texts = await native.sysctlRead([...names])
        const pairs = names.map((name, index) => [name, texts[index]] as const)
        return new Map(pairs.flatMap(([name, text]) => (text == null ? [] : [[name, text]])))
      }),
    write: async (name, value) => {
      await change(`set net/${name} to ${value}`, () => native.sysctlWrite(name, value))
    },
  }
}
