/** Open connections running down. Operators switch hosts off on a zero, so it must be certain. */
import type { DrainsView, MissingNode } from '../../model/cluster-view.ts'
import type { Answer } from '../reading.ts'
import { missingLines } from './text.ts'

/** One answer may come from nodes that have not heard of the drain yet. */
const FINAL_REPEATS = 3

/** E.g. `3`; while nodes are missing `at least 3`, or `-` in place of zero. */
export function openText(open: number | undefined, missing: readonly MissingNode[]): string {
  if (missing.length === 0) return String(open ?? '-')
  return open ? `at least ${open}` : '-'
}

/** Reports each change until no connection is open. @returns the last view; undefined if the drain was taken back */
export async function awaitDrained(
  target: string,
  answers: AsyncIterable<Answer<DrainsView>>,
  report: (text: string) => void,
): Promise<DrainsView | undefined> {
  let last = ''
  let repeats = 0
  for await (const answer of answers) {
    const { text, isFinal, drained } = progressOf(target, answer)
    repeats = text === last ? repeats + 1 : 1
    if (text !== last) report(text)
    last = text
    if (isFinal && repeats >= FINAL_REPEATS) return drained
  }
  return undefined
}

function progressOf(target: string, answer: Answer<DrainsView>) {
  if ('error' in answer) return { text: `open connections: -; ${answer.error.message}` }
  const { drains, missing } = answer.value
  const drain = drains.find((each) => each.target === target)
  if (drain === undefined) return { text: `${target} is no longer drained`, isFinal: true }
  const open = drain.openConnections
  const notes =
    open === undefined && missing.length === 0
      ? ['not every node can count them']
      : missingLines(missing)
  const text = [`open connections: ${openText(open, missing)}`, ...notes].join('; ')
  return { text, isFinal: open === 0 && missing.length === 0, drained: answer.value }
}
