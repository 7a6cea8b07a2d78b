/**
 * Keeps `navstar-dns` running and configured.
 *
 * The server's whole configuration is a set of key-value entries: zones, DNS records and aliases
 * from `zones/`, plus the listen addresses and forwarding rules that this file derives from the
 * options. A reconciler sends the entries that differ, and starts the server if none is running. A
 * long poll on the control socket reveals at once when the server exits or another client changes
 * it.
 */

import { join } from 'node:path'
import { sleepUntilNextPeriod } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { CacheEntry } from '../../base/entry-cache.ts'
import { NavstarError } from '../../base/errors.ts'
import { runLoop } from '../../base/health.ts'
import { createReconciler, type ReconcileStatus } from '../../base/reconciler.ts'
import { syncRows, Table } from '../../base/table.ts'
import { type Endpoint, parseEndpoint } from '../../model/endpoint.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { DNS_PORT, type DnsOptions } from '../config.ts'
import { flushDnsName, type NameExplanation, traceDnsQuery } from '../explain.ts'
import { dnsMetrics } from '../metrics.ts'
import { toAdvertisedAddress } from '../resolver/listen-addresses.ts'
import {
  deriveUpstreamTimeoutMs,
  findSearchDomains,
  formatNameserver,
  type HostResolvers,
  isWrittenByNavstar,
  RESOLV_CONF_PATH,
  readHostResolvers,
  readOriginalResolvConf,
  readSearchDomains,
  tryReadText,
} from '../resolver/resolv-conf.ts'
import { findWantedVip, listVipSpellings, toSearchEntry, VIP_ZONES } from '../zones/short-names.ts'
import {
  type DnsListenerStatus,
  type DnsQuestion,
  type DnsServerStatus,
  sendControl,
  tryReadStatus,
} from './client.ts'
import { rejectAsDown, replaceDnsServer, stopDnsServer } from './process.ts'
import { type DnsConfigTable, DnsSync } from './sync.ts'

interface ServerHealth {
  /** The state of each listen address. Empty while no server is running. */
  readonly addresses: readonly DnsListenerStatus[]
}

/** The daemon's handle on the `navstar-dns` process. */
export interface DnsServer {
  /** Asks `navstar-dns` for the state of its listening sockets. */
  inspect(): Promise<ServerHealth>
  /** Shows whether `navstar-dns` has received its complete, current configuration. */
  readonly status: ReconcileStatus
  /** Returns one line per configuration change that has not been sent to `navstar-dns` yet. */
  preview(): Promise<readonly string[]>
  /** Resolves a DNS name and reports how the answer was found; see {@link traceDnsQuery}. */
  explain(question: DnsQuestion): Promise<NameExplanation>
  /** Removes a name and its subdomains from the DNS cache; see {@link flushDnsName}. */
  flush(name: string): Promise<number>
  /**
   * Waits up to a minute until a client fails to resolve one of these VIP names, such as
   * `db.marathon`, in any of its spellings. Returns the failures per name since the previous call.
   * The result also has other nonexistent VIP names that clients look up repeatedly.
   *
   * @throws Error if no server runs or if the signal aborts
   */
  watchFailedLookups(
    vips: readonly string[],
    signal: AbortSignal,
  ): Promise<ReadonlyMap<string, number>>
}

interface DnsServerDependencies {
  readonly zoneEntries: DnsConfigTable
  /** The entries that give Compose projects their own names. */
  readonly projectEntries?: DnsConfigTable
  /** Resolves once the first attempt to join the cluster has ended, even without success. */
  readonly whenJoinSettled?: Promise<void> | undefined
}

/**
 * The minimum time between two reads of the `navstar-dns` configuration that are triggered by its
 * change notifications.
 */
const AUDIT_PAUSE_MS = 1000
const MAX_BACKOFF_MS = 5_000
const HOST_RESOLVER_POLL_MS = 5_000
/** The suffix of the default forwarding rule, which matches every name. */
const ROOT_ZONE = '.'
/** The rule for {@link HostResolvers.bypassServers}. Its suffix matches no real name. */
const RESOLVED_BYPASS_SUFFIX = 'resolved-bypass.navstar.invalid'

/**
 * Starts `navstar-dns` unless it is already running, and keeps its configuration up to date until
 * `ctx.scope` closes. The server keeps running after that. If `options.listen` is empty, a server
 * left over from a previous run of the daemon is stopped.
 *
 * @param zoneEntries the DNS zones and records to serve, keyed by `<table> <key>`. Entries that the
 * server had before the daemon started are not removed until this table is fully loaded.
 * @returns after the first attempt to configure the server has succeeded or failed
 * @throws NavstarError `CONFIG_INVALID`
 */
export async function superviseDnsServer(
  ctx: Omit<DaemonContext, 'state'>,
  options: DnsOptions,
  { zoneEntries, projectEntries, whenJoinSettled }: DnsServerDependencies,
): Promise<DnsServer> {
  const { clock, health, scope, registry } = ctx
  const log = ctx.log.child('dns')
  const isService = options.serviceDirectory !== undefined
  const directory = options.serviceDirectory ?? join(ctx.stateDirectory, 'dns')
  const settings = new Table<string, CacheEntry>()
  const tables = [zoneEntries, settings, ...(projectEntries ? [projectEntries] : [])]
  const sync = new DnsSync(
    directory,
    tables,
    isService ? rejectAsDown : () => replaceDnsServer(directory, clock),
  )
  const reconciler = createReconciler({ ...ctx, log }, sync, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'DNS_SYNC_FAILED',
    driftMessage: 'navstar-dns was restarted or changed externally',
  })
  const readStatus = () => tryReadStatus(directory)
  const readHealth = async (): Promise<ServerHealth> => {
    const status = await readStatus()
    if (status === undefined) return { addresses: [] }
    const addresses = status.listeners.map((each) => ({
      ...each,
      address: toAdvertisedAddress(each.address),
    }))
    return { addresses }
  }
  const server: DnsServer = {
    inspect: readHealth,
    get status() {
      return reconciler.status
    },
    preview: () => (options.listen.length === 0 ? Promise.resolve([]) : sync.preview()),
    explain: (question) => traceDnsQuery(directory, question),
    flush: (name) => flushDnsName(directory, name),
    watchFailedLookups: async (vips, signal) => {
      const names = new Map(vips.map((vip) => [vip, listVipSpellings(vip, options.domain)]))
      const request = {
        watchFailures: [...VIP_ZONES.map((zone) => `*.${zone}`), ...[...names.values()].flat()],
      }
      const { failures = {} } = await sendControl(directory, request, signal)
      const counts = new Map(Object.entries(failures))
      // One lookup can try several spellings, because of the client's search domains.
      const countOf = (all: readonly string[]) =>
        Math.max(...all.map((name) => counts.get(name) ?? 0))
      const searched = counts.size > 0 ? findSearchDomains(await tryReadText(RESOLV_CONF_PATH)) : []
      const unknown = [...counts].flatMap(([name, count]) => {
        const vip = findWantedVip(name, searched)
        return vip === undefined ? [] : [[vip, count] as const]
      })
      return new Map([...unknown, ...[...names].map(([vip, all]) => [vip, countOf(all)] as const)])
    },
  }
  if (options.migration === 'blocked') return server
  if (options.listen.length === 0 && isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH))) {
    const hint = 'run navstar host resolver uninstall'
    log.warn('resolv.conf points to navstar, but DNS has no listen address', { hint })
  }
  if (options.listen.length === 0 && !isService) {
    const running = await readStatus()
    if (running !== undefined) stopDnsServer(running)
    return server
  }
  for (const table of tables) {
    scope.defer(
      table.onChange(({ keys }) => {
        sync.markDirty(keys)
        reconciler.wake()
      }),
    )
  }
  await maintainSettings(ctx, options, settings)
  void whenJoinSettled?.then(() => {
    sync.markJoinSettled()
    reconciler.wake()
  })
  dnsMetrics(registry, readStatus)
  reconciler.start(scope)
  await reconciler.waitForRound()
  scope.run(async (signal) => {
    for (;;) {
      await sync.waitForChange(signal)
      await sleepUntilNextPeriod(clock, AUDIT_PAUSE_MS, signal)
      reconciler.auditSoon()
    }
  })
  watchServer(health, readStatus)
  return server
}

/**
 * Fills `settings` with the DNS listen addresses, the forwarding rules, the upstream timeout and the
 * search domains. If no default upstreams are configured, the host's own resolvers are used. The host's settings are
 * polled, because DHCP can change them.
 */
async function maintainSettings(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'health'>,
  options: DnsOptions,
  settings: Table<string, CacheEntry>,
): Promise<void> {
  const rules = Map.groupBy(options.upstreams ?? [], ({ below }) => below)
  const isStatic = hasStaticUpstreams(options)
  const readOptionalEntries = async (): Promise<readonly CacheEntry[]> => {
    const original = await readOriginalResolvConf(options.resolvConfPath)
    const timeoutMs = deriveUpstreamTimeoutMs(original)
    const { domain } = options
    const entries: CacheEntry[] = []
    if (timeoutMs !== undefined)
      entries.push({ table: 'timeout', key: 'upstream', value: String(timeoutMs) })
    if (domain !== undefined)
      entries.push(toSearchEntry(domain, await readSearchDomains(options.resolvConfPath)))
    return entries
  }
  const update = async (): Promise<void> => {
    const resolvers = isStatic ? undefined : await readHostResolvers(options)
    const entries: readonly CacheEntry[] = [
      ...options.listen.map((text) => {
        return { table: 'listen', key: formatEndpoint(parseDnsEndpoint(text)), value: '' }
      }),
      ...(resolvers ? toHostResolverEntries(resolvers).filter(({ value }) => value !== '') : []),
      ...[...(resolvers?.zoneServers ?? [])].flatMap(([zone, servers]) =>
        servers.length > 0 ? toRuleEntry(zone, { servers, isTcpOnly: false }) : [],
      ),
      // A configured rule replaces one of the above for the same domain.
      ...[...rules].map(([suffix, servers]) =>
        toRuleEntry(suffix, {
          servers: servers.map(({ server }) => parseDnsEndpoint(server)),
          isTcpOnly: false,
        }),
      ),
      ...(await readOptionalEntries()),
    ]
    syncRows(settings, new Map(entries.map((entry) => [`${entry.table} ${entry.key}`, entry])))
  }
  await update()
  runLoop(
    ctx,
    { code: 'RESOLVER_READ_FAILED', pause: HOST_RESOLVER_POLL_MS, isDeferred: true },
    update,
  )
}

function hasStaticUpstreams({ upstreams }: DnsOptions): boolean {
  return upstreams?.length === 0 || !!upstreams?.some(({ below }) => below === ROOT_ZONE)
}

/** Returns the forwarding rules for the host's resolvers. A rule without servers has the value ''. */
function toHostResolverEntries({
  servers,
  bypassServers = [],
  isTcpOnly,
}: HostResolvers): readonly CacheEntry[] {
  return [
    toRuleEntry(ROOT_ZONE, { servers, isTcpOnly: isTcpOnly && servers.length > 0 }),
    toRuleEntry(RESOLVED_BYPASS_SUFFIX, {
      servers: bypassServers,
      isTcpOnly: isTcpOnly && bypassServers.length > 0,
    }),
  ]
}

/**
 * Gives the host's current resolvers to the `navstar-dns` in `directory`, in place of a stopped
 * daemon. Does nothing if the default upstreams are configured, or the host has no resolver.
 */
export async function sendHostResolvers(options: DnsOptions, directory: string): Promise<void> {
  const resolvers = await readHostResolvers(options)
  if (hasStaticUpstreams(options) || resolvers.servers.length === 0) return
  const apply = toHostResolverEntries(resolvers).map(({ value, ...rule }) =>
    value === '' ? rule : { ...rule, value },
  )
  await sendControl(directory, { apply }, AbortSignal.timeout(MAX_BACKOFF_MS))
}

function toRuleEntry(suffix: string, { servers, isTcpOnly }: HostResolvers): CacheEntry {
  const value = `${servers.map(formatNameserver).join(',')}${isTcpOnly ? ' tcp' : ''}`
  return { table: 'rule', key: suffix, value }
}

function parseDnsEndpoint(text: string): Endpoint {
  const endpoint = parseEndpoint(text, DNS_PORT)
  if (endpoint !== undefined) return endpoint
  throw new NavstarError('CONFIG_INVALID', { attempt: `read dns address '${text}'` })
}

/** The reconciler reports a server that does not respond at all. */
function watchServer(
  health: DaemonContext['health'],
  readStatus: () => Promise<DnsServerStatus | undefined>,
): void {
  let pending: ReturnType<typeof readStatus> | undefined
  const read = () => {
    pending ??= readStatus().finally(() => {
      pending = undefined
    })
    return pending
  }
  health.watch('DNS_NOT_LISTENING', async () => {
    const { listeners = [] } = (await read()) ?? {}
    // It is normal for some addresses to be missing, for example on a host without IPv6.
    if (listeners.length === 0 || listeners.some(({ state }) => state === 'listening')) return false
    if (listeners.every(({ state }) => state === 'absent'))
      return `not answered: this host does not have ${formatAddresses(listeners)}`
    return describeFailedListeners(listeners) || 'no address is bound'
  })
  health.watch('DNS_LISTENER_FAILED', async () =>
    describeFailedListeners((await read())?.listeners ?? []),
  )
  health.watch('DNS_UPSTREAMS_DOWN', async () => {
    const servers = (await read())?.forwarder.servers.filter(({ last }) => last !== null) ?? []
    const areAllDown = servers.length > 0 && servers.every(({ last }) => last === 'silent')
    return areAllDown && `no response from the upstreams ${formatAddresses(servers)}`
  })
}

function describeFailedListeners(listeners: readonly DnsListenerStatus[]): string {
  const failed = listeners.filter(({ state }) => state === 'failed')
  return [...Map.groupBy(failed, ({ error }) => error)]
    .map(([error, group]) => `not answered at ${formatAddresses(group)}: ${error}`)
    .join('; ')
}

function formatAddresses(items: readonly { readonly address: string }[]): string {
  return items.map(({ address }) => address).join(', ')
}
