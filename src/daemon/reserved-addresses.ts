/**
 * Tracks the addresses that the cluster's infrastructure uses: nodes, container networks, Mesos
 * masters, ZooKeeper and resolvers. No VIP may use such an address, because it would capture that
 * traffic.
 */

import { lookup } from 'node:dns/promises'
import type { OverlayTopology } from '../api/components.ts'
import { AsyncWakeupSignal, timeToNextPeriodMs } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { ForeignRecordGuard } from '../base/foreign-records.ts'
import { runLoop } from '../base/health.ts'
import { replaceRowsSkippingUnchanged, type Table } from '../base/table.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { MasterWatcher } from '../discovery/discovery.ts'
import { decodeDnsGossipPayload } from '../dns/dns.ts'
import type { Gossip } from '../gossip/gossip.ts'
import type { HostLink } from '../kernel/host-links.ts'
import {
  addressToUnavailableIpRange,
  indexUnavailableIpRangesByCidr,
  parseAddressForbiddenForVips,
  type RangesForbiddenForVipsTable,
  readAddressesForbiddenForVips,
  readHostReservedRanges,
} from '../l4lb/l4lb.ts'
import type { UnavailableIpRange } from '../model/cidr.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import type { Protocol } from '../model/port.ts'
import { GOSSIP_RECORD_KINDS, type GossipRecordId } from '../model/record.ts'
import {
  type SubnetDatabaseLocation,
  VXLAN_PORTS,
  widenVtepRangeIfDefault,
} from '../overlay/config.ts'

interface ClusterSources {
  readonly config: DaemonConfig
  readonly gossip: Pick<Gossip, 'members' | 'records'>
  readonly links: Table<string, HostLink>
  readonly masters: MasterWatcher | undefined
  /** The overlay networks, whose address ranges no VIP may use. Undefined if they are disabled. */
  readonly networks: OverlayTopology['networks'] | undefined
  /** The allocation store in use, which differs from the configured one after a move. */
  readonly store?: { readonly location: SubnetDatabaseLocation } | undefined
}

/** The owner of a master's address in the table of reserved addresses. */
export const MESOS_MASTER_NAME = 'a Mesos master'

/** The interval at which the host's gateways and resolvers are read again. */
const HOST_REFRESH_INTERVAL_MS = 10_000
/**
 * The minimum time between updates of the list of addresses that VIPs must not use. It limits the
 * work while a cluster starts and its membership changes rapidly.
 */
const MIN_UPDATE_INTERVAL_MS = 1_000
/**
 * The interval at which the host names of Mesos masters and ZooKeeper servers are resolved again.
 */
const DNS_LOOKUP_INTERVAL_MS = 300_000

/**
 * Reads this host's share of the addresses that tenants may not name, and creates the policy that
 * enforces them. {@link watchAddressesForbiddenForVips} adds the cluster's share.
 */
export function readReservedAddresses(
  config: DaemonConfig,
  links: Iterable<HostLink>,
): ReturnType<typeof readAddressesForbiddenForVips> {
  const ownPorts = listOwnPorts(config)
  return readAddressesForbiddenForVips(
    { ...config.l4lb, ownPorts },
    config.gossip.listen.port,
    links,
  )
}

/** Returns the ports that navstar needs on the host, for gossip, the API and the tunnels. */
export function listOwnPorts({
  gossip,
  api,
}: DaemonConfig): Readonly<Record<Protocol, readonly number[]>> {
  const apiPorts = [api.listen, api.tlsListen ?? ''].flatMap(
    (text) => parseEndpoint(text)?.port ?? [],
  )
  return { tcp: [gossip.listen.port, ...apiPorts], udp: [gossip.listen.port, ...VXLAN_PORTS] }
}

/** Keeps `reserved`, the address ranges that no VIP may use, up to date until the scope closes. */
export function watchAddressesForbiddenForVips(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'health'>,
  reserved: RangesForbiddenForVipsTable,
  sources: ClusterSources,
): void {
  const { clock, scope } = ctx
  const { gossip, networks, links } = sources
  const wakeup = new AsyncWakeupSignal()
  const nodes = new Map<string, Ip>()
  let lookedUp: readonly UnavailableIpRange[] = []
  scope.defer(
    gossip.members.onChange(({ snapshot, keys }) => {
      for (const id of keys) {
        const address = snapshot.rows.get(id)?.endpoint.address
        if (address === nodes.get(id)) continue
        if (address === undefined) nodes.delete(id)
        else nodes.set(id, address)
        wakeup.wake()
      }
    }),
  )
  const gossipedMasters = watchGossipedMasters(scope, gossip, () => wakeup.wake())
  scope.defer(links.onChange(() => wakeup.wake()))
  if (networks) scope.defer(networks.onChange(() => wakeup.wake()))
  const pause = async (signal: AbortSignal): Promise<void> => {
    await clock.sleep(MIN_UPDATE_INTERVAL_MS, { signal })
    const timeoutMs = timeToNextPeriodMs(clock, HOST_REFRESH_INTERVAL_MS)
    await wakeup.wait({ signal, limit: { clock, timeoutMs } })
  }
  runLoop(ctx, { code: 'HOST_READ_FAILED', subject: 'gateways', pause }, async () => {
    const ranges = [
      ...(await readHostReservedRanges(links.snapshot.rows.values())),
      ...lookedUp,
      ...gossipedMasters(),
      ...clusterRanges(sources),
    ]
    replaceRowsSkippingUnchanged(reserved, indexUnavailableIpRangesByCidr(ranges))
  })
  runLoop(
    ctx,
    { code: 'HOST_READ_FAILED', subject: 'servers', pause: DNS_LOOKUP_INTERVAL_MS },
    async () => {
      const names = listServers(sources).filter(({ host }) => parseIp(host) === undefined)
      lookedUp = (await Promise.all(names.map(lookupServer))).flat()
      wakeup.wake()
    },
  )
}

/**
 * Collects the addresses of the Mesos masters that any node publishes for DNS, because most nodes
 * run without `--masters`. Returns a function that lists them.
 */
function watchGossipedMasters(
  scope: DaemonContext['scope'],
  { records }: ClusterSources['gossip'],
  onChange: () => void,
): () => readonly UnavailableIpRange[] {
  const suffix = `/${GOSSIP_RECORD_KINDS.names}/masters`
  const guard = new ForeignRecordGuard(() => undefined) // DNS reports the invalid records.
  const reports = new Map<GossipRecordId, readonly Ip[]>()
  const read = (ids: Iterable<GossipRecordId>): void => {
    for (const id of ids) {
      if (!id.endsWith(suffix)) continue
      const record = records.snapshot.rows.get(id)
      const isDnsRecord = record?.kind === GOSSIP_RECORD_KINDS.names
      const report = guard.decode(id, isDnsRecord ? record : undefined, decodeDnsGossipPayload)
      if (report?.kind === 'masters') reports.set(id, report.addresses)
      else reports.delete(id)
      onChange()
    }
  }
  read(records.snapshot.rows.keys())
  scope.defer(records.onChange(({ keys }) => read(keys)))
  return () =>
    [...new Set([...reports.values()].flat())].map((address) =>
      addressToUnavailableIpRange(MESOS_MASTER_NAME, address),
    )
}

/**
 * Returns the address ranges that the cluster already uses: those of overlay networks and tunnels,
 * and the addresses of DNS resolvers, servers and nodes. Servers that are known only by host name
 * are omitted, because this function performs no DNS lookup.
 */
function clusterRanges(sources: ClusterSources): readonly UnavailableIpRange[] {
  const { config, gossip, networks } = sources
  const { dns, overlay } = config
  const members = [...gossip.members.snapshot.rows.values()]
  const containers = [...(networks?.snapshot.rows.values() ?? [])].flatMap(({ name, ranges }) =>
    ranges.map(({ cidr, blockLength }) => ({
      name: `container network ${name}`,
      cidr,
      use: 'containers' as const,
      nodePrefixLength: blockLength,
    })),
  )
  const tunnels = [widenVtepRangeIfDefault(overlay), overlay.vtepRange6]
  const resolvers = [...dns.listen, ...(dns.upstreams ?? []).map(({ server }) => server)]
  return [
    ...containers,
    ...(networks ? tunnels.map((cidr) => ({ name: 'the tunnels between nodes', cidr })) : []),
    ...resolvers.flatMap((text) => parseAddressForbiddenForVips('a resolver', text)),
    ...listServers(sources).flatMap(({ name, host }) => parseAddressForbiddenForVips(name, host)),
    ...members.map(({ endpoint: { address } }) =>
      addressToUnavailableIpRange(`node ${address}`, address),
    ),
  ]
}

interface Server {
  readonly name: string
  /** A host name or an IP address. */
  readonly host: string
}

/** Returns the configured Mesos masters and ZooKeeper servers, and the leading master. */
export function listServers({
  config,
  masters,
  store: inUse,
}: Pick<ClusterSources, 'config' | 'masters' | 'store'>): readonly Server[] {
  const { masters: source } = config.mesos
  const store = inUse?.location ?? config.overlay.store
  const leader = masters?.status().leader.leader
  const urls = [
    ...(source?.kind === 'addresses' ? source.masters : []),
    ...(leader === undefined ? [] : [leader]),
  ]
  const ensembles = [source, store].flatMap((url) => (url?.kind === 'zookeeper' ? url.servers : []))
  return [
    ...urls.map((url) => ({
      name: MESOS_MASTER_NAME,
      host: new URL(url).hostname.replace(/^\[|\]$/g, ''),
    })),
    ...ensembles.map(({ host }) => ({ name: 'a ZooKeeper server', host })),
  ]
}

/**
 * Resolves the host name of a Mesos master or ZooKeeper server, so that its IP addresses can be
 * excluded from use as VIPs. Returns an empty list if the lookup fails. The error is not reported
 * here, because the server's client reports it when connecting.
 */
async function lookupServer({ name, host }: Server): Promise<readonly UnavailableIpRange[]> {
  const found = await lookup(host, { all: true }).catch(() => [])
  return found.flatMap(({ address }) => parseAddressForbiddenForVips(name, address))
}
