/**
 * Decides which addresses and ports a tenant may name. Any user who can start tasks chooses them in
 * three places:
 *
 * - A literal VIP, as in `10.1.2.3:80`, captures traffic to its address on every node.
 * - A task's address receives connections that the host makes on behalf of VIP clients.
 * - A port mapping captures traffic to a port of the host.
 *
 * The policy keeps all three away from the host's loopback, from metadata servers, from the cluster's
 * infrastructure and from the other machines on the host's links.
 */

import { NavstarError } from '../../base/errors.ts'
import { readOwnAddresses } from '../../base/net.ts'
import type { Table } from '../../base/table.ts'
import { findListeners } from '../../kernel/listeners.ts'
import { mappingAddressOf, type PortMapping } from '../../model/attachment.ts'
import {
  addressBitsOf,
  type Cidr,
  cidrContains,
  findUsedParts,
  formatCidr,
  isHostDependentAddress,
  NON_UNICAST_RANGES,
  PRIVATE_RANGES,
  type RangeInUse,
  type ReservedRange,
} from '../../model/cidr.ts'
import { familyOf, type Ip, ipToBigint, isWildcard } from '../../model/ip.ts'
import type { Protocol } from '../../model/port.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import { type L4lbOptions, VIP_ALLOW_DEFAULTS } from '../config.ts'
import { onVipRangeUseChange } from '../dataplane/return-path.ts'

/**
 * The address ranges that VIPs must not use, keyed by CIDR such as `10.0.0.7/32`. Each value
 * describes the range's owner, such as `node 10.0.0.7`.
 */
export type ReservedRanges = Table<string, ReservedRange>

/** The configuration of the policy. `allowed` is the option `vip-allow`. */
export interface PolicyOptions extends Pick<L4lbOptions, 'ranges' | 'rangesInUse' | 'allowed'> {
  readonly gossipPort?: number
  /** The ports that navstar needs on the host, even while it does not listen on them. */
  readonly ownPorts?: Readonly<Record<Protocol, readonly number[]>>
}

/** Checks literal VIPs, backend addresses and port mappings against the reserved ranges. */
export class AddressPolicy {
  readonly #options: PolicyOptions
  readonly #allowedRanges: readonly Cidr[]
  readonly #reserved: ReservedRanges
  /**
   * A cached list of the subnets that VIPs must not use. Checking an address requires a linear
   * search of this list. Single forbidden addresses (/32 and /128) are left out to keep it short,
   * because they can be looked up directly.
   */
  #wide: { readonly revision: number; readonly ranges: readonly ReservedRange[] }
  /** A cached list of the host's networks that overlap a VIP range. */
  #conflicts: { readonly revision: number; readonly networks: readonly RangeInUse[] } = {
    revision: -1,
    networks: [],
  }

  constructor(options: PolicyOptions, reserved: ReservedRanges) {
    this.#options = options
    this.#allowedRanges = options.allowed.filter((each) => typeof each !== 'string')
    this.#reserved = reserved
    this.#wide = { revision: -1, ranges: [] }
  }

  /** Returns the reason why the address is not allowed as a VIP, or undefined if it is. */
  refusalOf(address: Ip, port?: number): string | undefined {
    // Forbid VIPs on the gossip port. Such a VIP would intercept gossip to a future node with the
    // same IP address, so that node could not join.
    if (port !== undefined && port === this.#options.gossipPort)
      return `nodes gossip on port ${port}`
    const has = ({ cidr }: ReservedRange) => cidrContains(cidr, address)
    const unusable = NON_UNICAST_RANGES.find(has)
    if (unusable !== undefined) return `${formatCidr(unusable.cidr)} is for ${unusable.name}`
    const owners = this.#ownersOf(address)
    const reserved = owners.find(({ use }) => use === undefined || use === 'containers')
    if (reserved !== undefined) return `it belongs to ${reserved.name}`
    const conflict = this.rangeConflictOf(address)
    if (conflict !== undefined) return conflict
    if (
      [...this.#options.ranges, ...this.#allowedRanges].some((range) =>
        cidrContains(range, address),
      )
    )
      return undefined
    if (owners[0] !== undefined) return this.#describeLinkRefusal(owners[0], address)
    if (!PRIVATE_RANGES.some(has))
      return `it is a public address; to allow it, ${this.#describeHowToAllow(address)}`
    if (!this.#isDefaultReplaced(address)) return undefined
    return `vip-allow names other private addresses; to allow this one, ${this.#describeHowToAllow(address)}`
  }

  /**
   * Returns the reason why this host cannot serve an address of a VIP range: it lies in a network to
   * which the host is connected or has a route. A single address in use does not count, because
   * operators assign or route VIPs individually to announce them.
   */
  rangeConflictOf(address: Ip): string | undefined {
    const { ranges, rangesInUse } = this.#options
    if (rangesInUse === undefined) return undefined
    const { revision, rows } = rangesInUse.snapshot
    if (revision !== this.#conflicts.revision) {
      const used = ranges.flatMap((range) => findUsedParts(range, rows.values()))
      this.#conflicts = {
        revision,
        networks: used.filter(({ cidr }) => !isHostRange(formatCidr(cidr))),
      }
    }
    const network = this.#conflicts.networks.find(({ cidr }) => cidrContains(cidr, address))
    if (network === undefined || !ranges.some((range) => cidrContains(range, address)))
      return undefined
    return `it is in ${formatCidr(network.cidr)}, ${network.name} on this host`
  }

  /**
   * Returns the reason why a task on the node `nodeIp` may not use an address as its own, or
   * undefined if it may. An executor can report any address, so Mesos does not vouch for it.
   */
  backendRefusalOf(address: Ip, nodeIp: Ip): string | undefined {
    if (address === nodeIp) return undefined
    if (isHostDependentAddress(address))
      return 'it is a loopback, link-local, multicast or metadata address'
    const owners = this.#ownersOf(address)
    const network = owners.find((range) => isNodeGatewayIn(range, address))
    if (network !== undefined && !readOwnAddresses().has(address))
      return `it is the gateway of another node in ${network.name}`
    const isUplink = ({ use, cidr }: ReservedRange) =>
      use === 'uplink' || (use !== undefined && cidrContains(cidr, nodeIp))
    // A container of this host may itself be a resolver, a gateway or a master.
    if (
      owners.length === 0 ||
      owners.some((each) => each.use !== undefined && !isUplink(each)) ||
      readOwnAddresses().has(address)
    )
      return undefined
    const server = this.serverAt(address)
    if (server !== undefined) return `it belongs to ${server}`
    const isAllowed = this.#allowedRanges.some((range) => cidrContains(range, address))
    return isAllowed ? undefined : owners[0] && this.#describeLinkRefusal(owners[0], address)
  }

  /** True if the address is in a range of an overlay network, and no other machine is known to have it. */
  isOverlayAddress(address: Ip): boolean {
    const owners = this.#ownersOf(address)
    const isOfSite = owners.some(({ use }) => use === 'uplink')
    return (
      !isOfSite &&
      owners.some((range) => range.use === 'containers' && !isNodeGatewayIn(range, address))
    )
  }

  /** Returns the server, such as `a Mesos master`, for which an address is reserved, if any. */
  serverAt(address: Ip): string | undefined {
    return this.#ownersOf(address).find(({ use }) => use === undefined)?.name
  }

  /** Returns the reason why a container may not have a port mapping, or undefined if it may. */
  async portMappingRefusalOf(mapping: PortMapping): Promise<string | undefined> {
    const { protocol, hostPort } = mapping
    if (this.#options.ownPorts?.[protocol].includes(hostPort)) return 'navstar uses that port'
    const address = mappingAddressOf(mapping)
    // A mapping on a foreign address captures the traffic to it, as a literal VIP does.
    const refusal =
      address && !readOwnAddresses().has(address) ? this.refusalOf(address) : undefined
    if (refusal !== undefined) return `${address} is not an address of this host, and ${refusal}`
    const listener = (await findListeners(protocol, hostPort)).find(
      (each) => address === undefined || each.address === address || isWildcard(each.address),
    )
    return listener && `a process of user ${listener.uid} listens on it, at ${listener.address}`
  }

  /**
   * Calls `listener` whenever the address ranges that VIPs must not use change. The listener
   * receives a function that tells whether the change may affect a given address. Returns a
   * function that unsubscribes.
   */
  onChange(listener: (isAffected: (address: Ip) => boolean) => void): () => void {
    return this.#reserved.onChange(({ keys }) => {
      const isWide = [...keys].some((key) => !isHostRange(key))
      listener((address) => isWide || keys.has(formatHostRange(address)))
    })
  }

  /** Calls `listener` when {@link rangeConflictOf} may have changed. Returns an unsubscribe function. */
  onRangeConflictChange(listener: () => void): () => void {
    return onVipRangeUseChange(this.#options, listener)
  }

  /** True if `vip-allow` forbids the unlisted private addresses of this address's IP version. */
  #isDefaultReplaced(address: Ip): boolean {
    const family = familyOf(address)
    return (
      !this.#options.allowed.includes(VIP_ALLOW_DEFAULTS[family]) &&
      this.#allowedRanges.some((range) => familyOf(range.base) === family && isPrivate(range))
    )
  }

  /** Suggests a complete value of `vip-allow` that allows one more address and changes nothing else. */
  #describeHowToAllow(address: Ip): string {
    const entries = new Set<string>(
      this.#options.allowed.map((each) => (typeof each === 'string' ? each : formatCidr(each))),
    )
    if (isPrivate({ base: address }) && !this.#isDefaultReplaced(address))
      entries.add(VIP_ALLOW_DEFAULTS[familyOf(address)])
    const list = [...entries, formatHostRange(address)]
    return `set vip-allow: [${list.join(', ')}] in config.yaml (or --vip-allow ${list.join(',')}) on all nodes and restart them`
  }

  #describeLinkRefusal({ name }: ReservedRange, address: Ip): string {
    return `it is in ${name}; if no other machine uses it, ${this.#describeHowToAllow(address)}`
  }

  /** Returns the reserved ranges that contain an address, starting with the address itself. */
  #ownersOf(address: Ip): readonly ReservedRange[] {
    const exact = this.#reserved.snapshot.rows.get(formatHostRange(address))
    const subnets = this.#reservedSubnets().filter(({ cidr }) => cidrContains(cidr, address))
    return exact === undefined ? subnets : [exact, ...subnets]
  }

  #reservedSubnets(): readonly ReservedRange[] {
    const { revision, rows } = this.#reserved.snapshot
    if (revision !== this.#wide.revision) {
      const wide = [...rows].filter(([key]) => !isHostRange(key))
      this.#wide = { revision, ranges: wide.map(([, range]) => range) }
    }
    return this.#wide.ranges
  }
}

/** The checks of {@link AddressPolicy} that decide whether a VIP is served. */
export type VipRules = Pick<AddressPolicy, 'refusalOf'> &
  Partial<Pick<AddressPolicy, 'rangeConflictOf'>>

/**
 * Removes a VIP's services at addresses that lie in a network of this host, and returns an error for
 * each such address. A named VIP keeps its address, so that all nodes still agree on it.
 */
export function removeServicesInHostNetworks(
  services: Map<ServiceKey, Service>,
  rules: VipRules,
): readonly NavstarError[] {
  const errors: NavstarError[] = []
  for (const [key, { address, name }] of services) {
    const cause = rules.rangeConflictOf?.(address)
    if (cause === undefined) continue
    services.delete(key)
    const attempt = `serve ${name ?? 'a VIP'} at ${address}`
    if (!errors.some(({ message }) => message.includes(attempt)))
      errors.push(new NavstarError('RANGE_CONFLICT', { attempt, cause }))
  }
  return errors
}

/** Returns true for the first host address of a node's subnet, which is on that node's bridge. */
function isNodeGatewayIn({ nodePrefixLength }: ReservedRange, address: Ip): boolean {
  if (nodePrefixLength === undefined) return false
  const hostBits = addressBitsOf(familyOf(address)) - nodePrefixLength
  return BigInt.asUintN(hostBits, ipToBigint(address)) === 1n
}

function isPrivate({ base }: Pick<Cidr, 'base'>): boolean {
  return PRIVATE_RANGES.some(({ cidr }) => cidrContains(cidr, base))
}

/** Formats an address as a /32 or /128 range. */
function formatHostRange(address: Ip): string {
  return `${address}/${addressBitsOf(familyOf(address))}`
}

function isHostRange(text: string): boolean {
  return text.endsWith(text.includes(':') ? '/128' : '/32')
}
