/**
 * Selects the network interfaces that get the tc programs for forwarded traffic, and encodes each
 * interface's MAC and IP addresses for the BPF map `links`.
 */
import type { Link, LinkAddress } from '../../../kernel/routes.ts'
import { familyOf, type IpFamily, writeIpAs16Bytes } from '../../../model/ip.ts'
import { writeUint32 } from '../slots.ts'

/** The size of a value in the BPF map `links` (`struct link` in `layout.h`). */
export const INTERFACE_BPF_MAP_VALUE_BYTES = 44

/**
 * Interface types to which navstar attaches no tc BPF programs. Their packets also pass through
 * another interface, such as a bridge port, and would otherwise be processed twice.
 */
const SEEN_AT_PARTS: ReadonlySet<string | undefined> = new Set(['bridge', 'ifb'])
/**
 * Link aggregation types. navstar attaches its tc BPF programs to the bond or team device itself,
 * and not to the member interfaces.
 */
const SEEN_AS_WHOLE: ReadonlySet<string | undefined> = new Set(['bond', 'team'])
/** The link types that identify a bridge port as the interface of a single container or VM. */
const GUEST_KINDS: ReadonlySet<string | undefined> = new Set(['veth', 'tun'])

/** The network interfaces of a namespace and their IP addresses. */
export interface NetworkInterfacesAndAddresses {
  readonly links: readonly Link[]
  readonly addresses: readonly LinkAddress[]
}

/**
 * Selects the Ethernet links that get the tc programs, such that each packet is processed once.
 * Bridge ports are selected instead of their bridge, because traffic between two ports bypasses the
 * bridge device. A bond is selected instead of its member links.
 *
 * @returns the encoded `struct link` of each selected link, by interface index
 */
export function buildInterfaceBpfMapEntries({
  links,
  addresses,
}: NetworkInterfacesAndAddresses): Map<number, Uint8Array> {
  const byIndex = new Map(links.map((link) => [link.index, link]))
  const masterOf = ({ masterIndex }: Link): Link | undefined =>
    masterIndex === undefined ? undefined : byIndex.get(masterIndex)
  const chosen = links.filter((link) => {
    if (link.isLoopback || link.mac === undefined || SEEN_AT_PARTS.has(link.kind)) return false
    return !SEEN_AS_WHOLE.has(masterOf(link)?.kind)
  })
  return new Map(
    chosen.map((link) => {
      const master = masterOf(link)
      const bridge = master?.kind === 'bridge' ? master : undefined
      const isGuest = bridge !== undefined && GUEST_KINDS.has(link.kind)
      return [link.index, encodeLink(bridge ?? link, { isGuest, addresses })]
    }),
  )
}

/**
 * Encodes an interface's MAC address, index and IP addresses as a value of the BPF map `links`.
 *
 * @param upper the interface whose addresses are encoded; for a bridge port, pass its bridge
 */
function encodeLink(
  upper: Link,
  { isGuest, addresses }: { isGuest: boolean; addresses: readonly LinkAddress[] },
): Uint8Array {
  const bytes = new Uint8Array(INTERFACE_BPF_MAP_VALUE_BYTES)
  bytes.set(Buffer.from((upper.mac ?? '').replaceAll(':', ''), 'hex'), 0)
  bytes[6] = isGuest ? 1 : 0
  writeUint32(upper.index, bytes, 8)
  for (const [family, offset] of [
    [4, 12],
    [6, 28],
  ] as const) {
    const own = addressOf(upper, family, addresses)
    if (own !== undefined) writeIpAs16Bytes(own.address, bytes, offset)
  }
  return bytes
}

/** Returns the link's first address of this family that has global scope. */
function addressOf(
  { index }: Link,
  family: IpFamily,
  addresses: readonly LinkAddress[],
): LinkAddress | undefined {
  return addresses.find(
    ({ linkIndex, address, scope }) =>
      linkIndex === index && scope === SCOPE_UNIVERSE && familyOf(address) === family,
  )
}

const SCOPE_UNIVERSE = 0
