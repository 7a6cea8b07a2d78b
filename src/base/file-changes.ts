/** Whether a file is worth reading again. One `stat` costs a tenth of a reading through the thread pool. */
import { statSync } from 'node:fs'

/** Times of files are coarse: a file that is younger may be written again and keep its time. */
const YOUNG_MS = 2000

/**
 * Follows what a path leads to, also over renames, links and folders that appear later.
 *
 * @returns a function that says whether that may have changed since its last call; at first it may
 */
export function fileChanges(path: string): () => boolean {
  let last: string | undefined
  return () => {
    const before = last
    last = stampOf(path)
    return last === undefined || last !== before
  }
}

/** Undefined: only a reading can tell, and it reports what is wrong. */
function stampOf(path: string): string | undefined {
  try {
    const found = statSync(path, { throwIfNoEntry: false })
    if (found === undefined) return 'missing'
    const isYoung = Math.abs(Date.now() - found.ctimeMs) < YOUNG_MS
    return isYoung ? undefined : `${found.dev} ${found.ino} ${found.ctimeMs}`
  } catch {
    return undefined
  }
}
