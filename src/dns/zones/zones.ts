/**
 * Builds the zones, RRsets and aliases for which `navstar-dns` is authoritative. DNS records come
 * from three places: a fixed list, the VIPs that have DNS names, and the gossip records of all
 * nodes. Each change updates only the RRsets that it affects.
 *
 * A zone is marked `filling` until all of its data has been loaded, so that the server does not
 * return NXDOMAIN for a name that merely has not arrived yet.
 */

import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import type { CacheEntry } from '../../base/entry-cache.ts'
import { NavstarError } from '../../base/errors.ts'
import { summarizeCauses } from '../../base/health.ts'
import type { Table } from '../../base/table.ts'
import { formatList } from '../../base/text.ts'
import type { NameSeniority } from '../../cluster/name-seniority.ts'
import { DNS_TTL_SECONDS, toDnsLabel, type VipDnsName } from '../../model/dns-name.ts'
import type { Ip } from '../../model/ip.ts'
import type { Network, NetworkName } from '../../model/network.ts'
import { listProjects } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { Cname } from '../config.ts'
import type { DnsConfigTable } from '../server/sync.ts'
import { decodePayload } from './codec.ts'
import {
  buildAddressRecords,
  buildPtrRecords,
  DCOS_ZONE,
  type DnsNameClaim,
  encodeRdata,
  MESOS_ZONE,
  NameArbiter,
  type ResourceRecord,
  SHARED_ZONES,
  THIS_NODE_ZONE,
  THISDCOS_DIRECTORY_ZONE,
  VIP_DNS_ZONE,
} from './records.ts'
import { type DnsGossip, type NameRecord, NameRegistry } from './registry.ts'
import { RrSetTable } from './rrsets.ts'
import { buildVipAliases, searchDomainOf } from './short-names.ts'
import { buildMasterNames, buildNodeNames, buildTaskNames } from './task-records.ts'

export interface DnsZoneOptions {
  readonly cnames: readonly Cname[]
  /** If set, navstar's DNS names also resolve under `<clusterId>.dcos.directory`, as in DC/OS. */
  readonly clusterId?: string | undefined
  /** The cluster's own domain. Without it, there are no short names. */
  readonly domain?: string | undefined
}

/** The gossip records and VIPs from which the DNS zones are built. */
export interface DnsZoneSources extends DnsGossip {
  /** The DNS names and addresses of the VIPs that this node serves. */
  readonly vips: Table<string, VipDnsName>
  readonly networks?: Table<NetworkName, Network> | undefined
  /** The times of this node's claims on task names, which depend on the claims of all nodes. */
  readonly seniority?: Pick<NameSeniority, 'compareWith' | 'review'> | undefined
}

export interface DnsZones {
  /**
   * The zones, RRsets and domain aliases that `navstar-dns` must serve, with keys such as `record
   * web.marathon.mesos A`.
   */
  readonly entries: DnsConfigTable
  /**
   * Returns an error for each undecodable gossip record (`RECORD_INVALID`), and for tasks whose DNS
   * name is taken by a different service (`NAME_COLLISION`).
   */
  problems(): readonly NavstarError[]
  /** Returns the names of the tasks that a node has published, such as `db.shop`, even if it is dead. */
  listTaskNames(node: NodeId): readonly string[]
}

/** Builds the DNS zones and keeps them up to date until `ctx.scope` closes. */
export function maintainZones(
  { clock, log, scope, health }: Pick<DaemonContext, 'clock' | 'log' | 'scope' | 'health'>,
  { cnames, clusterId, domain }: DnsZoneOptions,
  { gossip, ownRecords, vips, networks, seniority }: DnsZoneSources,
): DnsZones {
  const { self } = gossip
  const sets = new RrSetTable()
  const claims = new NameArbiter<NameRecord>(sets, (published) =>
    buildClaims(published, { self, clock, domain }),
  )
  claims.onContestChanged = (subject) => seniority?.review(subject)
  const aliases = aliasEntries(clusterId)
  let served: ReadonlyMap<string, VipDnsName> = new Map()
  let areTasksKnown = false
  /** The search visits every name, so its result is kept until the zones change. */
  let collisions: readonly NavstarError[] | undefined
  const publish = (): void => {
    collisions = undefined
    const areVipsKnown = areTasksKnown && vips.snapshot.isComplete
    const zones = buildZones(areTasksKnown, areVipsKnown, domain)
    sets.flush([...aliases, ...zones], areVipsKnown)
  }
  let projects = listProjects(networks?.snapshot.rows.values())
  const applyVips = (names: Iterable<string>, current = projects): void => {
    const { rows } = vips.snapshot
    for (const name of names) {
      sets.drop(vipRecords(served.get(name), domain, projects))
      sets.put(vipRecords(rows.get(name), domain, current))
    }
    ;[served, projects] = [rows, current]
    publish()
  }
  const applyProjects = (): void => {
    const current = listProjects(networks?.snapshot.rows.values())
    if (!isDeepStrictEqual(current, projects)) applyVips(served.keys(), current)
  }
  if (networks) scope.defer(networks.onChange(applyProjects))
  sets.put(fixedRecords(cnames))
  applyVips(vips.snapshot.rows.keys())
  scope.defer(vips.onChange(({ keys }) => applyVips(keys)))
  const registry = scope.own(
    new NameRegistry({ clock, log }, { gossip, ownRecords }, claims, (isComplete) => {
      areTasksKnown = isComplete
      if (isComplete) seniority?.compareWith(claims)
      publish()
    }),
  )
  const problems = () => {
    collisions ??= findCollisions(claims)
    return [...registry.problems(), ...collisions]
  }
  health.watch('NAMES_NOT_SERVED', () =>
    summarizeCauses(
      problems()
        .map(({ message }) => message)
        .sort(),
    ),
  )
  return { entries: sets, problems, listTaskNames: (node) => registry.listTaskNames(node) }
}

function vipRecords(
  vip: VipDnsName | undefined,
  domain: string | undefined,
  projects: ReadonlySet<string>,
): readonly ResourceRecord[] {
  if (vip === undefined) return []
  const name = `${vip.name}.${VIP_DNS_ZONE}`
  return [
    ...buildAddressRecords(name, vip.addresses),
    ...vip.addresses.flatMap((each) => buildPtrRecords(each, name)),
    ...(domain === undefined ? [] : buildVipAliases(vip.name, domain, projects, vip.isIdle)),
  ]
}

/**
 * The wall time at which each report of the masters arrived. The claims of a record are rebuilt when
 * it is removed, and must then be the same as before.
 */
const mastersReceivedMs = new WeakMap<NameRecord, number>()

function receivedWallMsOf(published: NameRecord, clock: DaemonContext['clock']): number {
  const receivedMs = mastersReceivedMs.get(published) ?? clock.wallMs()
  mastersReceivedMs.set(published, receivedMs)
  return receivedMs
}

function buildClaims(
  published: NameRecord,
  {
    self,
    clock,
    domain,
  }: { self: NodeId; clock: DaemonContext['clock']; domain: string | undefined },
): readonly DnsNameClaim[] {
  const { record, node, view } = published
  const source = view === 'hidden' ? undefined : decodePayload(record)
  switch (source?.kind) {
    case 'task': {
      // Containers on different nodes can report the same address, but only one of them gets the
      // PTR record for that IP. The container on the node with the lowest id wins. For a local
      // task, pass an empty node id, which sorts first, so that the local container always wins.
      const claims = buildTaskNames(source, node === self ? '' : node, domain)
      if (view === 'dead') return claims.map(asClaimOfDeadNode)
      return view === 'suspect' || source.isUnhealthy ? claims.map(asLastResort) : claims
    }
    case 'node': {
      if (view === 'dead') return []
      const claims = buildNodeNames(source, { node, isSelf: node === self })
      return view === 'suspect' ? claims.map(asLastResort) : claims
    }
    case 'masters': {
      const claims = buildMasterNames(source, receivedWallMsOf(published, clock))
      return view === 'dead' ? claims.map(asClaimOfDeadNode) : claims
    }
    case undefined:
      return []
  }
}

/**
 * Gives a dead node's request for a DNS name the lowest priority. If a live node requests the same
 * name, the live node's records are served.
 */
function asClaimOfDeadNode(claim: DnsNameClaim): DnsNameClaim {
  return { ...claim, isOfDeadNode: true }
}

function asLastResort(claim: DnsNameClaim): DnsNameClaim {
  return { ...claim, records: claim.records.map((record) => ({ ...record, isLastResort: true })) }
}

/**
 * Returns an error for each DNS name that different tasks compete for. Collisions between VIP names
 * are reported by the load balancer.
 */
function findCollisions(claims: NameArbiter<NameRecord>): readonly NavstarError[] {
  return [...claims.conflicts()].flatMap(([subject, [winner, ...losers]]) => {
    if (!subject.startsWith('task ') || losers.length === 0) return []
    const attempt = `name ${formatList(losers)} ${subject.slice(5)}`
    return new NavstarError('NAME_COLLISION', { attempt, cause: `${winner} has the name` })
  })
}

/** The DNS zones with static content, which are fully loaded from the start. */
const FIXED_ZONES = ['localhost', 'spartan', THISDCOS_DIRECTORY_ZONE]
/**
 * The DNS zones whose content comes from all nodes of the cluster. They count as still loading
 * until every node's gossip records have arrived.
 */
const CLUSTER_ZONES = [DCOS_ZONE, MESOS_ZONE, THIS_NODE_ZONE, 'zk']

/**
 * The SOA RDATA of all zones. `navstar-dns` increments the serial itself.
 *
 * **Source:** dcos-net `dcos_dns.erl` (soa_record)
 */
const SOA = encodeRdata('SOA', {
  mname: 'ns.spartan',
  rname: 'support.mesosphere.com',
  serial: 1,
  refresh: 60,
  retry: 180,
  expire: 86_400,
  minimum: 1,
})

/**
 * Returns the zone definitions for `navstar-dns`. Each has the value `<TTL> <SOA>
 * complete|filling [shared]`, where `filling` means that the zone is still being loaded.
 */
export function buildZones(
  isClusterKnown: boolean,
  areVipsKnown: boolean,
  domain?: string,
): readonly CacheEntry[] {
  const zone = (key: string, isComplete: boolean): CacheEntry => {
    const value = `${DNS_TTL_SECONDS} ${SOA} ${isComplete ? 'complete' : 'filling'}`
    return { table: 'zone', key, value: SHARED_ZONES.includes(key) ? `${value} shared` : value }
  }
  return [
    ...FIXED_ZONES.map((key) => zone(key, true)),
    ...CLUSTER_ZONES.map((key) => zone(key, isClusterKnown)),
    zone(VIP_DNS_ZONE, areVipsKnown),
    // Every failed lookup tries the search domain, and must get NXDOMAIN there even at start-up.
    ...(domain === undefined
      ? []
      : [zone(domain, areVipsKnown), zone(searchDomainOf(domain), true)]),
  ]
}

/**
 * Returns the domain aliases that DC/OS defines. Each maps a domain suffix to one of navstar's DNS
 * zones, for example `thisdcos.global` to `thisdcos.directory`. No alias points to another alias.
 *
 * **Source:** dcos-net `dcos_dns_router.erl` (find_upstream), `dcos_dns_mesos_dns.erl`
 */
function aliasEntries(clusterId: string | undefined): readonly CacheEntry[] {
  const id = toDnsLabel(clusterId ?? '')
  const roots = ['thisdcos.global', ...(id === '' ? [] : [`${id}.dcos.directory`])]
  const aliases = [
    ...roots.map((key) => [key, THISDCOS_DIRECTORY_ZONE] as const),
    ...[THISDCOS_DIRECTORY_ZONE, ...roots].flatMap((root) => [
      [`dclb.${root}`, VIP_DNS_ZONE] as const,
      [`mesos.${root}`, MESOS_ZONE] as const,
    ]),
  ]
  return aliases.map(([key, value]) => ({ table: 'alias', key, value }))
}

/** Returns the domains of navstar's zones and aliases, except `localhost`. */
export function listServedDomains(clusterId: string | undefined): readonly string[] {
  const aliases = aliasEntries(clusterId).map(({ key }) => key)
  const all = [...FIXED_ZONES, ...CLUSTER_ZONES, ...aliases].filter((each) => each !== 'localhost')
  return all.filter((domain) => !all.some((parent) => domain.endsWith(`.${parent}`)))
}

/** Returns the DNS records that never change. **Source:** dcos-net `dcos_dns_sup.erl` */
function fixedRecords(cnames: readonly Cname[]): readonly ResourceRecord[] {
  const ns = encodeRdata('NS', 'ns.spartan')
  return [
    ...[...FIXED_ZONES, ...CLUSTER_ZONES, VIP_DNS_ZONE].map((zone) => ({
      key: `${zone} NS`,
      data: ns,
    })),
    // An upstream that has this record forwards the zone to navstar.
    ...SHARED_ZONES.map((zone) => ({
      key: `_navstar.${zone} TXT`,
      data: encodeRdata('TXT', 'navstar'),
    })),
    ...buildAddressRecords('localhost', ['127.0.0.1' as Ip]),
    ...buildAddressRecords('ready.spartan', ['127.0.0.1' as Ip]),
    ...buildAddressRecords('ns.spartan', ['198.51.100.1' as Ip]),
    ...cnames.map(({ name, target }) => ({
      key: `${name} CNAME`,
      data: encodeRdata('CNAME', target),
    })),
  ]
}
