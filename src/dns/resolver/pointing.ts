/** Points the host at navstar, and back. */
import { Resolver } from 'node:dns/promises'
import { existsSync } from 'node:fs'
import { NavstarError } from '../../base/error.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { DNS_PORT, type DnsOptions } from '../config.ts'
import { removeResolverAddresses, resolverAddressesAt } from './addresses.ts'
import { POINTED_MARK } from './drop-ins.ts'
import { changeHost, changesToPoint, changesToUndo, type FileChange } from './host-files.ts'
import { isStub, RESOLV_CONF, RESOLVED_SERVERS, readText } from './host-resolvers.ts'
import { isPointed, parseResolvConf } from './resolv-conf.ts'

/** Where navstar answers, and for which zone, as the daemon is told. */
type DnsPlace = Pick<DnsOptions, 'listen' | 'zone'>

/** What is to be written, or was. */
export interface Pointing {
  /** Addresses of ours that answer now, as many as a resolv.conf can name. */
  readonly answering: readonly Ip[]
  readonly changes: readonly FileChange[]
}

/** The C library reads no more. **Source:** resolv.h (MAXNS) */
const MOST_SERVERS = 3

const PROBE = { timeout: 1_000, maxTimeout: 1_000, tries: 3 } as const

/** What {@link pointHost} would write, or would if navstar answered. */
export async function planPointing(dns: DnsPlace): Promise<Pointing> {
  const answering = await answeringServers(dns)
  const servers = answering.length > 0 ? answering : nameserversOf(dns).slice(0, MOST_SERVERS)
  return { answering, changes: await changesToPoint(servers) }
}

/**
 * Makes this host ask navstar. Where that does not answer, the host asks its own resolvers again.
 *
 * @throws NavstarError `DNS_SILENT`, `HOST_RESOLVER_REFUSED`
 */
export async function pointHost(dns: DnsPlace): Promise<Pointing> {
  const pointing = await planPointing(dns)
  if (pointing.answering.length > 0) {
    await changeHost(pointing.changes)
    return pointing
  }
  await restoreResolver()
  throw new NavstarError('DNS_SILENT', { attempt: `ask ${dns.listen.join(', ')}` })
}

/**
 * Points a host again whose resolv.conf somebody rewrote. While navstar does not answer, the host has its own resolvers.
 *
 * @param readPlace called only on a host that was pointed
 * @returns what was written
 * @throws NavstarError `HOST_RESOLVER_REFUSED`
 */
export async function keepHostPointed(
  readPlace: () => Promise<DnsPlace>,
): Promise<readonly FileChange[]> {
  if (!existsSync(POINTED_MARK)) return []
  const dns = await readPlace()
  const text = await readText(RESOLV_CONF)
  // Those that the host asks, not those of the configuration: the daemon may have refused that.
  const listen = isPointed(text) ? parseResolvConf(text).map(formatEndpoint) : []
  if ((await answeringServers({ ...dns, listen })).length > 0) return []
  const pointing = await planPointing(dns)
  const changes =
    pointing.answering.length > 0
      ? pointing.changes
      : (await changesToUndo()).filter(({ path }) => path !== POINTED_MARK)
  // The probe can take seconds, and an undo may have come meanwhile.
  if (!existsSync(POINTED_MARK)) return []
  await changeHost(changes)
  return changes
}

/** Takes the files back. @returns which @throws NavstarError `HOST_RESOLVER_REFUSED` */
export async function restoreResolver(): Promise<readonly FileChange[]> {
  const changes = await changesToUndo()
  await changeHost(changes)
  return changes
}

/**
 * Takes everything back; the addresses, too, unless navstar still answers there.
 *
 * @throws NavstarError `HOST_RESOLVER_REFUSED`, `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function releaseHost(dns: DnsPlace): Promise<Pointing> {
  const changes = await restoreResolver()
  const answering = await answeringServers(dns)
  if (answering.length === 0) await removeResolverAddresses()
  return { answering, changes }
}

/** Whether every name that this host looks up goes to navstar. */
export async function isHostPointed(dns: DnsPlace): Promise<boolean> {
  const servers = nameserversOf(dns)
  const isOurs = (address: Ip) => servers.includes(address)
  const named = parseResolvConf(await readText(RESOLV_CONF)).map(({ address }) => address)
  if (!named.some(isStub)) return named.length > 0 && named.every(isOurs)
  // Ours come first there; the domain `~.` keeps systemd-resolved from asking the others.
  const [first] = parseResolvConf(await readText(RESOLVED_SERVERS))
  return first !== undefined && isOurs(first.address)
}

/** The listen addresses that a resolv.conf can name: it says no port. */
function nameserversOf({ listen }: DnsPlace): readonly Ip[] {
  return listen
    .flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    .filter(({ port }) => port === DNS_PORT)
    .flatMap(({ address }) => resolverAddressesAt(address))
}

async function answeringServers(dns: DnsPlace): Promise<readonly Ip[]> {
  const servers = nameserversOf(dns)
  const answers = await Promise.all(servers.map((server) => isAnswering(server, dns.zone)))
  return servers.filter((_, index) => answers[index]).slice(0, MOST_SERVERS)
}

/** Asks for what navstar knows itself: a resolver elsewhere that is down says nothing about it. */
async function isAnswering(server: Ip, zone: string): Promise<boolean> {
  const resolver = new Resolver(PROBE)
  resolver.setServers([server])
  try {
    await resolver.resolveSoa(zone)
    return true
  } catch (error) {
    return ['ENODATA', 'ENOTFOUND'].includes((error as NodeJS.ErrnoException).code ?? '')
  }
}
