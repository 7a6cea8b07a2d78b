import type { Brand } from './brand.ts'
import { type Ip, ipFromBigint } from './ip.ts'
import type { NodeId } from './node.ts'

/** An Ethernet address in lower case, e.g. `70:b3:d5:80:00:01`. */
export type Mac = Brand<string, 'Mac'>

/** Parses six colon-separated pairs of hex digits. Returns undefined for any other text. */
export function parseMac(text: string): Mac | undefined {
  const lower = text.toLowerCase()
  return /^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/.test(lower) ? (lower as Mac) : undefined
}

/**
 * Derives the MAC address of a node's VXLAN devices from 46 bits of its id. The address is locally
 * administered and unicast. It never changes, so a peer cannot have a stale one.
 *
 * **Source:** IEEE 802-2014 §8.2 (the two lowest bits of the first byte)
 */
export function deriveVtepMac(node: NodeId): Mac {
  const first = (Number.parseInt(node.slice(0, 2), 16) & 0xfc) | 0x02
  const bytes = [first.toString(16).padStart(2, '0'), ...(node.slice(2, 12).match(/../g) ?? [])]
  return bytes.join(':') as Mac
}

/** Returns the link-local address for a MAC (modified EUI-64). **Source:** RFC 4291 appendix A */
export function linkLocalOf(mac: Mac): Ip {
  const digits = mac.replaceAll(':', '')
  const first = (Number.parseInt(digits.slice(0, 2), 16) ^ 2).toString(16).padStart(2, '0')
  const identifier = `${first}${digits.slice(2, 6)}fffe${digits.slice(6)}`
  return ipFromBigint(BigInt(`0xfe80000000000000${identifier}`), 6)
}
