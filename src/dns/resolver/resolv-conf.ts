/**
 * Parses and generates resolv.conf, and finds the resolvers that the host would use without
 * navstar. They are the default upstreams of `navstar-dns`. Once navstar has replaced
 * /etc/resolv.conf, they are read from its backup, or from the runtime files of systemd-resolved or
 * NetworkManager.
 *
 * **Source:** resolv.conf(5)
 */

import { readFileSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { type Endpoint, isSameEndpoint, parseEndpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { DNS_PORT, type DnsOptions } from '../config.ts'
import { isResolverAddress } from './listen-addresses.ts'

const HEADER = '# Written by navstar'

/** The resolv.conf options, as in DC/OS: a one-second timeout per server, and three attempts. */
const OPTIONS = ['timeout:1', 'attempts:3']

/** Returns the name servers in order. Lines without a valid address are skipped. */
export function parseResolvConf(text: string): readonly Endpoint[] {
  return findDirectives(text, 'nameserver').flatMap(([server = '']) => {
    return parseEndpoint(server, DNS_PORT) ?? []
  })
}

/** Returns a resolv.conf for `servers` that keeps the search domains and options of `original`. */
export function buildResolvConf(original: string, servers: readonly Ip[]): string {
  // The `trust-ad` option is dropped. It declares that the host's original resolver is trusted to
  // validate DNSSEC, and must not carry over to navstar.
  const options = findDirectives(original, 'options')
    .flat()
    .filter((option) => option !== 'trust-ad')
  const isUnset = (option: string) => !options.some((own) => optionName(own) === optionName(option))
  const lines = [
    `${HEADER}, through which every name goes. "navstar resolvconf --undo" brings back what was here.`,
    ...original.split('\n').filter((line) => /^(search|domain|sortlist)\s/.test(line)),
    ...servers.map((server) => `nameserver ${server}`),
    `options ${[...options, ...OPTIONS.filter(isUnset)].join(' ')}`,
  ]
  return `${lines.join('\n')}\n`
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

function optionName(option: string): string {
  return option.split(':')[0] ?? option
}

/** The resolver configuration file that the C library reads. */
export const RESOLV_CONF_PATH = '/etc/resolv.conf'

/** The file in which systemd-resolved lists its own upstreams. */
export const SYSTEMD_RESOLVED_UPSTREAMS_PATH = '/run/systemd/resolve/resolv.conf'
/** NetworkManager keeps this file current even when it does not manage /etc/resolv.conf. */
const NETWORK_MANAGER_CONF = '/run/NetworkManager/no-stub-resolv.conf'

/** The file name of navstar's systemd-resolved drop-in. It sorts last, so it takes precedence. */
export const SYSTEMD_RESOLVED_DROP_IN_NAME = 'zz-navstar.conf'
const RESOLVED_CONF = '/etc/systemd/resolved.conf'

/**
 * The stub listeners of systemd-resolved. They forward to navstar, so using them as upstreams would
 * create a loop.
 */
const STUBS: readonly string[] = ['127.0.0.53', '127.0.0.54']

/**
 * Returns the path of the backup of resolv.conf. It holds the original file or symlink, or a newer
 * version that the dhclient hook wrote.
 */
export function getResolvConfBackupPath(path: string = RESOLV_CONF_PATH): string {
  return `${path}.before-navstar`
}

/**
 * Returns the host's own resolvers in order of preference. Each call reads a few small files, so it
 * reflects a renewed DHCP lease. Addresses on which navstar listens are excluded, and the list is
 * empty if the host has no resolver.
 */
export async function readHostResolvers({
  listen,
  resolvConfPath,
}: Pick<DnsOptions, 'listen' | 'resolvConfPath'>): Promise<readonly Endpoint[]> {
  const named = parseResolvConf(await readOriginalResolvConf(resolvConfPath))
  const servers = named.some(({ address }) => isSystemdResolvedStub(address))
    ? [
        ...(await readResolvedGlobalServers()),
        ...parseResolvConf(await readTextOrEmpty(SYSTEMD_RESOLVED_UPSTREAMS_PATH)),
      ]
    : named
  const own = listen.flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
  const upstreams = servers.filter(
    (server) =>
      !isResolverAddress(server.address) &&
      !isSystemdResolvedStub(server.address) &&
      !own.some((listener) => isSameEndpoint(listener, server)),
  )
  return [...new Map(upstreams.map((each) => [formatEndpoint(each), each])).values()]
}

/** Returns the resolv.conf that the host would have without navstar, or '' if there is none. */
export async function readOriginalResolvConf(path: string = RESOLV_CONF_PATH): Promise<string> {
  const text = await readTextOrEmpty(path)
  const original = isWrittenByNavstar(text)
    ? await readTextOrEmpty(getResolvConfBackupPath(path))
    : text
  if (!original.startsWith('# Generated by NetworkManager')) return original
  return (await readTextOrEmpty(NETWORK_MANAGER_CONF)) || original
}

/** Returns true for the address of a stub listener of systemd-resolved. */
export function isSystemdResolvedStub(address: Ip): boolean {
  return STUBS.includes(address)
}

/**
 * Reads the global `DNS=` servers from the operator's systemd-resolved configuration, which
 * navstar's drop-in overrides.
 */
async function readResolvedGlobalServers(): Promise<readonly Endpoint[]> {
  const folder = `${RESOLVED_CONF}.d`
  const names = (await readdir(folder).catch(() => [])).sort()
  const dropIns = names.filter(
    (name) => name.endsWith('.conf') && name !== SYSTEMD_RESOLVED_DROP_IN_NAME,
  )
  const paths = [RESOLVED_CONF, ...dropIns.map((name) => `${folder}/${name}`)]
  const texts = await Promise.all(paths.map(readTextOrEmpty))
  let servers: readonly string[] = []
  for (const [, value = ''] of texts.join('\n').matchAll(/^DNS=(.*)$/gm)) {
    servers = value.trim() === '' ? [] : [...servers, ...value.trim().split(/\s+/)]
  }
  // An address may be followed by a TLS server name: `9.9.9.9#dns.quad9.net`.
  return servers.flatMap((server) => parseEndpoint(server.split('#')[0] ?? '', DNS_PORT) ?? [])
}

/** Returns '' for a missing or unreadable file, which the C library also treats as empty. */
export async function readTextOrEmpty(path: string): Promise<string> {
  try {
    return readFileSync(path, 'utf8') // An asynchronous read would wake the daemon four times.
  } catch {
    return ''
  }
}

/** Returns the address of every resolver that the host uses or used before navstar, by any path. */
export async function listHostResolverAddresses({
  resolvConfPath: path = RESOLV_CONF_PATH,
}: {
  readonly resolvConfPath?: string
}): Promise<readonly Ip[]> {
  const files = [path, getResolvConfBackupPath(path), SYSTEMD_RESOLVED_UPSTREAMS_PATH]
  const texts = await Promise.all(files.map((file) => readTextOrEmpty(file).catch(() => '')))
  return texts.flatMap(parseResolvConf).map(({ address }) => address)
}
