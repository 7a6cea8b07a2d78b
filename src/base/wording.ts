/** Numbers and lists in sentences. */

/** `1 file`, `2 files`. */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** `is` or `are`. */
export function be(count: number): string {
  return count === 1 ? 'is' : 'are'
}

/** `a, b, c and 7 more`. */
export function listed(names: readonly string[], most = 3): string {
  const first = names.slice(0, most).join(', ')
  return names.length > most ? `${first} and ${names.length - most} more` : first
}
