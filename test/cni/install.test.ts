import { mkdir, readdir, readFile, readlink, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { CNI_DEFAULTS } from '../../src/cni/config.ts'
import { type InstallOptions, installCni, uninstallCni } from '../../src/cni/install.ts'
import type { NetworkName } from '../../src/model/network.ts'
import { testDirectory } from '../context.ts'

async function places(): Promise<InstallOptions> {
  const root = testDirectory()
  const executable = join(root, 'built')
  await writeFile(executable, 'plugin', { mode: 0o755 })
  return {
    configDirectory: join(root, 'net.d'),
    binaryDirectory: join(root, 'bin'),
    executable,
    networks: ['dcos', 'dcos6'] as NetworkName[],
    format: 'single',
    options: CNI_DEFAULTS,
  }
}

test('installs the plugin and one file per network idempotently, and uninstalls them', async () => {
  const installation = await places()
  const { configDirectory, binaryDirectory } = installation
  const binary = join(binaryDirectory, 'navstar-cni')
  const paths = [binary, ...['dcos.conf', 'dcos6.conf'].map((name) => join(configDirectory, name))]
  for (let time = 0; time < 2; time++) expect(await installCni(installation)).toEqual(paths)
  expect((await stat(binary)).mode & 0o777).toBe(0o755)
  expect(await readlink(binary)).toBe(installation.executable)
  await rm(installation.executable) // The package is removed first.
  const file = JSON.parse(await readFile(join(configDirectory, 'dcos.conf'), 'utf8'))
  expect(file).toEqual({ name: 'dcos', type: 'navstar-cni' })
  await writeFile(join(configDirectory, 'other.conf'), '{"name":"lab","type":"bridge"}')
  expect((await uninstallCni(installation)).toSorted()).toEqual(paths.toSorted())
  expect(await uninstallCni(installation)).toEqual([])
  expect(await readdir(configDirectory)).toEqual(['other.conf'])
})

test('writes a conflist for podman, including non-default paths', async () => {
  const options = { ...CNI_DEFAULTS, socketPath: '/run/blue/cni.sock' }
  const installation = { ...(await places()), format: 'list', options } as const
  await installCni(installation)
  const path = join(installation.configDirectory, 'dcos.conflist')
  const plugin = { type: 'navstar-cni', socket: '/run/blue/cni.sock' }
  expect(JSON.parse(await readFile(path, 'utf8'))).toEqual({
    cniVersion: '1.0.0',
    cniVersions: ['1.0.0', '1.1.0'],
    name: 'dcos',
    plugins: [{ ...plugin, capabilities: { portMappings: true, ips: true } }],
  })
})

test('does not overwrite the file of another plugin, even if it delegates to navstar', async () => {
  const installation = await places()
  const path = join(installation.configDirectory, 'dcos.conf')
  const text = '{"name":"dcos","type":"port-mapper","delegate":{"type":"navstar-cni"}}'
  await mkdir(installation.configDirectory)
  await writeFile(path, text)
  await expect(installCni(installation)).rejects.toMatchObject({ code: 'CNI_INSTALL_FAILED' })
  expect(await uninstallCni(installation)).toEqual([])
  expect(await readFile(path, 'utf8')).toBe(text)
})

test('uninstalls its conflist, but neither a backup of it nor a malformed file', async () => {
  const installation = { ...(await places()), format: 'list' } as const
  const { configDirectory } = installation
  await installCni(installation)
  await writeFile(join(configDirectory, 'dcos.bak'), '{"type":"navstar-cni"}')
  await writeFile(join(configDirectory, 'other.conf'), '{')
  await uninstallCni(installation)
  expect((await readdir(configDirectory)).sort()).toEqual(['dcos.bak', 'other.conf'])
})

test('does not replace the plugin with a link to itself or to a missing file', async () => {
  const installation = await places()
  const [binary = ''] = await installCni(installation)
  for (const executable of [binary, `${binary}.missing`])
    await expect(installCni({ ...installation, executable })).rejects.toMatchObject({
      code: 'CNI_INSTALL_FAILED',
    })
  expect(await readlink(binary)).toBe(installation.executable)
})
