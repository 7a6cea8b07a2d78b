/**
 * The overlay's options, and the JSON format in which operators define a network in the
 * configuration and through the API:
 *
 * `{"name":"dcos","subnets":["9.0.0.0/8/24"],"mtu":1420,"isolated":true,"allow":["web"]}`
 *
 * `9.0.0.0/8/24` means that the network's range is 9.0.0.0/8 and that nodes lease /24 subnets of
 * it. The parser reports all errors in a definition at once.
 */

import * as v from 'valibot'
import { parsedString } from '../base/schema.ts'
import { type Cidr, cidrContains, formatCidr, parseCidr } from '../model/cidr.ts'
import { isHostName } from '../model/dns-name.ts'
import { familyOf, type Ip, type Ipv4, type Ipv6, isIpv4 } from '../model/ip.ts'
import {
  MIN_IPV6_MTU,
  type NetworkName,
  type NetworkRange,
  type NetworkSpec,
  type ProjectSettings,
  parseNetworkName,
  type Vtep,
} from '../model/network.ts'
import type { ZooKeeperUrl } from '../zookeeper/url.ts'

/**
 * The location of the store (SQLite or ZooKeeper) in which nodes reserve subnets and VTEP
 * addresses.
 */
export type StoreLocation =
  /** An SQLite file shared by all daemons on one machine. */
  | { readonly kind: 'file'; readonly path: string }
  /** The embedded store, first held by the node with this IP address or DNS name. */
  | { readonly kind: 'node'; readonly host: string }
  /** A ZooKeeper subtree. With digest credentials, only clients that have them may write to it. */
  | ({ readonly kind: 'zookeeper' } & ZooKeeperUrl)

/**
 * The IPv4 and IPv6 ranges from which nodes get their VTEP addresses. A node uses the same offset
 * in both ranges. The ranges must be configured identically on every node.
 */
export interface VtepRanges {
  /** The range of IPv4 VTEP addresses, e.g. `44.128.0.0/20`. */
  readonly vtepRange: Cidr
  /** The range of IPv6 VTEP addresses, e.g. `fd01:a::/64`. */
  readonly vtepRange6: Cidr
}

/** The daemon's configuration of overlay networking. */
export interface OverlayOptions extends VtepRanges {
  /**
   * The store in which subnets are allocated. With `mesos`, the DC/OS overlay modules allocate
   * them and navstar only programs tunnels. If absent, overlay networks are disabled on this node.
   */
  readonly store?: StoreLocation | { readonly kind: 'mesos' } | undefined
  /**
   * The overlay networks to create if they do not exist yet. If absent, a new cluster gets the
   * default networks of DC/OS.
   */
  readonly networks?: readonly NetworkSpec[]
  /**
   * The duration of a node's lease on its subnets and VTEP address. It must be the same on every
   * node.
   *
   * A node that cannot renew its lease stops assigning container addresses after 75% of this time.
   * If the lease expires and the node has also been unreachable for this long, other nodes release
   * its subnets and VTEP address.
   */
  readonly leaseMs: number
  /** How long a subnet that the node no longer needs must stay empty before it is released. */
  readonly blockRestMs: number
  /**
   * Whether eBPF forwards the traffic between containers. `auto` uses it if the kernel supports it,
   * unless the operator has chosen a dataplane other than `ebpf`.
   */
  readonly fastPath: 'auto' | 'on' | 'off'
  /** `on` turns encryption on for the whole cluster. With `auto`, this node follows its peers. */
  readonly encrypt: 'auto' | 'on'
  /** The IPv4 block from which the networks of Compose projects take their ranges. */
  readonly projectRange: Cidr
}

/**
 * The default overlay options. The VTEP address ranges are the same as in DC/OS.
 *
 * **Source:** `vtep_subnet` and `vtep_subnet6` of the Mesos overlay modules
 */
export const OVERLAY_DEFAULTS: OverlayOptions = Object.freeze({
  vtepRange: { base: '44.128.0.0' as Ipv4, prefixLength: 20 },
  vtepRange6: { base: 'fd01:a::' as Ipv6, prefixLength: 64 },
  leaseMs: 24 * 3_600_000,
  blockRestMs: 600_000,
  fastPath: 'auto',
  encrypt: 'auto',
  projectRange: { base: '10.56.0.0' as Ipv4, prefixLength: 13 },
})

/**
 * Returns the range from which IPv4 VTEP addresses are allocated. The default range, DC/OS'
 * 44.128.0.0/20, fits only 4,094 nodes. It is therefore widened to a /18, which fits 16,376 nodes.
 * The address on the VXLAN device still has a /20 prefix. Any other configured range is returned
 * unchanged.
 */
export function widenVtepRange({ vtepRange }: Pick<VtepRanges, 'vtepRange'>): Cidr {
  const isDefault = formatCidr(vtepRange) === formatCidr(OVERLAY_DEFAULTS.vtepRange)
  return isDefault ? { base: vtepRange.base, prefixLength: 18 } : vtepRange
}

/**
 * The JSON form of an overlay network's definition. It is used in the configuration file, the API
 * and the cluster's store.
 */
export interface NetworkJson {
  readonly name: string
  /**
   * The network's address ranges, at most one per IP family. For example, `9.0.0.0/8/24` means that
   * each node gets /24 subnets of 9.0.0.0/8.
   */
  readonly subnets: readonly string[]
  readonly mtu?: number
  readonly isolated?: boolean
  readonly allow?: readonly string[]
  /** False keeps the network off the eBPF fast path. */
  readonly fastPath?: boolean
  readonly internal?: boolean
  readonly project?: ProjectSettings
}

/** The result of parsing a network definition: the definition, or a list of all its errors. */
export type ParsedNetwork =
  | { readonly kind: 'definition'; readonly definition: NetworkSpec }
  | { readonly kind: 'problems'; readonly problems: readonly string[] }

/** The fields of a definition that this version knows. */
export const NETWORK_FIELDS: readonly string[] = [
  ...['name', 'subnets', 'mtu', 'isolated', 'allow'],
  ...['fastPath', 'internal', 'project'],
]

const MAX_MTU = 65_535

/**
 * The longest allowed subnet prefix for each IP version. It leaves room for a gateway and one
 * container.
 */
const MAX_SUBNET_PREFIX_LENGTH = { 4: 30, 6: 126 } as const

// Each field is parsed separately, so that one invalid field does not hide the errors of the rest.
const nameSchema = parsedString(parseNetworkName)
const mtuSchema = v.optional(
  v.pipe(v.number(), v.integer(), v.minValue(MIN_IPV6_MTU), v.maxValue(MAX_MTU)),
)
const flagSchema = v.optional(v.boolean())
/** The names and options become part of resolv.conf and of the DNS server's configuration. */
const dnsNamesSchema = v.pipe(v.array(v.pipe(v.string(), v.check(isHostName))), v.maxLength(1000))
const projectSchema = v.optional(
  v.object({
    name: v.pipe(v.string(), v.regex(/^[a-z\d][a-z\d_-]{0,62}$/)),
    names: dnsNamesSchema,
    search: v.optional(dnsNamesSchema),
    options: v.optional(v.array(v.pipe(v.string(), v.regex(/^[\w:-]{1,64}$/)))),
    ownDns: flagSchema,
  }),
)

/**
 * Parses a list of network definitions such as `{"name":"dcos","subnets":["9.0.0.0/8/24"]}`.
 *
 * @throws Error that lists the errors of all definitions
 */
export function parseNetworks(json: unknown): readonly NetworkSpec[] {
  if (!Array.isArray(json)) throw new Error('expected a list of networks')
  const results = json.map((each) => parseNetwork(each))
  const problems = results.flatMap((each, index) => {
    if (each.kind === 'definition') return []
    return each.problems.map((problem) => `network ${index + 1}: ${problem}`)
  })
  if (problems.length > 0) throw new Error(problems.join('; '))
  return results.flatMap((each) => (each.kind === 'definition' ? each.definition : []))
}

/** Parses one network definition. With `isStrict`, unknown fields are errors. */
export function parseNetwork(json: unknown, isStrict = true): ParsedNetwork {
  if (typeof json !== 'object' || json === null || Array.isArray(json))
    return { kind: 'problems', problems: ['expected an object with name and subnets'] }
  const problems: string[] = []
  const fields = json as Readonly<Record<string, unknown>>
  const unknown = isStrict ? Object.keys(fields).filter((key) => !NETWORK_FIELDS.includes(key)) : []
  problems.push(...unknown.map((key) => `unknown field '${key}'`))
  const nameResult = v.safeParse(nameSchema, fields['name'])
  const name = nameResult.success ? nameResult.output : undefined
  if (name === undefined)
    problems.push('name: expected at most 128 letters, digits, - _ or ., and no reserved word')
  const ranges = parseRanges(fields['subnets'], problems)
  const mtu = parseMtu(fields['mtu'], problems)
  const allows = parseAllowed(fields['allow'], problems)
  const isIsolated = parseFlag('isolated', fields['isolated'], problems)
  parseFlag('fastPath', fields['fastPath'], problems)
  const isInternal = parseFlag('internal', fields['internal'], problems)
  const project = parseProject(fields['project'], problems)
  if (name !== undefined && allows.includes(name)) problems.push('allow: names the network itself')
  if (name === undefined || problems.length > 0) return { kind: 'problems', problems }
  const definition: NetworkSpec = {
    name,
    ranges,
    ...(mtu !== undefined && { mtu }),
    ...(isIsolated && { isIsolated }),
    ...(allows.length > 0 && { allows }),
    ...(fields['fastPath'] === false && { avoidsFastPath: true }),
    ...(isInternal && { isInternal }),
    ...project,
  }
  return { kind: 'definition', definition }
}

/** Converts a definition to the JSON that {@link parseNetwork} accepts. */
export function toNetworkJson(definition: NetworkSpec): NetworkJson {
  const { name, ranges, mtu, isIsolated, allows, avoidsFastPath } = definition
  return {
    name,
    subnets: ranges.map(formatNetworkRange),
    ...(mtu !== undefined && { mtu }),
    ...(isIsolated && { isolated: true }),
    ...(allows !== undefined && { allow: allows }),
    ...(avoidsFastPath && { fastPath: false }),
    ...(definition.isInternal && { internal: true }),
    ...(definition.project && { project: definition.project }),
  }
}

/** Formats a range with the prefix length of its per-node subnets, e.g. `9.0.0.0/8/24`. */
export function formatNetworkRange({ cidr, blockLength }: NetworkRange): string {
  return `${formatCidr(cidr)}/${blockLength}`
}

function parseRanges(value: unknown, problems: string[]): readonly NetworkRange[] {
  const texts: readonly unknown[] = Array.isArray(value) ? value : []
  if (texts.length === 0) problems.push('subnets: expected a list such as ["9.0.0.0/8/24"]')
  const ranges = texts.flatMap((text) => {
    const range = parseRange(String(text))
    if (typeof range !== 'string') return [range]
    problems.push(`subnets: '${text}' ${range}`)
    return []
  })
  const families = new Set(ranges.map(({ cidr }) => familyOf(cidr.base)))
  if (families.size < ranges.length) problems.push('subnets: expected at most one per family')
  return ranges.sort((left, right) => familyOf(left.cidr.base) - familyOf(right.cidr.base))
}

/**
 * Parses a network range such as `9.0.0.0/8/24`. Returns an error message if the text is invalid.
 */
function parseRange(text: string): NetworkRange | string {
  const [, prefix = '', length] = /^(.+)\/(\d{1,3})$/.exec(text) ?? []
  const cidr = parseCidr(prefix)
  const blockLength = Number(length)
  if (cidr === undefined) return 'is no CIDR/SUBNETLENGTH such as 9.0.0.0/8/24'
  const longest = MAX_SUBNET_PREFIX_LENGTH[isIpv4(cidr.base) ? 4 : 6]
  if (blockLength >= cidr.prefixLength && blockLength <= longest) return { cidr, blockLength }
  return `has per-node subnets of /${blockLength}: expected /${cidr.prefixLength} to /${longest}`
}

function parseMtu(value: unknown, problems: string[]): number | undefined {
  if (v.is(mtuSchema, value)) return value
  problems.push(`mtu: expected a whole number from ${MIN_IPV6_MTU} to ${MAX_MTU}`)
  return undefined
}

function parseAllowed(value: unknown, problems: string[]): readonly NetworkName[] {
  const texts: readonly unknown[] = Array.isArray(value) ? value : []
  const names = texts.map((text) => parseNetworkName(String(text)))
  const known = names.filter((name) => name !== undefined)
  const isList = value === undefined || (Array.isArray(value) && known.length === names.length)
  if (!isList) problems.push('allow: expected a list of names of networks')
  return [...new Set(known)].sort()
}

function parseProject(value: unknown, problems: string[]): Pick<NetworkSpec, 'project'> {
  const { success, output, issues } = v.safeParse(projectSchema, value)
  if (success) return output ? { project: output } : {}
  problems.push(...issues.map((issue) => `project: ${v.getDotPath(issue)} is ${issue.received}`))
  return {}
}

function parseFlag(name: string, value: unknown, problems: string[]): true | undefined {
  if (!v.is(flagSchema, value)) problems.push(`${name}: expected true or false`)
  return value === true ? true : undefined
}

/** Returns the IPv4 and the IPv6 range in which the VTEP addresses of all nodes lie. */
export function listVtepRanges(ranges: VtepRanges): readonly Cidr[] {
  return [widenVtepRange(ranges), ranges.vtepRange6]
}

/** Lists the addresses of a VTEP, except those that a peer has advertised outside the VTEP ranges. */
export function listVtepAddresses({ address, address6 }: Vtep, ranges: VtepRanges): readonly Ip[] {
  const all = address6 ? [address, address6] : [address]
  return all.filter((each) => listVtepRanges(ranges).some((range) => cidrContains(range, each)))
}
