/**
 * Parses and generates resolv.conf, and finds the resolvers that the host would use without
 * navstar. They are the default upstreams of `navstar-dns`. Once navstar has replaced
 * /etc/resolv.conf, they are read from its backup, or from the runtime files of NetworkManager. On
 * a host with systemd-resolved, the upstream is its stub listener, which applies the per-link
 * domains, DNSSEC and DNS over TLS.
 *
 * **Source:** resolv.conf(5)
 */

import { hash } from 'node:crypto'
import { Resolver } from 'node:dns/promises'
import { readdir } from 'node:fs/promises'
import { hostname } from 'node:os'
import { fallBack } from '../../base/errors.ts'
import { tryReadTextSync } from '../../base/files.ts'
import { findListeners } from '../../kernel/listeners.ts'
import { type Endpoint, isSameEndpoint, parseEndpoint } from '../../model/endpoint.ts'
import { type Ip, isLoopback, isWildcard } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { DNS_PORT, type DnsOptions } from '../config.ts'
import { SHARED_ZONES } from '../zones/records.ts'
import { isResolverAddress } from './listen-addresses.ts'

const HEADER = '# Written by navstar'

/** The C library ignores further `nameserver` lines. **Source:** resolv.h (MAXNS) */
export const MAX_NAMESERVERS = 3

/** A name server of the host. */
export interface Nameserver extends Endpoint {
  /** The index of the link on which a link-local address is valid. */
  readonly scopeId?: number
}

/**
 * Returns the name servers in order. Lines without a valid address are skipped, and so is a
 * link-local address whose link does not exist.
 */
export function parseResolvConf(text: string): readonly Nameserver[] {
  return findDirectives(text, 'nameserver').flatMap(([server = '']) => {
    const [address = '', link] = server.split('%')
    const endpoint = parseEndpoint(address, DNS_PORT)
    if (endpoint === undefined || link === undefined) return endpoint ?? []
    const scopeId = /^\d+$/.test(link) ? Number(link) : findIpv6LinkIndex(link)
    return scopeId === undefined ? [] : { ...endpoint, scopeId }
  })
}

/** Formats a name server for `navstar-dns`, such as `10.0.0.2:53` or `[fe80::1%2]:53`. */
export function formatNameserver(server: Nameserver): string {
  const { address, scopeId, port } = server
  return scopeId ? `[${address}%${scopeId}]:${port}` : formatEndpoint(server)
}

function findIpv6LinkIndex(link: string): number | undefined {
  const rows = tryReadTextSync('/proc/self/net/if_inet6').split('\n')
  const [, hexIndex] = rows.map((row) => row.split(/\s+/)).find((row) => row[5] === link) ?? []
  return hexIndex === undefined ? undefined : Number.parseInt(hexIndex, 16)
}

/**
 * Returns a resolv.conf for `servers` that keeps the search domains and options of `original`. It
 * adds no option: musl, for example, takes `timeout` as the limit for all attempts together.
 *
 * The stub listener of systemd-resolved stays first, so the host's own lookups do not change.
 * Container runtimes omit that loopback address from their copy of the file.
 *
 * @param current the file to be replaced. If navstar wrote it and the operator has edited its search
 * domains or options since, those are kept. A checksum in the first line reveals such an edit.
 */
export function buildResolvConf(original: string, servers: readonly Ip[], current = ''): string {
  const stub = parseResolvConf(original).find(({ address }) => isResolvedStub(address))
  const named = [...(stub ? [stub.address] : []), ...servers].slice(0, MAX_NAMESERVERS)
  const [, recorded] = CHECKSUM_PATTERN.exec(current) ?? []
  const isEdited = recorded !== undefined && recorded !== checksumOfSettings(current)
  const checksum = isEdited ? recorded : checksumOfSettings(original)
  const header = `${HEADER}. "navstar host resolver uninstall" restores the original file. [${checksum}]`
  return formatResolvConf(header, isEdited ? current : original, named)
}

/**
 * Makes Docker's embedded resolver query `server` before the stub listener of systemd-resolved, which
 * holds a single-label query for seconds while it tries LLMNR. The C libraries ignore an indented
 * line, so the host's own lookups still go to the stub first.
 */
export function preferServerInDocker(text: string, server: Ip): string {
  const note = '# The next line is indented, so that Docker reads it and the C library does not.'
  return text.replace(/^nameserver 127\.0\.0\.5[34]$/m, `${note}\n nameserver ${server}\n$&`)
}

/**
 * Returns a resolv.conf with which the host uses only systemd-resolved, and Docker's default bridge
 * only `upstreams`: resolvers read the first three name servers, and Docker omits those three.
 */
export function buildInterimResolvConf(
  original: string,
  upstreams: readonly Ip[],
  note: string,
): string {
  const stubs = Array<Ip>(MAX_NAMESERVERS).fill('127.0.0.53' as Ip)
  return formatResolvConf(`${HEADER} ${note}`, original, [...stubs, ...upstreams])
}

const CHECKSUM_PATTERN = new RegExp(`^${HEADER}.* \\[(\\w+)\\]\n`)

function checksumOfSettings(text: string): string {
  return hash('sha256', formatResolvConf('', text, [])).slice(0, 8)
}

/** Formats a resolv.conf with the search domains and options of `settings`. */
function formatResolvConf(header: string, settings: string, servers: readonly Ip[]): string {
  const linesOf = (pattern: RegExp) => settings.split('\n').filter((line) => pattern.test(line))
  const lines = [
    header,
    ...linesOf(/^(search|domain|sortlist)\s/),
    ...servers.map((server) => `nameserver ${server}`),
    ...linesOf(/^options\s/),
  ]
  return `${lines.join('\n')}\n`
}

/** Returns the domains of all `search` and `domain` lines, without a trailing dot. */
export function findSearchDomains(text: string): readonly string[] {
  const domains = [...findDirectives(text, 'search'), ...findDirectives(text, 'domain')].flat()
  return domains.filter((domain) => /^\w/.test(domain)).map((domain) => domain.replace(/\.$/, ''))
}

/** Returns the search domains of several files. For a file without any, the C library uses the host's domain. */
function listEffectiveSearchDomains(texts: readonly string[]): readonly string[] {
  const own = /\.(\w.*?)\.?$/.exec(hostname())?.slice(1) ?? []
  const lists = texts.map(findSearchDomains).map((domains) => (domains.length > 0 ? domains : own))
  return [...new Set(lists.flat().map((domain) => domain.toLowerCase()))]
}

/** Returns the host's search domains, both the current ones and those from before navstar. */
export async function readSearchDomains(path?: string): Promise<readonly string[]> {
  const texts = [await tryReadText(path ?? RESOLV_CONF_PATH), await readOriginalResolvConf(path)]
  return listEffectiveSearchDomains(texts)
}

/** **Source:** resolv.h (RES_TIMEOUT, RES_DFLRETRY) */
const DEFAULT_TIMEOUT_SECONDS = 5
const DEFAULT_ATTEMPTS = 2
/** Each waiting query holds a socket and one of the forwarder's limited slots. */
const MAX_UPSTREAM_TIMEOUT_SECONDS = 30
/** The forwarder's SERVFAIL must arrive before the client gives up. */
const RESPONSE_MARGIN_MS = 500

/**
 * Returns how long `navstar-dns` waits for its upstreams if this resolv.conf raises `timeout` or
 * `attempts`: as long as the C library waits for one server. Returns undefined if the server's
 * default of 4.5 seconds applies.
 */
export function deriveUpstreamTimeoutMs(text: string): number | undefined {
  const options = findDirectives(text, 'options').flat()
  const readOption = (name: string, fallback: number): number => {
    const option = options.findLast((each) => new RegExp(`^${name}:\\d+$`).test(each))
    return option === undefined ? fallback : Math.max(1, Number(option.slice(name.length + 1)))
  }
  const timeout = readOption('timeout', DEFAULT_TIMEOUT_SECONDS)
  const attempts = readOption('attempts', DEFAULT_ATTEMPTS)
  const isRaised = timeout > DEFAULT_TIMEOUT_SECONDS || attempts > DEFAULT_ATTEMPTS
  const seconds = Math.min(timeout * attempts, MAX_UPSTREAM_TIMEOUT_SECONDS)
  if (!isRaised || seconds <= DEFAULT_TIMEOUT_SECONDS) return undefined
  return seconds * 1000 - RESPONSE_MARGIN_MS
}

/** Returns true if this resolv.conf leads to systemd-resolved, or was written by it. */
export function isFromResolved(text: string): boolean {
  const hasStub = parseResolvConf(text).some(({ address }) => isResolvedStub(address))
  return hasStub || /^#.*managed by man:systemd-resolved/.test(text)
}

/** Returns true if navstar, in any version, generated this resolv.conf content. */
export function isWrittenByNavstar(text: string): boolean {
  return text.startsWith(HEADER)
}

/** Returns the arguments of each line that starts with `keyword`. */
function findDirectives(text: string, keyword: string): readonly (readonly string[])[] {
  return text
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .flatMap(([first, ...values]) => (first === keyword ? [values] : []))
}

/** The resolver configuration file that the C library reads. */
export const RESOLV_CONF_PATH = '/etc/resolv.conf'

/** The file in which systemd-resolved lists its own upstreams. */
export const UPSTREAMS_PATH = '/run/systemd/resolve/resolv.conf'
/** NetworkManager keeps this file current even when it does not manage /etc/resolv.conf. */
const NETWORK_MANAGER_CONF = '/run/NetworkManager/no-stub-resolv.conf'
/** The same, but with the local server, such as dnsmasq, that NetworkManager is set up to use. */
const NETWORK_MANAGER_STUB_CONF = '/run/NetworkManager/resolv.conf'

/** The file name of navstar's systemd-resolved drop-in. It sorts last, so it takes precedence. */
export const DROP_IN_NAME = 'zz-navstar.conf'
const RESOLVED_CONF = '/etc/systemd/resolved.conf'

/** The per-link settings from `resolvectl` or NetworkManager, and from systemd-networkd. */
const LINK_STATE_FOLDERS = ['/run/systemd/resolve/netif', '/run/systemd/netif/links'] as const

/** The stub listeners of systemd-resolved. */
const STUBS: readonly string[] = ['127.0.0.53', '127.0.0.54']

/**
 * Returns the path of the backup of resolv.conf. It holds the original file or symlink, or a newer
 * version that the dhclient hook wrote.
 */
export function getBackupPath(path: string = RESOLV_CONF_PATH): string {
  return `${path}.before-navstar`
}

/** The resolvers that the host would use without navstar. */
export interface HostResolvers {
  /** In order of preference. Empty if the host has no resolver. */
  readonly servers: readonly Nameserver[]
  /** True if the host never queries them over UDP (`options use-vc`). */
  readonly isTcpOnly: boolean
  /**
   * The upstreams of systemd-resolved, for the queries of containers that its stub listener does not
   * forward. **Source:** `native/dns/src/resolved_bypass.rs`
   */
  readonly bypassServers?: readonly Nameserver[]
  /** The servers to which the operator's systemd-resolved routes a shared zone, such as `mesos`. */
  readonly zoneServers?: ReadonlyMap<string, readonly Nameserver[]>
}

/**
 * Returns the host's own resolvers, without the addresses on which navstar listens. Each call reads
 * a few small files, so it reflects a renewed DHCP lease.
 */
export async function readHostResolvers({
  listen,
  resolvConfPath,
}: Pick<DnsOptions, 'listen' | 'resolvConfPath'>): Promise<HostResolvers> {
  const original = await readOriginalResolvConf(resolvConfPath)
  const own = listen.flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
  const isOwn = (server: Endpoint) =>
    isResolverAddress(server.address) || own.some((listener) => isSameEndpoint(listener, server))
  const named = parseResolvConf(original)
  const hasStub = named.some(({ address }) => isResolvedStub(address))
  let candidates = named
  if (named.length === 0 && !own.some(({ address }) => isWildcard(address)))
    candidates = await findDefaultNameserver()
  const upstreams = candidates.filter((server) => !isOwn(server)).slice(0, MAX_NAMESERVERS)
  return {
    servers: [...new Map(upstreams.map((each) => [formatNameserver(each), each])).values()],
    isTcpOnly: findDirectives(original, 'options').flat().includes('use-vc'),
    // navstar-dns can tell the host from its containers only at the well-known addresses.
    ...(hasStub &&
      own.every(({ address }) => isResolverAddress(address)) &&
      (await readResolvedServers(isOwn))),
  }
}

/** Returns the servers of systemd-resolved, or none if it uses DNS over TLS or DNSSEC anywhere. */
async function readResolvedServers(
  isOwn: (server: Endpoint) => boolean,
): Promise<Pick<HostResolvers, 'bypassServers' | 'zoneServers'>> {
  const links = await Promise.all(
    LINK_STATE_FOLDERS.map((folder) => readFolder(folder, () => true)),
  )
  const scopes = [await readResolvedConfig(), ...links.flat()]
  if (scopes.some(isResolvedProtected)) return { bypassServers: [] }
  const select = (servers: readonly Nameserver[]) =>
    servers.filter((each) => !isOwn(each)).slice(0, MAX_NAMESERVERS)
  const routed = (zone: string) => scopes.flatMap((scope) => findRoutedServers(scope, zone))
  return {
    bypassServers: select(parseResolvConf(await tryReadText(UPSTREAMS_PATH))),
    zoneServers: new Map(SHARED_ZONES.map((zone) => [zone, select(routed(zone))])),
  }
}

/** Returns the servers in the global or a link's settings of systemd-resolved, if those list the domain. */
export function findRoutedServers(settings: string, domain: string): readonly Nameserver[] {
  const listWords = (key: RegExp) =>
    [...settings.matchAll(key)].flatMap(([, value = '']) => value.split(/[\s"]+/))
  const domains = listWords(/^\s*(?:ROUTE_)?DOMAINS *=(.*)/gim)
  if (!domains.some((each) => each.replace(/^~|\.$/g, '') === domain)) return []
  const servers = listWords(/^\s*(?:DNS|SERVERS) *=(.*)/gm)
  return servers.flatMap((text) => parseEndpoint(text.replace(/[%#].*/, ''), DNS_PORT) ?? [])
}

/** Returns true if a setting of systemd-resolved, or of one of its links, enables TLS or DNSSEC. */
export function isResolvedProtected(settings: string): boolean {
  return /^\s*(DNS_?OVER_?TLS|DNSSEC) *= *(?!(no|false|off|0)\b)\S/im.test(settings)
}

/** Without a `nameserver` line, the C library queries 127.0.0.1. Returns it if a server runs there. */
async function findDefaultNameserver(): Promise<readonly Nameserver[]> {
  const address = '127.0.0.1' as Ip
  const listeners = await findListeners('udp', DNS_PORT)
  const isServed = listeners.some((each) => each.address === address || isWildcard(each.address))
  return isServed ? [{ address, port: DNS_PORT }] : []
}

/** Returns the resolv.conf that the host would have without navstar, or '' if there is none. */
export async function readOriginalResolvConf(path: string = RESOLV_CONF_PATH): Promise<string> {
  const text = await tryReadText(path)
  const original = isWrittenByNavstar(text) ? await tryReadText(getBackupPath(path)) : text
  if (!original.startsWith('# Generated by NetworkManager')) return original
  const hasStub = parseResolvConf(original).some(({ address }) => isLoopback(address))
  return (await tryReadText(hasStub ? NETWORK_MANAGER_STUB_CONF : NETWORK_MANAGER_CONF)) || original
}

const SOA_LOOKUP_OPTIONS = { timeout: 1000, tries: 1 } as const

/**
 * Returns the domain whose names this host would lose if navstar served `domain`: one of its search
 * domains at or below it, or the domain itself if the host's resolver knows it as a zone.
 */
export async function findHiddenDomain(domain: string): Promise<string | undefined> {
  const searched = listEffectiveSearchDomains([await readOriginalResolvConf()])
  const hidden = searched.find((each) => `.${each}`.endsWith(`.${domain}`))
  if (hidden !== undefined) return hidden
  const lookup = new Resolver(SOA_LOOKUP_OPTIONS).resolveSoa(domain)
  // Only an answer shows that the domain exists.
  return lookup.then(() => domain).catch(() => undefined)
}

/** Returns true for the address of a stub listener of systemd-resolved. */
export function isResolvedStub(address: Ip): boolean {
  return STUBS.includes(address)
}

/** Returns the operator's configuration files for systemd-resolved, joined in their order. */
async function readResolvedConfig(): Promise<string> {
  const isDropIn = (name: string) => name.endsWith('.conf') && name !== DROP_IN_NAME
  const dropIns = ['/usr/lib', '/run', '/etc'].map((top) =>
    readFolder(`${top}/systemd/resolved.conf.d`, isDropIn),
  )
  return (await Promise.all([tryReadText(RESOLVED_CONF), ...dropIns])).flat().join('\n')
}

/** Returns the contents of the wanted files in a folder, sorted by name. */
async function readFolder(folder: string, isWanted: (name: string) => boolean): Promise<string[]> {
  const names = (await readdir(folder).catch(fallBack([], 'ENOENT', 'EACCES', 'ENOTDIR')))
    .filter(isWanted)
    .sort()
  return names.map((name) => tryReadTextSync(`${folder}/${name}`))
}

/** Returns '' for a missing or unreadable file, which the C library also treats as empty. */
export async function tryReadText(path: string): Promise<string> {
  return tryReadTextSync(path) // An asynchronous read would wake the daemon four times.
}

/** Returns the address of every resolver that the host uses or used before navstar, by any path. */
export async function listHostResolvers({
  resolvConfPath: path = RESOLV_CONF_PATH,
}: {
  readonly resolvConfPath?: string
}): Promise<readonly Ip[]> {
  const files = [path, getBackupPath(path), UPSTREAMS_PATH]
  const texts = await Promise.all(files.map(tryReadText))
  return texts.flatMap(parseResolvConf).map(({ address }) => address)
}
