/**
 * Resolves a name as a client's C library does: by the client's own `/etc/hosts` and
 * `/etc/resolv.conf`, with queries that leave from its network namespace. The daemon cannot call that
 * library, because it may not enter the client's mount namespace.
 *
 * **Source:** resolv.conf(5), hosts(5)
 */
import { randomInt } from 'node:crypto'
import { constants, open } from 'node:fs/promises'
import { decode, encode, RECURSION_DESIRED } from 'dns-packet'
import { parseEndpoint } from '../model/endpoint.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import type { ConnectInputs } from './inputs.ts'
import { findNamespaceName, type Namespace } from './namespaces.ts'

const DNS_PORT = 53
const QUERY_TIMEOUT_MS = 1500
const MAX_SERVERS = 3
const MAX_SEARCH_DOMAINS = 6
const MAX_FILE_BYTES = 65_536

/** The resolver configuration of a client. */
export interface ResolverConfig {
  readonly servers: readonly { readonly address: Ip; readonly port: number }[]
  readonly search: readonly string[]
  /** A name with fewer dots is tried with the search domains first. */
  readonly ndots: number
  /** The content of `/etc/hosts`. */
  readonly hosts: string
}

export interface Lookup {
  /** IPv4 addresses first. Empty if the lookup failed. */
  readonly addresses: readonly Ip[]
  /** `/etc/hosts`, or the address of the server that gave the final answer. Undefined if none answered. */
  readonly source: string | undefined
  /** A response code such as `NXDOMAIN`, `NODATA` for a name without addresses, or an errno. */
  readonly status: string
}

/**
 * Reads a client's resolver configuration: the files that ip-netns(8) gives to a named namespace,
 * else those of the client's process, else the host's.
 */
export async function readResolverConfig({ path, pid }: Namespace): Promise<ResolverConfig> {
  const name = await findNamespaceName(path)
  const read = async (file: string) =>
    (name && (await readSmallFile(`/etc/netns/${name}/${file}`, 0))) ||
    // An absolute link below /proc/PID/root would lead to a file of the host.
    (pid && (await readSmallFile(`/proc/${pid}/root/etc/${file}`, constants.O_NOFOLLOW))) ||
    ((await readSmallFile(`/etc/${file}`, 0)) ?? '')
  return parseResolverConfig(await read('resolv.conf'), await read('hosts'))
}

/** A tenant controls the file, so it may be huge, or a pipe or a device that never ends. */
async function readSmallFile(path: string, flags: number): Promise<string | undefined> {
  try {
    await using file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK | flags)
    if (!(await file.stat()).isFile()) return undefined
    const { buffer, bytesRead } = await file.read(Buffer.alloc(MAX_FILE_BYTES))
    // An empty file is a configuration too, and must not count as missing.
    return `${buffer.toString('latin1', 0, bytesRead)}\n`
  } catch {
    return undefined
  }
}

function splitLines(text: string): string[][] {
  return text.split('\n').map((line) => line.replace(/#.*/, '').trim().split(/\s+/))
}

function parseResolverConfig(resolvConf: string, hosts: string): ResolverConfig {
  const lines = splitLines(resolvConf)
  const valuesOf = (...keywords: string[]) =>
    lines.flatMap(([keyword = '', ...values]) => (keywords.includes(keyword) ? [values] : []))
  const servers = valuesOf('nameserver').flatMap(
    ([text = '']) => parseEndpoint(text, DNS_PORT) ?? [],
  )
  const ndots = valuesOf('options')
    .join()
    .match(/.*\bndots:(\d+)/)?.[1]
  return {
    servers:
      servers.length > 0
        ? servers.slice(0, MAX_SERVERS)
        : [{ address: '127.0.0.1' as Ip, port: DNS_PORT }],
    search: (valuesOf('search', 'domain').at(-1) ?? [])
      .filter((domain) => /^[\w-][\w.-]{0,252}$/.test(domain))
      .slice(0, MAX_SEARCH_DOMAINS),
    ndots: Number(ndots ?? 1),
    hosts,
  }
}

/** Looks up the addresses of names for one client. A server that has timed out is not asked again. */
export class ClientResolver {
  readonly config: ResolverConfig
  readonly #probe: ConnectInputs['probe']
  readonly #namespacePath: string | undefined
  /** The servers that gave no response, each with the errno. */
  readonly unreachable: Map<Ip, string> = new Map()

  constructor(probe: ConnectInputs['probe'], { path }: Namespace, config: ResolverConfig) {
    this.config = config
    this.#probe = probe
    this.#namespacePath = path
  }

  /** @param name in lower case; a trailing dot disables the search domains */
  async lookUp(name: string): Promise<Lookup> {
    const { hosts, search, ndots } = this.config
    const listed = splitLines(hosts.toLowerCase()).flatMap(([address = '', ...names]) =>
      names.includes(name) ? (parseIp(address) ?? []) : [],
    )
    if (listed.length > 0) return { addresses: listed, source: '/etc/hosts', status: 'NOERROR' }
    const expanded = name.endsWith('.') ? [] : search.map((domain) => `${name}.${domain}`)
    const isQualified = name.split('.').length > ndots
    let result: Lookup = { addresses: [], source: undefined, status: 'ETIMEDOUT' }
    for (const candidate of isQualified ? [name, ...expanded] : [...expanded, name]) {
      const found = await this.#askServers(candidate)
      if (found.addresses.length > 0) return found
      if (candidate === name) result = found
    }
    return result
  }

  /** Like the C library, it turns to the next server after a failure, but not after NXDOMAIN. */
  async #askServers(name: string): Promise<Lookup> {
    let failure: Lookup | undefined
    for (const server of this.config.servers) {
      if (this.unreachable.has(server.address)) continue
      const [ipv4, ipv6] = await Promise.all([
        this.#query(server, name, 'A'),
        this.#query(server, name, 'AAAA'),
      ])
      const addresses = [...ipv4.addresses, ...ipv6.addresses]
      if (addresses.length > 0) return { addresses, source: server.address, status: 'NOERROR' }
      if (ipv4.status === 'NOERROR') return { ...ipv4, status: 'NODATA' }
      if (ipv4.status === 'NXDOMAIN') return ipv4
      if (ipv4.source === undefined) this.unreachable.set(server.address, ipv4.status)
      else failure = ipv4
    }
    const [status = 'ETIMEDOUT'] = this.unreachable.values()
    return failure ?? { addresses: [], source: undefined, status }
  }

  async #query(
    server: ResolverConfig['servers'][number],
    name: string,
    type: 'A' | 'AAAA',
  ): Promise<Lookup> {
    const id = randomInt(0x1_0000)
    const query = encode({
      type: 'query',
      id,
      flags: RECURSION_DESIRED,
      questions: [{ name, type }],
    })
    const { error, reply } = await this.#probe(this.#namespacePath, {
      kind: 'udp',
      ...server,
      payload: [...query],
      timeoutMs: QUERY_TIMEOUT_MS,
    })
    if (error !== undefined) return { addresses: [], source: undefined, status: error }
    const source = server.address
    try {
      const message = decode(Buffer.from(reply))
      const { rcode = 'FORMERR' } = message as { readonly rcode?: string }
      const addresses = (message.answers ?? []).flatMap((answer) =>
        answer.type === type ? (parseIp(answer.data) ?? []) : [],
      )
      if (message.id === id) return { addresses, source, status: rcode }
    } catch {
      // A malformed response is reported below, like one with the wrong id.
    }
    return { addresses: [], source, status: 'FORMERR' }
  }
}
