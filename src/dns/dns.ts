/**
 * The DNS component. Queries are answered by `navstar-dns`, a separate process that keeps running
 * while the daemon restarts. The daemon only supplies its data:
 *
 * 1. `zones/publisher.ts` publishes this node's tasks, address and masters as gossip records.
 * 2. `zones/zones.ts` turns the records of all nodes, and the named VIPs, into DNS zones.
 * 3. `server/supervisor.ts` starts the server and keeps its zones and upstreams in sync.
 *
 * `resolver/` adds the well-known DNS addresses to the host and, on request of the CLI, points
 * `/etc/resolv.conf` at them.
 */

import { join } from 'node:path'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { NameSeniority } from '../cluster/name-seniority.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import type { OwnedObjects } from '../kernel/owned.ts'
import type { Ip } from '../model/ip.ts'
import { RECORD_KINDS } from '../model/record.ts'
import type { DnsOptions } from './config.ts'
import { type ProjectSources, serveProjects } from './projects.ts'
import {
  FINISH_UNDO_COMMAND,
  isDockerdBypassing,
  planInterimResolvConf,
} from './resolver/dockerd.ts'
import { forwardFormerClients, removeForwarding } from './resolver/former-clients.ts'
import {
  ROUTE_PROTOCOL as DNS_ROUTE_PROTOCOL,
  findListenerObjects,
  listResolverEndpoints,
  maintainResolverAddresses,
  readDnsMigrationPhase,
  restoreResolverTable,
  shouldSharePort,
  toAdvertisedAddress,
} from './resolver/listen-addresses.ts'
import {
  findHiddenDomain,
  formatNameserver,
  getBackupPath,
  listHostResolvers,
  parseResolvConf,
  readHostResolvers,
} from './resolver/resolv-conf.ts'
import {
  findLookupFailure,
  isNavstarHostResolver,
  isTakenOver,
  PACKAGED_SERVER_DIRECTORY,
  planTakeover,
  readTakeoverWallMs,
  repairTakeover,
  restoreResolver,
  takeOver,
  undoTakeover,
} from './resolver/takeover.ts'
import { type DnsServerStatus, streamControl, tryReadStatus } from './server/client.ts'
import { addressesInRrSet } from './server/inherited-entries.ts'
import { findDnsServers } from './server/process.ts'
import { type DnsServer, sendHostResolvers, superviseDnsServer } from './server/supervisor.ts'
import { decodePayload } from './zones/codec.ts'
import { watchMasterAddresses } from './zones/masters.ts'
import { openTaskNameSeniority, publishDnsRecords } from './zones/publisher.ts'
import { decodeDnsRecords, VIP_DNS_ZONE } from './zones/records.ts'
import { type DnsZoneSources, type DnsZones, maintainZones } from './zones/zones.ts'

export type { NameExplanation } from './explain.ts'
export type { FileChange } from './resolver/takeover.ts'

export {
  DNS_ROUTE_PROTOCOL,
  decodeDnsRecords,
  decodePayload,
  FINISH_UNDO_COMMAND,
  findHiddenDomain,
  findLookupFailure,
  forwardFormerClients,
  isDockerdBypassing,
  isNavstarHostResolver,
  isTakenOver,
  listHostResolvers,
  listResolverEndpoints,
  openTaskNameSeniority,
  parseResolvConf,
  planInterimResolvConf,
  planTakeover,
  publishDnsRecords,
  readDnsMigrationPhase,
  readTakeoverWallMs,
  repairTakeover,
  restoreResolver,
  takeOver,
  undoTakeover,
  watchMasterAddresses,
}

/**
 * The running DNS component: the `navstar-dns` server and the zones for which it is authoritative.
 */
export interface DnsComponent extends DnsServer {
  readonly zones: DnsZones
}

/**
 * Adds the DNS listen addresses to the host, builds the zones, and starts `navstar-dns` unless it
 * is already running. Returns after the first attempt to configure the server; a failed attempt is
 * logged and retried. Closing `ctx.scope` leaves the server and the addresses in place.
 *
 * @throws NavstarError `CONFIG_INVALID`, `NATIVE_MISSING`
 */
export async function startDns(
  ctx: DaemonContext,
  options: DnsOptions,
  {
    gossip,
    ownRecords,
    vips,
    networks,
    localNames,
    seniority,
    clusterId,
    whenJoinSettled,
    nodeIp,
  }: DnsZoneSources &
    Pick<ProjectSources, 'localNames'> & {
      readonly clusterId: string | undefined
      readonly nodeIp: () => Ip | undefined
      readonly whenJoinSettled?: Promise<void>
    },
): Promise<DnsComponent> {
  const running = await readBoundListeners(options, ctx.stateDirectory)
  if (options.listen.length > 0)
    await removeForwarding().catch((error) => ctx.log.warn('failed to remove a table', { error }))
  const { migration } = options
  const listen = await maintainResolverAddresses(ctx, {
    sharesPort: migration ? options.listen.length > 0 : shouldSharePort(options.listen, running),
    migration,
    listen: options.listen,
    allowed: options.allowed ?? [],
    catalog: options.catalog,
    nodeIp,
  })
  const zones = maintainZones(
    ctx,
    {
      cnames: options.cnames,
      clusterId,
      domain: options.domain,
    },
    { gossip, ownRecords, vips, networks, seniority },
  )
  const projectEntries = await serveProjects(ctx, options, {
    networks,
    localNames,
    zones: zones.entries,
  })
  const server = await superviseDnsServer(
    ctx,
    { ...options, listen },
    {
      zoneEntries: zones.entries,
      projectEntries,
      whenJoinSettled,
    },
  )
  // Use `Object.assign` instead of spread syntax, which would freeze `server.status` (a getter) at
  // its current value.
  return Object.assign(server, { zones })
}

/**
 * Finds the `navstar-dns` process and the DNS listen addresses that a stopped daemon leaves in
 * place, so that `navstar host reset` can remove them.
 */
export function findDnsObjects(
  host: NetNamespace,
  stateDirectory: string,
  clock: Clock,
): OwnedObjects[] {
  return [findDnsServers(join(stateDirectory, 'dns'), clock), ...findListenerObjects(host)]
}

const READ_TIMEOUT_MS = 10_000

/**
 * Does the part of a stopped daemon's work without which a running `navstar-dns` resolves nothing:
 * restores its nftables table, and gives it the host's current resolvers. Call it before the backup
 * of resolv.conf is renewed.
 *
 * @returns undefined if no server is running
 * @throws NavstarError `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function repairDnsServer(
  options: DnsOptions,
  stateDirectory: string,
): Promise<{ readonly isTableRestored: boolean } | undefined> {
  const ownDirectory = options.serviceDirectory ?? join(stateDirectory, 'dns')
  for (const directory of [ownDirectory, PACKAGED_SERVER_DIRECTORY]) {
    const status = await readServerStatus(directory)
    if (status === undefined) continue
    // A daemon outside the package may have had upstreams on its command line, which must stay.
    const previous = await readHostResolvers({
      ...options,
      resolvConfPath: getBackupPath(),
    })
    const usesHostResolvers = previous.servers.some((server) =>
      status.forwarder.servers.some(({ address }) => address === formatNameserver(server)),
    )
    if (usesHostResolvers || directory === PACKAGED_SERVER_DIRECTORY)
      await sendHostResolvers(options, directory)
    return { isTableRestored: await restoreResolverTable(options, status.listeners) }
  }
  return undefined
}

function readServerStatus(directory: string): Promise<DnsServerStatus | undefined> {
  const signal = AbortSignal.timeout(READ_TIMEOUT_MS)
  return tryReadStatus(directory, signal)
}

/**
 * Returns the state of each listen address of a running `navstar-dns`, without involving the daemon.
 * The result is empty if no server responds.
 */
export async function readDnsListeners(
  options: DnsOptions,
  stateDirectory: string,
): Promise<DnsServerStatus['listeners']> {
  const listeners = await readBoundListeners(options, stateDirectory)
  return listeners.map((each) => ({ ...each, address: toAdvertisedAddress(each.address) }))
}

async function readBoundListeners(
  { serviceDirectory }: DnsOptions,
  stateDirectory: string,
): Promise<DnsServerStatus['listeners']> {
  const directory = serviceDirectory ?? join(stateDirectory, 'dns')
  return (await readServerStatus(directory))?.listeners ?? []
}

/**
 * Returns the VIP name, such as `web.marathon`, for each address that a running `navstar-dns` gives
 * to clients. The result is empty if no server responds, because clients then get no answers either.
 */
export async function readServedVipNames(
  { stateDirectory, log }: Pick<DaemonContext, 'stateDirectory' | 'log'>,
  options: DnsOptions,
): Promise<ReadonlyMap<Ip, string>> {
  const directory = options.serviceDirectory ?? join(stateDirectory, 'dns')
  const names = new Map<Ip, string>()
  const signal = AbortSignal.timeout(READ_TIMEOUT_MS)
  try {
    for await (const { entries = [] } of streamControl(directory, 'read', signal)) {
      for (const { table, key, value } of entries) {
        const [name, type] = key.split(`.${VIP_DNS_ZONE} `)
        if (table !== 'record' || name === undefined || (type !== 'A' && type !== 'AAAA')) continue
        for (const address of addressesInRrSet(value)) names.set(address, name)
      }
    }
  } catch (error) {
    log.debug('failed to read VIP names from navstar-dns', { error })
  }
  return names
}

/** This node's names, as DNS publishes them. */
export interface OwnNames {
  readonly seniority: NameSeniority
  readonly ownRecords: ReturnType<typeof publishDnsRecords>
  readonly records: readonly RecordSource[]
}

/** Dates and encodes the names of this node and its tasks. It needs no DNS server. */
export function publishOwnNames(
  ctx: DaemonContext,
  gossip: Parameters<typeof openTaskNameSeniority>[1],
  sources: Parameters<typeof publishDnsRecords>[1],
): OwnNames {
  const seniority = openTaskNameSeniority(ctx, gossip, sources.domain)
  const ownRecords = publishDnsRecords(ctx, sources, seniority)
  return {
    seniority,
    ownRecords,
    records: [{ kinds: [RECORD_KINDS.names], records: ownRecords }],
  }
}
