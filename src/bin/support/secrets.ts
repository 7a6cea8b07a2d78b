/**
 * Takes secrets out of a support bundle. No file that is meant for secrets is packed; this is for those that got into
 * a log line, a label or an error.
 */
import { existsSync, statSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { resolve } from 'node:path'
import { HIDDEN } from '../../config/option.ts'
import { givenTexts } from '../../config/settings.ts'
import type { UsableConfig } from '../usable-config.ts'

/** A shorter password may be a common word: hiding that everywhere would give it away. `USER:PASSWORD` is hidden. */
const MIN_LENGTH = 8

/** The secrets that the options contain or name, and the token. @throws Error when a file with secrets cannot be read */
export async function secretsOf({ sources, config }: UsableConfig): Promise<readonly string[]> {
  const read = (...names: string[]) => Promise.all(givenTexts(sources, names).map(contentOf))
  const logins = [
    ...(await read('mesos-credential', 'mesos-token', 'admin-token', 'admin-read-token')),
    await contentOf(resolve(config.admin.tokenPath)),
    ...givenTexts(sources, ['mesos', 'masters', 'overlay-store']).map(
      (url) => /\/\/(.*)@/s.exec(url)?.[1] ?? '',
    ),
  ].filter((login) => login !== '')
  const passwords = logins.map((login) => login.slice(login.indexOf(':') + 1))
  return [
    ...logins.flatMap((login) => [login, Buffer.from(login).toString('base64')]),
    ...passwords.filter(({ length }) => length >= MIN_LENGTH),
    ...((await read('gossip-key-file')).join().match(/[\w+/-]{40,}/g) ?? []),
  ].flatMap((secret) => [secret, JSON.stringify(secret).slice(1, -1)])
}

async function contentOf(text: string): Promise<string> {
  if (!text.startsWith('/')) return text
  // The daemon can put a pipe in place of its token.
  return existsSync(text) && statSync(text).isFile() ? (await readFile(text, 'utf8')).trim() : ''
}

/** Hides these secrets, private keys, and the logins of all URLs. */
export function withoutSecrets(text: string, secrets: readonly string[]): string {
  return secrets
    .toSorted((one, other) => other.length - one.length)
    .reduce((rest, secret) => rest.replaceAll(secret, HIDDEN), text)
    .replaceAll(/-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*-----/gs, HIDDEN)
    .replaceAll(/:\/\/[^\s"]*@/g, `://${HIDDEN}@`)
}
