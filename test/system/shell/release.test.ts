/**
 * Tests `packaging/release` and the verification in `install.sh`, with small files in place of the
 * packages. `test/system/systemd/package/life.test.ts` installs a package with that script.
 */
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { readdir, readFile, writeFile } from 'node:fs/promises'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { CHECKOUT, seal } from '../../../packaging/tree.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { VERSION } from '../../../src/base/paths.ts'
import { testDirectory } from '../../context.ts'
import { createTaggedCheckout, generateSigningKey } from './release-fixture.ts'

const SIGN = 'release sign v2.0 "$PWD/dist"'

/** Each package contains its own name. */
async function build(version = '2.0', key = generateSigningKey()) {
  const checkout = await createTaggedCheckout(join(testDirectory(), version), version, key)
  const { packageVersion: built, dist } = checkout
  for (const [debian, kernel] of [
    ['amd64', 'x86_64'],
    ['arm64', 'aarch64'],
  ]) {
    const names = [`_${built}_${debian}.deb`, `-${built}-1.${kernel}.rpm`]
    for (const name of [...names, `-${built}-${kernel}.tar.xz`])
      await writeFile(join(dist, `navstar${name}`), `navstar${name}`)
  }
  await seal(dist)
  return checkout
}

describe('packaging/release', () => {
  test('signs the checksums of the packages and of install.sh', async () => {
    const { sh } = await build()
    const output = await sh(`${SIGN}; cd dist
      openssl dgst -sha256 -verify release-key.pem -signature SHA256SUMS.sig SHA256SUMS
      sha256sum --check SHA256SUMS; ! grep -r PRIVATE .`)
    expect(output.match(/^(install.sh|navstar.*): OK$/gm)).toHaveLength(7)
  })

  test.for([
    ['a tag of another version', 'git tag v2.1; release check v2.1', 'package.json is not 2.1'],
    ['a crate of another version', `: >Cargo.toml; ${SIGN}`, 'Cargo.toml is not 2.0'],
    ['a version without notes', `: >CHANGELOG.md; ${SIGN}`, 'has no section'],
    ['a commit after the tag', `git commit --allow-empty -m later; ${SIGN}`, 'does not name'],
    ['uncommitted changes', `touch new; ${SIGN}`, 'uncommitted changes'],
    ['a shallow clone', `git rev-parse HEAD >.git/shallow; ${SIGN}`, 'shallow'],
    ['a missing key', `RELEASE_SIGNING_KEY= ${SIGN}`, 'is not set'],
    ['a damaged key', `RELEASE_SIGNING_KEY=x ${SIGN}`, 'not an ECDSA P-256 key'],
    ['a changed package', `truncate --size=1 dist/*.deb; ${SIGN}`, 'has changed'],
    ['a package of another commit', `touch dist/navstar_2.0+9_amd64.deb; ${SIGN}`, 'not built'],
  ] as const)('refuses %s', async ([, script, message]) => {
    const { sh, dist } = await build()
    await expect(sh(script)).rejects.toThrow(message)
    expect(existsSync(join(dist, 'SHA256SUMS.sig'))).toBe(false)
  })

  test('prints the notes of one version, without its list of changes', async () => {
    expect(await (await build()).sh('release notes v2.0')).toBe('Read this.\n')
  })

  test('accepts the versions and the changelog of this checkout', async () => {
    const { sh } = await build('0.0')
    await sh(`
      for file in package.json Cargo.toml CHANGELOG.md; do cp '${CHECKOUT}'/$file .; done
      git commit --all --message=next; git tag v${VERSION}; release check v${VERSION}`)
  })
})

describe('install.sh', () => {
  test.for(['deb', 'rpm', 'tar'])('downloads and verifies the %s package', async (format) => {
    const { sh, dist } = await build()
    const server = createServer(({ url = '' }, response) => {
      readFile(join(dist, url)).then(
        (content) => response.end(content),
        () => response.writeHead(404).end(),
      )
    })
    onTestFinished(() => void server.close())
    await once(server.listen(0, '127.0.0.1'), 'listening')
    await sh(`release sign v2.0 http://127.0.0.1:${(server.address() as AddressInfo).port}`)
    const target = join(dist, 'verified')
    await sh(`no_proxy=127.0.0.1 sh dist/install.sh --format ${format} --download '${target}'`)
    const [name = ''] = await readdir(target)
    expect(name).toContain(`.${format}`)
    expect(await readFile(join(target, name), 'utf8')).toBe(name)
  })

  const CHANGE = 'truncate --size=1 *.deb'
  const RESUM = `${CHANGE}; sha256sum navstar* >SHA256SUMS`
  const RESIGN = `${RESUM}
    openssl ecparam -name prime256v1 -genkey -out other; openssl pkey -in other -pubout -out release-key.pem
    openssl dgst -sha256 -sign other -out SHA256SUMS.sig SHA256SUMS`

  test.for([
    ['a changed package', CHANGE, 'does not match its signed checksum'],
    ['a changed package with new checksums', RESUM, 'is not signed by the release key'],
    ['checksums that another key signed', RESIGN, 'is not signed by the release key'],
    ['an empty signature', ': >SHA256SUMS.sig', 'is not signed by the release key'],
    ['a missing signature', 'rm SHA256SUMS.sig', 'cannot get SHA256SUMS.sig'],
    ['a missing package', 'rm *.deb', 'cannot get navstar_2.0'],
  ] as const)('refuses %s', async ([, tamper, message]) => {
    const { sh, dist } = await build()
    await sh(`${SIGN}; cd dist; ${tamper}`)
    const download = sh('sh dist/install.sh --format deb --download dist/verified')
    await expect(download).rejects.toThrow(message)
    expect(existsSync(join(dist, 'verified'))).toBe(false)
  })

  test('refuses an older release that the same key signed', async () => {
    const key = generateSigningKey()
    const [older, newer] = [await build('1.0', key), await build('2.0', key)]
    await older.sh('release sign v1.0 unused')
    const download = newer.sh(`${SIGN}; sh dist/install.sh --from '${older.dist}' --download dist`)
    await expect(download).rejects.toThrow('does not list navstar')
  })

  test('refuses to run from a checkout, where it has no key', async () => {
    const template = join(CHECKOUT, 'packaging/install.sh')
    await expect(execCommand('sh', [template])).rejects.toThrow('this is the template')
  })
})
