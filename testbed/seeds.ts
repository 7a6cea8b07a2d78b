/** Parses a seed or a range of seeds, e.g. `7` or `1..20`. @throws Error for any other text */
export function seedsOf(text: string): readonly number[] {
  const [, first, last = first] = /^(\d+)(?:\.\.(\d+))?$/.exec(text) ?? []
  const count = Number(last) - Number(first) + 1
  if (!(count > 0)) throw new Error(`expected a seed, or a range such as 1..20, not '${text}'`)
  return Array.from({ length: count }, (_, index) => Number(first) + index)
}
