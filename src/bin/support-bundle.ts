import { writeFile } from 'node:fs/promises'
import { hostname } from 'node:os'
import { gzipSync } from 'node:zlib'
import { NavstarError } from '../base/error.ts'
import { tarOf } from '../base/tar.ts'
import { CONFIG_FLAGS, type Command, type Given } from './command.ts'
import { collectContents } from './support/contents.ts'
import { secretsOf, withoutSecrets } from './support/secrets.ts'
import { usableConfigOf } from './usable-config.ts'

/** `navstar support-bundle`: one file for a bug report. */
export const supportBundleCommand: Command = {
  name: 'support-bundle',
  summary: 'Pack configuration, state, logs and kernel tables into one file, without secrets',
  description: [
    'Also includes API responses, metrics, plan and doctor. Works while the daemon is down, and lists',
    'what could not be collected. Keys, passwords and tokens are removed; addresses and names are not.',
  ].join('\n'),
  flags: [
    {
      name: 'output',
      placeholder: 'FILE',
      help: 'The file to create',
      defaultText: 'navstar-HOST-TIME.tar.gz',
    },
    ...CONFIG_FLAGS,
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const now = new Date()
  const name = `navstar-${hostname()}-${now.toISOString().replaceAll(/[-:]|\.\d+/g, '')}`
  const { output = `${name}.tar.gz` } = given.values
  const usable = await usableConfigOf(given)
  try {
    const secrets = await secretsOf(usable)
    const { files, missing } = await collectContents(usable)
    const gaps = missing.toSorted().map((line) => `not collected: ${line}\n`)
    const packed = [...files.set('missing.txt', gaps.join(''))].map(
      ([path, content]) => [`${name}/${path}`, bytesOf(content, secrets)] as const,
    )
    // Never into an existing file: it may be a link, or readable by others.
    await writeFile(output, gzipSync(tarOf(new Map(packed), now)), { mode: 0o600, flag: 'wx' })
    console.log(`${withoutSecrets(gaps.join(''), secrets)}wrote ${output}`)
    return 0
  } catch (cause) {
    throw new NavstarError('BUNDLE_NOT_WRITTEN', { attempt: `write ${output}`, cause })
  }
}

function bytesOf(content: unknown, secrets: readonly string[]): Buffer {
  if (Buffer.isBuffer(content)) return content
  const text = typeof content === 'string' ? content : `${JSON.stringify(content, asJson, 2)}\n`
  return Buffer.from(withoutSecrets(text, secrets))
}

/** Bytes as hexadecimal digits. `this` has a `Buffer` as it was before its `toJSON`. */
function asJson(this: Readonly<Record<string, unknown>>, key: string, value: unknown): unknown {
  const original = this[key]
  if (original instanceof Uint8Array) return Buffer.from(original).toString('hex')
  return typeof value === 'bigint' ? String(value) : value
}
