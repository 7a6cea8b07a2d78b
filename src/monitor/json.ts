/**
 * Lenient JSON parsing for the cluster monitor. Peers may run any navstar version, so a field of an
 * unexpected type is treated as absent and never invalidates the rest of a message.
 *
 * The valibot schemas parse the nodes' gossiped status and `drains.json`. The plain functions parse
 * RPC messages, which can hold thousands of traffic counters per peer.
 */
import * as v from 'valibot'

/** Returns the value if it is an object, and otherwise an empty object. */
export function coerceObject(value: unknown): Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : {}
}

/** Returns the value if it is an array, and otherwise an empty array. */
export function coerceArray(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : []
}

/**
 * Shortens a string to 300 characters and replaces control characters with spaces. It keeps the
 * end, where an error message has its cause.
 */
export function sanitizeText(value: unknown): string | undefined {
  if (typeof value !== 'string') return undefined
  const text = value.length > 300 ? `${value.slice(0, 179)}…${value.slice(-120)}` : value
  return text.replaceAll(/\p{Cc}/gu, ' ')
}

/** Returns the value if it is a plausible count, rate or timestamp: at least 0 and below 10¹⁵. */
export function asNonNegativeNumber(value: unknown): number | undefined {
  return typeof value === 'number' && value >= 0 && value < 1e15 ? value : undefined
}

/**
 * A schema for untrusted text. It truncates a string to 300 characters and replaces its control
 * characters with spaces. Any other value becomes undefined.
 */
export const lenientText = v.optional(v.pipe(v.unknown(), v.transform(sanitizeText)))

/** A schema that yields a non-negative number, and undefined for any other value. */
export const lenientNumber = v.optional(v.pipe(v.unknown(), v.transform(asNonNegativeNumber)))

/** Builds an object schema that parses a value of the wrong type as an empty object. */
export function lenientObject<Entries extends v.ObjectEntries>(entries: Entries) {
  return v.pipe(v.unknown(), v.transform(coerceObject), v.object(entries))
}

/**
 * Builds an array schema that parses a value of the wrong type as an empty array, and drops the
 * items beyond `maxLength`.
 */
export function lenientArray<Item extends v.GenericSchema>(item: Item, maxLength?: number) {
  const truncate = (value: unknown) => coerceArray(value).slice(0, maxLength)
  return v.optional(v.pipe(v.unknown(), v.transform(truncate), v.array(item)), [])
}
