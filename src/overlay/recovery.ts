/**
 * Reads back from the kernel the overlay state that an earlier run of the daemon has set up: the
 * VTEP, the subnets on the bridges, and the addresses and port mappings of running containers.
 *
 * The kernel keeps this state when the daemon's files or the shared store are lost. It is read at
 * every start, because a file can also be outdated without being visibly damaged.
 */
import { statSync } from 'node:fs'
import { readdir, readFile } from 'node:fs/promises'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import type { Link } from '../kernel/routes.ts'
import type { AttachedAddress, PortMapping } from '../model/attachment.ts'
import { addressBitsOf, type Cidr, cidrContains } from '../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint, isIpv4, readIp } from '../model/ip.ts'
import type { Mac } from '../model/mac.ts'
import { LINK_ALIAS, type NetworkName, parseNetworkName } from '../model/network.ts'
import { protocolFromNumber, toPort } from '../model/port.ts'
import { POLICY_TABLE } from './policy/ruleset.ts'
import { VXLAN_DEVICE } from './vxlan/devices.ts'

/** The bridge of an overlay network, as found in the kernel. */
interface ObservedBridge {
  /** A long name is shortened; see `findByBridge`. */
  readonly network: NetworkName
  /** The subnets whose gateway address is on the bridge. */
  readonly subnets: readonly Cidr[]
  /** The number of veth ports, which equals the number of connected container interfaces. */
  readonly portCount: number
}

/** A container interface that has addresses from the subnets of an overlay bridge. */
export interface FoundAttachment {
  readonly network: NetworkName
  readonly mac: Mac
  readonly attached: readonly AttachedAddress[]
  readonly portMappings: readonly PortMapping[]
}

/** The overlay state of this host, as found in the kernel. */
export interface KernelOverlay {
  /**
   * The VTEP address and MAC of this host's VXLAN device. Absent if there is no such device, or if
   * the device was created for a different underlay IP address than the host has now.
   */
  readonly vtep?: { readonly address: Ip; readonly mac: Mac }
  readonly bridges: readonly ObservedBridge[]
  readonly containers: readonly FoundAttachment[]
}

type HostKernel = Pick<NetNamespace, 'routes' | 'nftables'>

interface VethInterface {
  readonly mac: Mac
  readonly addresses: readonly Ip[]
}

/** Reads the overlay state of the host's network namespace. @throws `KERNEL_READ_FAILED` */
export async function observeOverlay(
  host: HostKernel,
  listVeths: () => AsyncIterable<VethInterface> = listContainerVeths,
): Promise<KernelOverlay> {
  const [links, addresses] = await Promise.all([host.routes.links(), host.routes.addresses()])
  const addressesOf = ({ index }: Link) =>
    addresses.filter(({ linkIndex, scope }) => linkIndex === index && scope === 0)
  const own = links.filter(({ alias }) => alias === LINK_ALIAS)
  const bridges = own.flatMap((link): ObservedBridge[] => {
    const network = parseNetworkName(link.name.slice('m-'.length))
    if (link.kind !== 'bridge' || network === undefined) return []
    const ports = links.filter((port) => port.kind === 'veth' && port.masterIndex === link.index)
    return [{ network, subnets: addressesOf(link).map(toSubnet), portCount: ports.length }]
  })
  const hasPorts = bridges.some(({ portCount }) => portCount > 0)
  const containers = hasPorts ? await findContainers(host, bridges, listVeths()) : []
  // Ignore the VXLAN device's VTEP if the device's source address does not belong to this host.
  // That happens after a running VM is cloned: the clone inherits the device, but gets a different
  // IP address.
  const device = own.find(({ name }) => name === VXLAN_DEVICE.name)
  const local = device?.vxlan?.local
  const isOwn = local === undefined || addresses.some(({ address }) => address === local)
  const address = device && addressesOf(device).find((each) => isIpv4(each.address))?.address
  const vtep = isOwn && address && device.mac ? { vtep: { address, mac: device.mac } } : {}
  return { ...vtep, bridges, containers }
}

function toSubnet({ address, prefixLength }: { address: Ip; prefixLength: number }): Cidr {
  const family = familyOf(address)
  const hostBits = BigInt(addressBitsOf(family) - prefixLength)
  return { base: ipFromBigint((ipToBigint(address) >> hostBits) << hostBits, family), prefixLength }
}

/** Selects the veth interfaces that have addresses from the bridges' subnets. */
async function findContainers(
  host: HostKernel,
  bridges: readonly ObservedBridge[],
  veths: AsyncIterable<VethInterface>,
): Promise<FoundAttachment[]> {
  const mappings = [...(await readPortMappings(host, 4)), ...(await readPortMappings(host, 16))]
  const containers: FoundAttachment[] = []
  for await (const { mac, addresses } of veths) {
    for (const { network, subnets } of bridges) {
      const attached = addresses.flatMap((address) => describeAddress(address, subnets))
      const own = mappings.filter(({ target }) => addresses.includes(target))
      const portMappings = restoreWildcardMappings(
        own.map(({ mapping }) => mapping),
        attached,
      )
      if (attached.length > 0) containers.push({ network, mac, attached, portMappings })
    }
  }
  return containers
}

/**
 * Restores the port mappings that a container requested for all host addresses, so that they extend
 * to addresses that are added later. nftables lists such a mapping once per address.
 *
 * It is recognized by the addresses that every host has: the container's gateway and, with IPv4,
 * 127.0.0.1. The host's other addresses may have changed while the daemon was down.
 */
export function restoreWildcardMappings(
  mappings: readonly PortMapping[],
  attached: readonly AttachedAddress[],
): readonly PortMapping[] {
  const gateways = attached.map(({ gateway }) => gateway)
  const required = gateways.some(isIpv4) ? [...gateways, '127.0.0.1'] : gateways
  const byPorts = Map.groupBy(
    mappings,
    (each) => `${each.protocol} ${each.hostPort} ${each.containerPort}`,
  )
  return [...byPorts.values()].flatMap((group) => {
    const isWildcard =
      group.length > 1 &&
      required.every((address) => group.some(({ hostIp }) => hostIp === address))
    return isWildcard ? group.slice(0, 1).map(({ hostIp: _, ...wildcard }) => wildcard) : group
  })
}

function describeAddress(address: Ip, subnets: readonly Cidr[]): AttachedAddress[] {
  const subnet = subnets.find((each) => cidrContains(each, address))
  if (subnet === undefined) return []
  const gateway = ipFromBigint(ipToBigint(subnet.base) + 1n, familyOf(address))
  return [{ address, prefixLength: subnet.prefixLength, gateway }]
}

async function* listContainerVeths(): AsyncIterable<VethInterface> {
  for (const path of await listOtherNamespaces()) yield* await readVethInterfaces(path)
}

/** Returns one path for each network namespace that is mounted or has a process, except ours. */
async function listOtherNamespaces(): Promise<string[]> {
  const mounts = await readFile('/proc/self/mountinfo', 'utf8')
  const mounted = [...mounts.matchAll(/ net:\[\d+\] (\S+) /g)].map(([, path = '']) => path)
  const processes = (await readdir('/proc')).filter((name) => /^\d+$/.test(name))
  const byInode = new Map<number, string>()
  for (const path of [...processes.map((pid) => `/proc/${pid}/ns/net`), ...mounted]) {
    try {
      byInode.set(statSync(path).ino, path)
    } catch {
      // Skip this namespace path. It has disappeared, because its process exited or the namespace
      // was unmounted.
    }
  }
  byInode.delete(statSync('/proc/self/ns/net').ino)
  return [...byInode.values()]
}

/**
 * Lists the veth interfaces in a network namespace. Returns an empty list if the namespace cannot
 * be read. The IP address manager (IPAM) still notices the missed container, because its bridge has
 * more ports than known containers.
 */
async function readVethInterfaces(path: string): Promise<VethInterface[]> {
  let namespace: NetNamespace | undefined
  try {
    namespace = await openNamespace(path)
    const links = await namespace.routes.links()
    const all = await namespace.routes.addresses()
    return links.flatMap(({ index, kind, mac }) => {
      const addresses = all.filter((each) => each.linkIndex === index).map((each) => each.address)
      return kind === 'veth' && mac !== undefined ? [{ mac, addresses }] : []
    })
  } catch {
    return []
  } finally {
    namespace?.close()
  }
}

/**
 * Decodes the nftables map of port mappings for one address size. A key consists of host address,
 * protocol and port, and a value of container address and port. Each field is padded to 4 bytes.
 */
async function readPortMappings(
  { nftables }: HostKernel,
  addressBytes: 4 | 16,
): Promise<{ target: Ip; mapping: PortMapping }[]> {
  const table = POLICY_TABLE
  if ((await nftables.table(table)) === undefined) return []
  const [keyLength, valueLength] = [addressBytes + 8, addressBytes + 4]
  const set = addressBytes === 4 ? 'ports4' : 'ports6'
  const elements = await nftables.elements({ table, set, keyLength, valueLength }).catch(() => {
    return { keys: new Uint8Array(), values: new Uint8Array() } // The map has been deleted.
  })
  const [keys, values] = [Buffer.from(elements.keys), Buffer.from(elements.values ?? [])]
  return Array.from({ length: keys.length / keyLength }).flatMap((_, index) => {
    const [key, value] = [keys.subarray(index * keyLength), values.subarray(index * valueLength)]
    const protocol = protocolFromNumber(key.readUInt8(addressBytes))
    const hostPort = toPort(key.readUInt16BE(addressBytes + 4))
    const containerPort = toPort(value.readUInt16BE(addressBytes))
    if (protocol === undefined || hostPort === undefined || containerPort === undefined) return []
    const mapping = { protocol, hostPort, containerPort, hostIp: readIp(key, 0, addressBytes) }
    return [{ target: readIp(value, 0, addressBytes), mapping }]
  })
}
