/** Numbers and times as text. */

/** Stands for a value that nobody reported. */
export const UNKNOWN = '–'

const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const SMALL = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 })
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })

/** E.g. `12,400`, `0.031`; a small rate is never rounded to zero. */
export function numberText(value: number | undefined): string {
  if (value === undefined) return UNKNOWN
  return (value < 10 ? SMALL : WHOLE).format(value)
}

/** E.g. `0.25 ms`. */
export function millisecondsText(valueMs: number | undefined): string {
  return valueMs === undefined ? UNKNOWN : `${numberText(valueMs)} ms`
}

/** E.g. `1 node`, `3 nodes`. */
export function countText(count: number, noun: string): string {
  return `${numberText(count)} ${noun}${count === 1 ? '' : 's'}`
}

/** E.g. `14:02:07`, in the browser's time zone. */
export function clockText(atMs: number): string {
  return CLOCK.format(atMs)
}

/** E.g. `4 min ago`. */
export function ageText(ageMs: number): string {
  const minutes = Math.floor(ageMs / 60_000)
  if (ageMs < 5_000) return 'just now'
  if (minutes < 1) return `${Math.floor(ageMs / 1000)} s ago`
  if (minutes < 120) return `${minutes} min ago`
  const hours = Math.floor(minutes / 60)
  return hours < 48 ? `${hours} h ago` : `${Math.floor(hours / 24)} days ago`
}

/** A word that is safe to paste into a shell: names come from links and from the labels of tasks. */
export function shellWord(word: string): string {
  return /^[\w.:/-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`
}
