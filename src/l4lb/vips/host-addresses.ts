/**
 * Finds the addresses that this host owns or depends on: its interfaces, container bridges,
 * gateways, resolvers and cloud metadata servers. A VIP at one of these addresses would capture
 * that traffic, so task labels are not allowed to use them.
 */
import { Resolver } from 'node:dns'
import { readFile } from 'node:fs/promises'
import { fallBack } from '../../base/errors.ts'
import { Table } from '../../base/table.ts'
import { DCOS_LINKS, type HostLink, isContainerLink, listSubnets } from '../../kernel/host-links.ts'
import type { ReservedRange } from '../../model/cidr.ts'
import {
  addressBitsOf,
  cidrContains,
  formatCidr,
  METADATA_SERVERS,
  parseCidr,
} from '../../model/cidr.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import {
  familyOf,
  type Ip,
  type IpFamily,
  ipFromBigint,
  ipToBigint,
  parseIp,
} from '../../model/ip.ts'
import { AddressPolicy, type PolicyOptions, type ReservedRanges } from './address-policy.ts'

/** The address ranges that VIP labels must not use, and the policy that enforces them. */
export interface ReservedState {
  readonly ranges: ReservedRanges
  readonly policy: AddressPolicy
}

/**
 * Reads the IP addresses that VIPs must not use: this host's own addresses, its gateways and its
 * DNS resolvers. Returns them as `ranges`, together with a policy object that rejects VIPs at those
 * addresses. The daemon later adds the addresses of other nodes to `ranges`.
 */
export async function readReserved(
  options: PolicyOptions,
  gossipPort: number,
  links: Iterable<HostLink>,
): Promise<ReservedState> {
  const ranges: ReservedRanges = new Table()
  ranges.replace(indexReserved(await readHostReservedRanges(links)))
  const policyOptions = { ...options, gossipPort }
  return { ranges, policy: new AddressPolicy(policyOptions, ranges) }
}

/** Returns this host's addresses, the subnets of its links, its gateways, resolvers and metadata servers. */
export async function readHostReservedRanges(
  all: Iterable<HostLink>,
): Promise<readonly ReservedRange[]> {
  // navstar serves the same VIPs as dcos-net.
  const links = [...all].filter(({ name, isUp }) => isUp && name !== DCOS_LINKS.vips)
  const gateways = await readGateways()
  return [
    ...links.flatMap(describeSubnets),
    ...METADATA_SERVERS.flatMap((text) => parseReserved('a cloud metadata server', text)),
    ...new Resolver().getServers().flatMap((text) => parseReserved('a resolver', text)),
    ...gateways.map((address) => toReservedRange('a gateway', address)),
    ...links.flatMap(({ name, addresses }) =>
      addresses.flatMap(({ address, prefixLength }) => [
        ...findBroadcast(`${address}/${prefixLength}`),
        toReservedRange(`${name} of this host`, address),
      ]),
    ),
  ]
}

function describeSubnets(link: HostLink): readonly ReservedRange[] {
  return listSubnets(link).map((cidr) =>
    link.role === 'container'
      ? { name: `the containers on ${link.name}`, cidr, use: 'containers' }
      : { name: `the subnet of ${link.name}`, cidr, use: link.isExternal ? 'uplink' : 'link' },
  )
}

/**
 * Returns a test for addresses that belong to this host or to a container on one of its bridges. A
 * bridge that holds the node's IP address is ignored, because its subnet also contains other nodes.
 */
export function createLocalAddressTest(
  all: Iterable<HostLink>,
): (address: Ip, nodeIp: Ip | undefined) => boolean {
  const links = [...all].map((link) => ({
    own: new Set<Ip | undefined>(link.addresses.map(({ address }) => address)),
    subnets: isContainerLink(link) ? listSubnets(link) : [],
  }))
  return (address, nodeIp) =>
    links.some(
      ({ own, subnets }) =>
        own.has(address) ||
        (!own.has(nodeIp) && subnets.some((subnet) => cidrContains(subnet, address))),
    )
}

/**
 * Returns the broadcast address of an IPv4 subnet. A /31 has none. **Source:** RFC 919 §7, RFC 3021
 */
function findBroadcast(subnet: string): readonly ReservedRange[] {
  const cidr = parseCidr(subnet)
  if (cidr === undefined || familyOf(cidr.base) === 6 || cidr.prefixLength > 30) return []
  const last = ipToBigint(cidr.base) | ((1n << BigInt(32 - cidr.prefixLength)) - 1n)
  return [toReservedRange(`broadcasts in ${formatCidr(cidr)}`, ipFromBigint(last, 4))]
}

/** Returns a map of reserved address ranges, keyed by their CIDR notation. */
export function indexReserved(ranges: readonly ReservedRange[]): Map<string, ReservedRange> {
  return new Map(ranges.map((range) => [formatCidr(range.cidr), range]))
}

/** Returns a /32 or /128 range. `name` describes the owner of the address in error messages. */
export function toReservedRange(name: string, address: Ip): ReservedRange {
  return { name, cidr: { base: address, prefixLength: addressBitsOf(familyOf(address)) } }
}

/** Parses `10.0.0.1` or `10.0.0.1:53` into a single-address range. Other text yields no range. */
export function parseReserved(name: string, text: string): readonly ReservedRange[] {
  const address = parseIp(text) ?? parseEndpoint(text)?.address
  return address === undefined ? [] : [toReservedRange(name, address)]
}

/**
 * Returns the gateway addresses in this host's routing table. Routes of overlay networks are
 * skipped, because their gateways are other cluster nodes.
 *
 * **Source:** Linux `net/ipv4/fib_trie.c` (fib_route_seq_show), `net/ipv6/route.c` (rt6_info_route)
 */
async function readGateways(): Promise<readonly Ip[]> {
  // The routing table file in `/proc/net` is missing if the kernel lacks that address family.
  const readRows = async (path: string) =>
    (await readFile(path, 'utf8').catch(fallBack('', 'ENOENT')))
      .split('\n')
      .map((line) => line.split(/\s+/))
  const v4 = (await readRows('/proc/net/route')).slice(1)
  const v6 = await readRows('/proc/net/ipv6_route')
  const routes: readonly (readonly [link: string, gateway: string, IpFamily])[] = [
    // IPv4 gateways are in host byte order, which is little-endian on all supported platforms.
    ...v4.map(([link = '', , gateway = '']) => [link, reversed(gateway), 4] as const),
    ...v6.map((cells) => [cells[9] ?? '', cells[4] ?? '', 6] as const),
  ]
  return routes.flatMap(([link, gateway, family]) => {
    const number = BigInt(`0x${gateway || '0'}`)
    return number === 0n || link.startsWith('vtep') ? [] : ipFromBigint(number, family)
  })
}

function reversed(hex: string): string {
  return Buffer.from(hex, 'hex').reverse().toString('hex')
}
