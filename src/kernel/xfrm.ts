/**
 * Types for the kernel's IPsec framework (XFRM), limited to the overlay's needs: ESP with AES-GCM
 * in transport mode for UDP packets to one port, and the policies that require it. The kernel calls
 * a security association (SA) a "state". SAs use 64-bit sequence numbers, and their replay window
 * accepts a packet that up to 1023 later packets have overtaken.
 *
 * **Source:** `include/uapi/linux/xfrm.h`, RFC 4303, RFC 4106
 */
import type { Ip, IpFamily } from '../model/ip.ts'
import type { KernelOutcome } from './operation.ts'

/**
 * An IPsec security association (SA), which holds the encryption key for one direction between two
 * hosts.
 */
export interface EspSa {
  readonly source: Ip
  readonly destination: Ip
  /** The Security Parameter Index, which identifies the SA in each ESP packet. */
  readonly spi: number
  /** The XFRM request ID (`reqid`), by which IPsec policies refer to this security association. */
  readonly requestId: number
  /** The UDP destination port of the protected traffic. */
  readonly port: number
  /** The AES key followed by the salt. A kernel in lockdown mode returns zeroes. */
  readonly secret: Uint8Array
}

/** An SA as read from the kernel. */
export interface ObservedEspSa extends EspSa {
  /** The number of packets that this SA has encrypted or decrypted. */
  readonly packets: number
}

/** A security policy that requires ESP for UDP packets to one port, or drops them. */
export interface EspPolicy {
  readonly direction: 'in' | 'out'
  readonly family: IpFamily
  /** The source address to match. If absent, any source matches. */
  readonly source?: Ip
  /** The destination address to match. If absent, any destination matches. */
  readonly destination?: Ip
  /** The UDP destination port to match. */
  readonly port: number
  /** Policies with lower values are evaluated first. */
  readonly priority: number
  /** The `reqid` of the required SA. If absent, matching packets are dropped. */
  readonly requestId?: number
  /** The SPI of the required SA. If absent, any SA with the `reqid` is accepted. */
  readonly spi?: number
}

/** One change to the SA or policy database. */
export type XfrmOperation =
  /**
   * Adds an SA. Fails with `EEXIST` if it exists, with `EPROTONOSUPPORT` if the kernel lacks ESP,
   * and with `ENOSYS` if it lacks AES-GCM.
   */
  | { readonly kind: 'addState'; readonly state: EspSa }
  /** Fails with `ESRCH` if the SA does not exist. */
  | { readonly kind: 'deleteState'; readonly state: EspSa }
  /** Fails with `EEXIST` if a policy has the same selector, even a third-party policy. */
  | { readonly kind: 'addPolicy'; readonly policy: EspPolicy }
  /** Adds the policy, or atomically replaces the one with the same selector. */
  | { readonly kind: 'replacePolicy'; readonly policy: EspPolicy }
  /** Fails with `ENOENT` if the policy does not exist. */
  | { readonly kind: 'deletePolicy'; readonly policy: EspPolicy }

/**
 * Reads and changes the IPsec security associations (SAs) and policies of one network namespace.
 */
export interface IpsecXfrmApi {
  /** Lists the SAs with this `reqid`. @throws NavstarError `KERNEL_READ_FAILED` */
  states(requestId: number): Promise<readonly ObservedEspSa[]>
  /** Lists the policies for UDP packets to this port. @throws NavstarError `KERNEL_READ_FAILED` */
  policies(port: number): Promise<readonly EspPolicy[]>
  /** Applies operations in order, with one result each. A failure does not stop later ones. */
  apply(operations: readonly XfrmOperation[]): Promise<readonly KernelOutcome[]>
}

/** Formats the fields that identify an SA, for example `10.0.0.2 0x1001`. */
export function formatSaId({ destination, spi }: Pick<EspSa, 'destination' | 'spi'>): string {
  return `${destination} 0x${spi.toString(16)}`
}

/** Formats a policy's selector, like `out 4 10.0.0.1 10.0.0.2 64001`. An absent host is `any`. */
export function formatPolicySelector(key: Omit<EspPolicy, 'priority'>): string {
  const { direction, family, source = 'any', destination = 'any', port } = key
  return `${direction} ${family} ${source} ${destination} ${port}`
}
