/** The token that allows changes. */
import { hash, randomBytes, timingSafeEqual } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { basename } from 'node:path'
import { replaceFile } from '../base/replace-file.ts'
import type { StateWriter } from '../base/state-writer.ts'
import { isToken } from '../model/admin-options.ts'

/** Reads the token of a file, or makes one. It is valid at once, also when the disk does not take it yet. */
export async function openToken(path: string, state: StateWriter): Promise<string> {
  const kept = (await readFile(path, 'utf8').catch(() => '')).trim()
  if (isToken(kept)) return kept
  const token = randomBytes(32).toString('hex')
  await state.write(basename(path), () => replaceFile(path, `${token}\n`))
  return token
}

/**
 * Whether an Authorization header has a token: as `Bearer`, or as the password of `Basic`, which is all that a
 * browser can send for a page and its events. **Source:** RFC 6750 §2.1, RFC 7617 §2
 */
export function hasToken(header: string | undefined, token: string | undefined): boolean {
  const [, scheme, text] = /^(bearer|basic) +(\S+)$/i.exec(header ?? '') ?? []
  if (text === undefined || token === undefined) return false
  const sent = scheme?.toLowerCase() === 'basic' ? passwordOf(text) : text
  return timingSafeEqual(hash('sha256', sent, 'buffer'), hash('sha256', token, 'buffer'))
}

function passwordOf(base64: string): string {
  const login = Buffer.from(base64, 'base64').toString()
  return login.slice(login.indexOf(':') + 1)
}
