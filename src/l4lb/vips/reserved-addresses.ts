/**
 * Tracks the addresses that the cluster's infrastructure uses: nodes, container networks, Mesos
 * masters, ZooKeeper and resolvers. No VIP may use such an address, because it would capture that
 * traffic.
 */

import { lookup } from 'node:dns/promises'
import { timeToNextPeriodMs, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { runLoop } from '../../base/health.ts'
import { syncRows, type Table } from '../../base/table.ts'
import type { HostLink } from '../../kernel/host-links.ts'
import type { ReservedRange } from '../../model/cidr.ts'
import { type Cidr, MESOS_MASTER_NAME } from '../../model/cidr.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { Network, NetworkName } from '../../model/network.ts'
import type { Member, NodeId } from '../../model/node.ts'
import type { ReservedRanges } from './address-policy.ts'
import {
  indexReserved,
  parseReserved,
  readHostReservedRanges,
  toReservedRange,
} from './host-addresses.ts'

interface ClusterSources {
  readonly members: Table<NodeId, Member>
  readonly links: Table<string, HostLink>
  /** The addresses of the Mesos masters in each node's DNS records. Most nodes know no master themselves. */
  readonly masters: Table<string, readonly Ip[]>
  /** The overlay networks, whose address ranges no VIP may use. Undefined if they are disabled. */
  readonly networks: Table<NetworkName, Network> | undefined
  readonly vtepRanges: readonly Cidr[]
  /** The listen addresses and upstreams of DNS. */
  readonly resolvers: readonly string[]
  /** Lists the masters and ZooKeeper servers, which change with a failover or a move of the store. */
  listServers(): readonly Server[]
}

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

/** Keeps `reserved`, the address ranges that no VIP may use, up to date until the scope closes. */
export function watchReserved(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'health'>,
  reserved: ReservedRanges,
  sources: ClusterSources,
): void {
  const { clock, scope } = ctx
  const { members, masters, networks, links } = sources
  const wakeup = new Wakeup()
  const nodes = new Map<string, Ip>()
  let lookedUp: readonly ReservedRange[] = []
  scope.defer(
    members.onChange(({ snapshot, keys }) => {
      for (const id of keys) {
        const address = snapshot.rows.get(id)?.endpoint.address
        if (address === nodes.get(id)) continue
        if (address === undefined) nodes.delete(id)
        else nodes.set(id, address)
        wakeup.wake()
      }
    }),
  )
  scope.defer(masters.onChange(() => wakeup.wake()))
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
      ...clusterRanges(sources),
    ]
    syncRows(reserved, indexReserved(ranges))
  })
  runLoop(
    ctx,
    { code: 'HOST_READ_FAILED', subject: 'servers', pause: DNS_LOOKUP_INTERVAL_MS },
    async () => {
      const names = sources.listServers().filter(({ host }) => parseIp(host) === undefined)
      lookedUp = (await Promise.all(names.map(lookupServer))).flat()
      wakeup.wake()
    },
  )
}

/**
 * Returns the address ranges that the cluster already uses: those of overlay networks and tunnels,
 * and the addresses of DNS resolvers, servers and nodes. Servers that are known only by host name
 * are omitted, because this function performs no DNS lookup.
 */
function clusterRanges(sources: ClusterSources): readonly ReservedRange[] {
  const { networks, vtepRanges: tunnels, resolvers } = sources
  const members = [...sources.members.snapshot.rows.values()]
  const masters = new Set([...sources.masters.snapshot.rows.values()].flat())
  const containers = [...(networks?.snapshot.rows.values() ?? [])].flatMap(({ name, ranges }) =>
    ranges.map(({ cidr, blockLength }) => ({
      name: `container network ${name}`,
      cidr,
      use: 'containers' as const,
      nodePrefixLength: blockLength,
    })),
  )
  return [
    ...[...masters].map((address) => toReservedRange(MESOS_MASTER_NAME, address)),
    ...containers,
    ...(networks ? tunnels.map((cidr) => ({ name: 'the tunnels between nodes', cidr })) : []),
    ...resolvers.flatMap((text) => parseReserved('a resolver', text)),
    ...sources.listServers().flatMap(({ name, host }) => parseReserved(name, host)),
    ...members.map(({ endpoint: { address } }) => toReservedRange(`node ${address}`, address)),
  ]
}

interface Server {
  readonly name: string
  /** A host name or an IP address. */
  readonly host: string
}

/**
 * Resolves the host name of a Mesos master or ZooKeeper server, so that its IP addresses can be
 * excluded from use as VIPs. Returns an empty list if the lookup fails. The error is not reported
 * here, because the server's client reports it when connecting.
 */
async function lookupServer({ name, host }: Server): Promise<readonly ReservedRange[]> {
  const found = await lookup(host, { all: true }).catch(() => [])
  return found.flatMap(({ address }) => parseReserved(name, address))
}
