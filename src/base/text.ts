/**
 * Formats counts and lists for messages to operators, and makes untrusted text
 * safe to print. Tasks and peers choose their own names and messages, which could otherwise inject
 * escape sequences or forge lines of output.
 */

/** Returns the count with the noun in singular or plural: `1 file`, `2 files`. */
export function formatCount(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** Returns the verb that agrees with the count: `is` or `are`. */
export function formatToBe(count: number): string {
  return count === 1 ? 'is' : 'are'
}

/** Joins up to `limit` names and counts the rest: `a, b, c and 7 more`. */
export function formatList(names: readonly string[], limit = 3): string {
  const first = names.slice(0, limit).join(', ')
  return names.length > limit ? `${first} and ${names.length - limit} more` : first
}

/** Characters that move the cursor, start an escape sequence or change the text direction. */
const CONTROLS = /(?![\n\t])[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu

/**
 * Replaces control characters with escapes such as `\u001b`. JSON text still parses to the same
 * value.
 */
export function escapeControls(text: string): string {
  return text.replace(
    CONTROLS,
    (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

/** Replaces line breaks and tabs with a space. */
export function toSingleLine(text: string): string {
  return text.replace(/[\n\t] */g, ' ')
}

/** Copies a JSON value, with {@link toSingleLine} applied to all of its strings and keys. */
export function toSingleLines<Json>(json: Json): Json {
  if (typeof json === 'string') return toSingleLine(json) as Json
  if (typeof json !== 'object' || json === null) return json
  if (Array.isArray(json)) return json.map(toSingleLines) as Json
  return Object.fromEntries(Object.entries(json).map(toSingleLines)) as Json
}
