/** Finds the name that an operator probably meant, after a typo in a command, flag, key or object name. */

/** Longer input is no typo, and the comparison takes quadratic time. */
const MAX_INPUT_LENGTH = 256
const MAX_EDITS = 2

/**
 * Returns the candidate that is closest to `input`, or undefined if none is close. A candidate is
 * close if at most two edits separate them, and those affect less than half of the longer name.
 * Case is ignored. Among equally close candidates, the first one wins.
 */
export function suggestName(input: string, candidates: Iterable<string>): string | undefined {
  if (input.length > MAX_INPUT_LENGTH) return undefined
  let best: string | undefined
  let fewestEdits = MAX_EDITS + 1
  for (const candidate of candidates) {
    if (Math.abs(candidate.length - input.length) >= fewestEdits) continue
    const edits = countEdits(input.toLowerCase(), candidate.toLowerCase())
    if (edits >= fewestEdits || edits >= Math.max(input.length, candidate.length) / 2) continue
    best = candidate
    fewestEdits = edits
  }
  return best
}

/** Returns a suffix such as ` (did you mean 'vip-range'?)`, or '' if no known word is similar. */
export function suggestSpelling(word: string, known: Iterable<string>): string {
  const best = suggestName(word, known)
  return best === undefined ? '' : ` (did you mean '${best}'?)`
}

/**
 * Returns the optimal string alignment distance: the number of insertions, deletions, substitutions
 * and transpositions of adjacent characters.
 */
function countEdits(left: string, right: string): number {
  let earlier: readonly number[] = []
  let previous = Array.from({ length: right.length + 1 }, (_, index) => index)
  for (let row = 0; row < left.length; row++) {
    const current = [row + 1]
    for (let column = 0; column < right.length; column++) {
      const isTransposed = left[row] === right[column - 1] && left[row - 1] === right[column]
      current.push(
        Math.min(
          (previous[column] ?? 0) + (left[row] === right[column] ? 0 : 1),
          (previous[column + 1] ?? 0) + 1,
          (current[column] ?? 0) + 1,
          isTransposed ? (earlier[column - 1] ?? 0) + 1 : Infinity,
        ),
      )
    }
    earlier = previous
    previous = current
  }
  return previous.at(-1) ?? 0
}
