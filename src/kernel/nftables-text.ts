/**
 * Templates for rules in nft's own syntax (ADR 54). Their parameters are constants, options and ranges.
 * Whatever comes from tasks, labels or peers is a set element, and never passes through text.
 */
import { type Cidr, formatCidr } from '../model/cidr.ts'
import { familyOf, type IpFamily } from '../model/ip.ts'

/** A part of a ruleset, as returned by {@link nft}. */
export interface NftText {
  readonly text: string
}

/** The items of a list get a line each. `false` and `undefined` are omitted. */
type Parameter = NftText | string | number | false | undefined | readonly Parameter[]

/** A name, number, address or prefix. It can neither end a statement nor start another. */
const TOKEN = /^[\w.:/-]+$/

/** The tag for rule templates. @throws Error if a string parameter is more than one token */
export function nft(parts: TemplateStringsArray, ...parameters: readonly Parameter[]): NftText {
  return { text: String.raw({ raw: parts }, ...parameters.map(formatParameter)) }
}

function formatParameter(parameter: Parameter): string {
  if (parameter === false || parameter === undefined) return ''
  if (typeof parameter === 'object')
    return 'text' in parameter ? parameter.text : parameter.map(formatParameter).join('\n')
  if (TOKEN.test(String(parameter))) return String(parameter)
  throw new Error(`${JSON.stringify(parameter)} may not be part of an nftables rule`)
}

/** Indents a script by its braces, and puts an empty line between its chains. */
export function formatNft({ text }: NftText): string {
  let depth = 0
  const lines = (text.match(/\S.*/g) ?? []).map((line) => {
    if (line === '}') depth--
    const indented = `${'  '.repeat(depth)}${line.replace(/ +/g, ' ').trimEnd()}\n`
    if (line.endsWith('{')) depth++
    return indented
  })
  return lines.join('').replace(/\}\n(?= {2}(#|chain))/g, '}\n\n')
}

/** The words that differ between the rules for IPv4 and IPv6. */
export interface NftFamily {
  /** The IP version, with which the names of sets and chains end. */
  readonly v: IpFamily
  readonly ip: 'ip' | 'ip6'
  readonly icmp: 'icmp' | 'icmpv6'
  /** A packet's destination address, protocol and port, as a set key. */
  readonly destination: NftText
  /** The same before destination NAT. An earlier match of the rule must name the protocol. */
  readonly originalDestination: NftText
}

export function nftFamily(v: IpFamily): NftFamily {
  const ip = v === 4 ? 'ip' : 'ip6'
  return {
    v,
    ip,
    icmp: v === 4 ? 'icmp' : 'icmpv6',
    destination: nft`${ip} daddr . meta l4proto . th dport`,
    originalDestination: nft`ct original ${ip} daddr . ct protocol . ct original proto-dst`,
  }
}

/** Repeats rules or chains for IPv4 and IPv6. */
export function perFamily(template: (family: NftFamily) => NftText): readonly NftText[] {
  return [template(nftFamily(4)), template(nftFamily(6))]
}

/** Returns a match such as `ip saddr 10.0.0.0/8` or `ip6 daddr fd00::/8`. */
export function matchPrefix(field: 'saddr' | 'daddr', prefix: Cidr): NftText {
  const { v, ip } = nftFamily(familyOf(prefix.base))
  if (prefix.prefixLength === 0) return nft`meta nfproto ipv${v}`
  return nft`${ip} ${field} ${formatCidr(prefix)}`
}

/** Lowers the MSS of a TCP SYN, so that the segments in the other direction fit into `mtu` bytes. */
export function clampMss(v: IpFamily, mtu: number): NftText {
  return nft`meta nfproto ipv${v} tcp flags syn tcp option maxseg size set ${mtu - (v === 4 ? 40 : 60)}`
}

/** Returns the last rules of a chain that overwrites a TCP or UDP port without conntrack. */
export function setPort(field: 'sport' | 'dport', port: NftText | number): NftText {
  return nft`
    meta l4proto tcp tcp ${field} set ${port}
    # A UDP checksum of 0 means that there is none, but older versions of nft would update it.
    udp checksum 0 udp ${field} set ${port} udp checksum set 0 accept
    meta l4proto udp udp ${field} set ${port}`
}
