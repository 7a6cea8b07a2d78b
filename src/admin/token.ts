/** The token that allows changes. */
import { hash, randomBytes, timingSafeEqual } from 'node:crypto'
import { basename } from 'node:path'
import type { Log } from '../base/log.ts'
import { readOptionalFile } from '../base/optional-file.ts'
import { replaceFile } from '../base/replace-file.ts'
import type { StateWriter } from '../base/state-writer.ts'
import { isToken } from '../model/admin-options.ts'

/** Reads the token of a file, or makes one. It is valid at once, also when the disk does not take it yet. */
export async function openToken(path: string, state: StateWriter, log: Log): Promise<string> {
  try {
    const kept = await readToken(path)
    if (kept !== undefined) return kept
  } catch (error) {
    const hint = 'give the new token to those who used the old one'
    log.warn('the admin token cannot be read and is replaced', { path, error, hint })
  }
  const token = randomBytes(32).toString('hex')
  await state.write(basename(path), () => replaceFile(path, `${token}\n`))
  return token
}

async function readToken(path: string): Promise<string | undefined> {
  const text = (await readOptionalFile(path))?.trim()
  if (text === undefined || isToken(text)) return text
  throw new Error('the file contains no valid token')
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
