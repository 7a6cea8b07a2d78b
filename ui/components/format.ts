/** Formats numbers, times and shell arguments for display. */

/** The placeholder for a value that was not reported. */
export const UNKNOWN_VALUE_PLACEHOLDER = '–'

const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const SMALL = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 })
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })

/** Formats a number such as `12,400` or `0.031`. A small rate is never rounded to zero. */
export function formatNumber(value: number | undefined): string {
  if (value === undefined) return UNKNOWN_VALUE_PLACEHOLDER
  return (value < 10 ? SMALL : WHOLE).format(value)
}

/** Formats a duration such as `0.25 ms`. */
export function formatMilliseconds(valueMs: number | undefined): string {
  return valueMs === undefined ? UNKNOWN_VALUE_PLACEHOLDER : `${formatNumber(valueMs)} ms`
}

/** Formats a count with a pluralized noun, such as `1 node` or `3 nodes`. */
export function formatCountWithNoun(count: number, noun: string): string {
  return `${formatNumber(count)} ${noun}${count === 1 ? '' : 's'}`
}

/** Formats a Unix time as `14:02:07` in the browser's time zone. */
export function formatTime(atMs: number): string {
  return CLOCK.format(atMs)
}

/** Formats an age such as `4 min ago`. */
export function formatAge(ageMs: number): string {
  const minutes = Math.floor(ageMs / 60_000)
  if (ageMs < 5_000) return 'just now'
  if (minutes < 1) return `${Math.floor(ageMs / 1000)} s ago`
  if (minutes < 120) return `${minutes} min ago`
  const hours = Math.floor(minutes / 60)
  return hours < 48 ? `${hours} h ago` : `${Math.floor(hours / 24)} days ago`
}

/**
 * Quotes an argument of a shell command that the UI offers for copying. This prevents shell
 * injection through names that come from URLs or task labels.
 */
export function quoteShellArgument(word: string): string {
  return /^[\w.:/-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`
}
