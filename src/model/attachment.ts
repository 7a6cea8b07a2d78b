/**
 * An attachment is one interface of a container on an overlay network. These types connect the
 * runtimes (CNI and Docker) to the overlay's address management.
 */
import type { Brand } from './brand.ts'
import { fnv1a } from './fnv.ts'
import type { Ip } from './ip.ts'
import type { Mac } from './mac.ts'
import type { NetworkName } from './network.ts'
import type { Port, Protocol } from './port.ts'

/**
 * Identifies a container's interface on an overlay network, within one node: `<network>/<container
 * id>/<interface>`.
 */
export type AttachmentKey = Brand<string, 'AttachmentKey'>

/** Identifies one interface of one container. */
export interface AttachmentId {
  readonly network: NetworkName
  /** The runtime's id for the container. Ids of nested Mesos containers contain dots. */
  readonly containerId: string
  /** The interface's name inside the container, e.g. `eth0`. */
  readonly interfaceName: string
}

export function attachmentKeyOf(id: AttachmentId): AttachmentKey {
  return `${id.network}/${id.containerId}/${id.interfaceName}` as AttachmentKey
}

/**
 * Returns the name that `navstar-cni` gives to the host side of a container's veth pair: `nv` and
 * 52 bits of an FNV-1a hash.
 *
 * **Source:** `derive_host_veth_name` in `native/cni/src/call.rs`
 */
export function hostVethNameOf({ containerId, interfaceName }: AttachmentId): string {
  return `nv${fnv1a(`${containerId}/${interfaceName}`, 13)}`
}

/** Forwards a port of the host to a port of the container. */
export interface PortMapping {
  readonly protocol: Protocol
  readonly hostPort: Port
  readonly containerPort: Port
  /**
   * The host address on which the port is forwarded. If it is absent, `0.0.0.0` or `::`, the port
   * is forwarded on all host addresses.
   */
  readonly hostIp?: Ip
}

/**
 * Returns the host address to which a port mapping is restricted, or undefined if it applies to
 * all.
 */
export function mappingAddressOf({ hostIp }: PortMapping): Ip | undefined {
  return hostIp === '0.0.0.0' || hostIp === '::' ? undefined : hostIp
}

/**
 * The container runtime that requested an overlay interface. One runtime never releases the
 * addresses of another. `recovered` marks an interface that was found in the kernel after its record
 * was lost; its addresses are released when it disappears.
 */
export type RuntimeKind = 'mesos' | 'cni' | 'docker' | 'recovered'

/** A container runtime's request to attach a container to an overlay network. */
export interface AttachRequest extends AttachmentId {
  readonly runtime: RuntimeKind
  /** The container's network namespace, e.g. `/var/run/netns/x`, if the runtime provides it. */
  readonly namespacePath?: string
  /** Specific addresses to assign, at most one per family. If empty, any free address is used. */
  readonly addresses: readonly Ip[]
  readonly portMappings: readonly PortMapping[]
  /** The runtime's metadata about the container, for display to operators. */
  readonly labels?: Readonly<Record<string, string>>
}

/** An assigned address, with the prefix length and gateway that the container must configure. */
export interface AttachedAddress {
  readonly address: Ip
  /** The prefix length of the node's subnet, e.g. 24. */
  readonly prefixLength: number
  /** The container's gateway: the address of the host's bridge in the same subnet. */
  readonly gateway: Ip
}

/**
 * A container interface with its assigned overlay addresses. It is saved to disk before the
 * container runtime receives the response.
 */
export interface Attachment extends AttachRequest {
  /** The assigned addresses: one per address family of the network, IPv4 first. */
  readonly attached: readonly AttachedAddress[]
  /** The MAC address of the interface inside the container. */
  readonly mac: Mac
}

/** A container's interface on an overlay bridge, with the addresses that Docker has chosen for it. */
export interface DockerEndpoint {
  /** E.g. `m-dcos`. */
  readonly bridge: string
  readonly containerId: string
  readonly mac: Mac
  /** IPv4 first. */
  readonly addresses: readonly Omit<AttachedAddress, 'gateway'>[]
}

/** Assigns overlay IP addresses to the containers of CNI runtimes. */
export interface ContainerIpam {
  /**
   * Assigns overlay addresses to a container interface. A repeated request returns the same
   * addresses and updates the other fields. On return, the assignment is saved to disk and its port
   * mappings are active.
   *
   * @throws NavstarError `NETWORK_UNKNOWN`, `ADDRESSES_EXHAUSTED`, `ADDRESS_TAKEN`,
   * `ADDRESS_OUTSIDE`, `PORT_TAKEN`, `ALLOCATION_UNCONFIRMED`
   */
  attach(request: AttachRequest): Promise<Attachment>
  /**
   * Releases the addresses of a container interface. Returns false if the interface was unknown.
   */
  detach(id: AttachmentId): Promise<boolean>
  /** Returns this node's container interfaces on an overlay network. */
  attachmentsOf(network: NetworkName): readonly Attachment[]
  /**
   * Throws if no container address can currently be assigned on this overlay network. The error is
   * the same that {@link attach} would throw.
   */
  assertReady(network: NetworkName): void
}
