import { readFile } from 'node:fs/promises'

/** Reads a text file that may be missing. @throws Error when it exists and cannot be read */
export async function readOptionalFile(path: string): Promise<string | undefined> {
  try {
    return await readFile(path, 'utf8')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
    throw error
  }
}
