/** The bits of the conntrack mark that navstar uses. Several tables set and test them. */
import { FIRST_REGISTER, type NftRule, uint32ToHex } from './nftables-expr.ts'

const R0 = FIRST_REGISTER

/** Takes a connection to a service through the host's firewall. */
export const SERVICE_MARK = 0x1000

/** The directions in which this host sends a connection's packets through WireGuard (ADR 51). */
export const ENCRYPTED_MARKS = { original: 0x0400, reply: 0x0800 } as const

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

/** Replaces the bits in `mask` with `bits`. */
export function setCtMark(bits: number, mask = bits): NftRule {
  return [...loadCtMark(~mask >>> 0, bits), { expr: 'ctSet', key: 'mark', sreg: R0 }]
}

/** Compares the bits in `mask` with `bits`, and leaves them in the first register. */
export function matchCtMark(op: 'eq' | 'neq', bits: number, mask = INGRESS_MASK): NftRule {
  return [...loadCtMark(mask, 0), { expr: 'cmp', op, sreg: R0, bytes: uint32ToHex(bits) }]
}

function loadCtMark(mask: number, xor: number): NftRule {
  return [
    { expr: 'ct', key: 'mark', dreg: R0 },
    { expr: 'bitwise', sreg: R0, dreg: R0, mask: uint32ToHex(mask), xor: uint32ToHex(xor) },
  ]
}
