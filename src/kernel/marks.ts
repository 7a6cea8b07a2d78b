/** The bits of the conntrack mark that navstar uses. Several tables set and test them. */
import { type NftText, nft } from './nftables-text.ts'

/** Takes a connection to a service through the host's firewall. */
export const SERVICE_MARK = 0x1000

/** The byte that marks a connection to a published port (ADR 48). Routing rules match it too. */
export const INGRESS_MASK = 0xff00_0000

/** The values of that byte on the entry host. */
export const ENTRY_MARKS = {
  masqueraded: 0x7c00_0000,
  /** The backend is local or on an overlay network, and sees the client's address. */
  routed: 0x7d00_0000,
  /** The same for a backend at another node's address, which must be reached through the tunnel. */
  tunnelled: 0x7e00_0000,
} as const

/** A connection that keeps an outside client's address has one of these bits, on either host. */
export const OUTSIDE_CLIENT_BITS = 0x8300_0000

/** Formats a mark or a mask as `nft list` and `ip rule` do. */
export function formatMark(bits: number): string {
  return `0x${(bits >>> 0).toString(16).padStart(8, '0')}`
}

export const MARK_AS_SERVICE: NftText = nft`ct mark set ct mark | ${formatMark(SERVICE_MARK)}`

/** The ingress byte of a connection's mark. It is 0 unless the connection leads to a published port. */
export const INGRESS_MARK: NftText = nft`ct mark & ${formatMark(INGRESS_MASK)}`
