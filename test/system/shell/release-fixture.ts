/** A tagged Git repository and a throw-away key, for running `packaging/release` as the workflow does. */
import { generateKeyPairSync } from 'node:crypto'
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { CHECKOUT } from '../../../packaging/tree.ts'
import { execCommand } from '../../../src/base/exec.ts'

/** Returns a new private key in PEM format. */
export function generateSigningKey(): string {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  return privateKey.export({ type: 'pkcs8', format: 'pem' }).toString()
}

export interface TaggedCheckout {
  /** The version of its packages, e.g. `2.0+1.g1234567`. */
  readonly packageVersion: string
  /** The directory for the packages, which starts empty. */
  readonly dist: string
  /** Runs a script in the checkout, with the signing key set and `release` on the PATH. */
  sh(script: string): Promise<string>
}

/** Creates a repository in `folder` whose only commit has the tag `vVERSION`. */
export async function createTaggedCheckout(
  folder: string,
  version: string,
  key = generateSigningKey(),
): Promise<TaggedCheckout> {
  const dist = join(folder, 'dist')
  await mkdir(dist, { recursive: true })
  const files = {
    '.gitignore': 'dist\n',
    'package.json': `{\n  "version": "${version}",\n  "private": true\n}\n`,
    'Cargo.toml': `version = "${version}"\n`,
    'CHANGELOG.md': `## ${version}\nRead this.\n### All changes\nDetails.\n## 0.1\nOld.\n`,
  }
  for (const [name, text] of Object.entries(files)) await writeFile(join(folder, name), text)
  const environment = [
    `--chdir=${folder}`,
    `PATH=${join(CHECKOUT, 'packaging')}:${process.env['PATH']}`,
    `RELEASE_SIGNING_KEY=${key}`,
    'GIT_CONFIG_GLOBAL=/dev/null',
  ]
  const sh = (script: string) => execCommand('env', [...environment, 'sh', '-es'], script)
  const commit = await sh(`
    git init --quiet; git config user.name test; git config user.email test@example.com
    git add .; git commit --quiet --message=release; git tag v${version}; git rev-parse HEAD`)
  return { packageVersion: `${version}+1.g${commit.slice(0, 7)}`, dist, sh }
}
