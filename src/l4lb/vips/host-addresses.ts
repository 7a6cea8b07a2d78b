/**
 * Finds the addresses that this host owns or depends on: its interfaces, container bridges,
 * gateways, resolvers and cloud metadata servers. A VIP at one of these addresses would capture
 * that traffic, so task labels are not allowed to use them.
 */
import { Resolver } from 'node:dns'
import { readFile } from 'node:fs/promises'
import { Table } from '../../base/table.ts'
import { DCOS_LINKS, type HostLink, isContainerLink, listSubnets } from '../../kernel/host-links.ts'
import type { UnavailableIpRange } from '../../model/cidr.ts'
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
import {
  type RangesForbiddenForVipsTable,
  TenantAddressPolicy,
  type TenantPolicyOptions,
} from './address-policy.ts'

/** The address ranges that VIP labels must not use, and the policy that enforces them. */
export interface ForbiddenVipRangesAndPolicy {
  readonly ranges: RangesForbiddenForVipsTable
  readonly policy: TenantAddressPolicy
}

/**
 * Reads the IP addresses that VIPs must not use: this host's own addresses, its gateways and its
 * DNS resolvers. Returns them as `ranges`, together with a policy object that rejects VIPs at those
 * addresses. The daemon later adds the addresses of other nodes to `ranges`.
 */
export async function readAddressesForbiddenForVips(
  options: TenantPolicyOptions,
  gossipPort: number,
  links: Iterable<HostLink>,
): Promise<ForbiddenVipRangesAndPolicy> {
  const ranges: RangesForbiddenForVipsTable = new Table()
  ranges.replace(indexUnavailableIpRangesByCidr(await readHostReservedRanges(links)))
  const policyOptions = { ...options, gossipPort }
  return { ranges, policy: new TenantAddressPolicy(policyOptions, ranges) }
}

/** Returns this host's addresses, the subnets of its links, its gateways, resolvers and metadata servers. */
export async function readHostReservedRanges(
  all: Iterable<HostLink>,
): Promise<readonly UnavailableIpRange[]> {
  // navstar serves the same VIPs as dcos-net.
  const links = [...all].filter(({ name, isUp }) => isUp && name !== DCOS_LINKS.vips)
  const gateways = await readGateways()
  return [
    ...links.flatMap(describeSubnets),
    ...METADATA_SERVERS.flatMap((text) =>
      parseAddressForbiddenForVips('a cloud metadata server', text),
    ),
    ...new Resolver()
      .getServers()
      .flatMap((text) => parseAddressForbiddenForVips('a resolver', text)),
    ...gateways.map((address) => addressToUnavailableIpRange('a gateway', address)),
    ...links.flatMap(({ name, addresses }) =>
      addresses.flatMap(({ address, prefixLength }) => [
        ...findBroadcast(`${address}/${prefixLength}`),
        addressToUnavailableIpRange(`${name} of this host`, address),
      ]),
    ),
  ]
}

function describeSubnets(link: HostLink): readonly UnavailableIpRange[] {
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
function findBroadcast(subnet: string): readonly UnavailableIpRange[] {
  const cidr = parseCidr(subnet)
  if (cidr === undefined || familyOf(cidr.base) === 6 || cidr.prefixLength > 30) return []
  const last = ipToBigint(cidr.base) | ((1n << BigInt(32 - cidr.prefixLength)) - 1n)
  return [addressToUnavailableIpRange(`broadcasts in ${formatCidr(cidr)}`, ipFromBigint(last, 4))]
}

/** Returns a map of reserved address ranges, keyed by their CIDR notation. */
export function indexUnavailableIpRangesByCidr(
  ranges: readonly UnavailableIpRange[],
): Map<string, UnavailableIpRange> {
  return new Map(ranges.map((range) => [formatCidr(range.cidr), range]))
}

/** Returns a /32 or /128 range. `name` describes the owner of the address in error messages. */
export function addressToUnavailableIpRange(name: string, address: Ip): UnavailableIpRange {
  return { name, cidr: { base: address, prefixLength: addressBitsOf(familyOf(address)) } }
}

/** Parses `10.0.0.1` or `10.0.0.1:53` into a single-address range. Other text yields no range. */
export function parseAddressForbiddenForVips(
  name: string,
  text: string,
): readonly UnavailableIpRange[] {
  const address = parseIp(text) ?? parseEndpoint(text)?.address
  return address === undefined ? [] : [addressToUnavailableIpRange(name, address)]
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
    (await readFile(path, 'utf8').catch(() => '')).split('\n').map((line) => line.split(/\s+/))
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
