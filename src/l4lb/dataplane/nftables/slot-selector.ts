/**
 * Encodes how a new connection picks an entry (slot) of its service's backend selection table. The
 * encoding appears in nftables chain names and as the value of the maps `vips4` and `vips6`. In
 * that value, the low 24 bits are the table size and the high 8 bits are the selection method.
 */
import { type ServiceAddress, serviceKeyOf } from '../../../model/vip.ts'
import { hashString } from '../slots.ts'

/**
 * How nftables picks a backend: `random`, `client` (a hash of the client's address), or `turnsN`
 * (round-robin, using shared counter number N). These strings are part of nftables chain names and
 * must not change.
 */
export type SelectorKind = 'random' | 'client' | `turns${number}`

/**
 * How nftables picks a VIP's backend: the number of table entries to choose from (`slots`), and the
 * method (random, round-robin or client address hash).
 */
export interface SlotSelector {
  readonly slots: number
  readonly method: SelectorKind
}

/**
 * The number of round-robin counters in nftables for each size of backend table. Services share
 * these counters, because a counter per service would need a chain per service. A hash of a
 * service's VIP and port selects its counter.
 */
const ROUND_ROBIN_COUNTERS = 32

const METHOD_MULTIPLIER = 2 ** 24
const BY_CLIENT = 1
const FIRST_COUNTER = 16
const METHOD_PATTERN = /^(random|client|turns(?:[0-9]|[12][0-9]|3[01]))$/

/** Assigns a service to one of the shared round-robin counters, by a hash of its VIP and port. */
export function assignRoundRobinCounter(service: ServiceAddress): SelectorKind {
  return `turns${hashString(serviceKeyOf(service), 0) % ROUND_ROBIN_COUNTERS}`
}

/**
 * Encodes how a VIP's backend is picked as a 32-bit nftables map value. The low 24 bits are the
 * number of backend table entries, and the high 8 bits are the selection method.
 */
export function encodeSelector({ slots, method }: SlotSelector): number {
  if (method === 'random') return slots
  if (method === 'client') return slots + BY_CLIENT * METHOD_MULTIPLIER
  return slots + (FIRST_COUNTER + Number(method.slice('turns'.length))) * METHOD_MULTIPLIER
}

/**
 * Formats the number of backend table entries and the selection method as the suffix of an nftables
 * chain name: `3` (random), `64-client` (client hash) or `3-turns0` (round-robin).
 */
export function formatSelector({ slots, method }: SlotSelector): string {
  return method === 'random' ? `${slots}` : `${slots}-${method}`
}

/**
 * Parses an nftables chain name suffix such as `64-client` into the number of backend table entries
 * and the selection method. Returns undefined if it is malformed.
 */
export function parseSelector(text: string): SlotSelector | undefined {
  const [slots = '', method = 'random', ...rest] = text.split('-')
  const isValid = /^\d{1,7}$/.test(slots) && METHOD_PATTERN.test(method) && rest.length === 0
  return isValid ? { slots: Number(slots), method: method as SelectorKind } : undefined
}
