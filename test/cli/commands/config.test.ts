import { chmod, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { loadNodeId } from '../../../src/gossip/gossip.ts'
import { testDirectory } from '../../context.ts'
import { navstar } from '../run-navstar.ts'

async function writeConfigFile(...lines: readonly string[]): Promise<string> {
  const path = join(testDirectory(), 'config.yaml')
  await writeFile(path, lines.join('\n'))
  return path
}

describe('navstar config check', () => {
  test('lists all problems, one per line, with the same text as a starting daemon', async () => {
    const path = await writeConfigFile('dataplane: xdp', 'vip-ranges: []', 'log-level: warn')
    const { status, stdout } = await navstar('config', 'check', path)
    expect({ status, lines: stdout.split('\n') }).toEqual({
      status: 1,
      lines: [
        `${path}:1: dataplane 'xdp': expected one of auto, ebpf, nftables, ipvs`,
        `${path}:2: unknown key 'vip-ranges' (did you mean 'vip-range'?)`,
      ],
    })
    const daemon = await navstar('agent', '--config', path)
    expect(daemon.status).toBe(64)
    expect(daemon.stderr).toContain(stdout)
  })

  test('checks the services file too', async () => {
    const services = await writeConfigFile('# ours', 'services: 5')
    const path = await writeConfigFile(`services-file: ${services}`)
    const stdout = `${path}: fine\n${services}:2: services: expected a list`
    expect(await navstar('config', 'check', path)).toMatchObject({ status: 1, stdout })
  })

  test('reports a valid file', async () => {
    const path = await writeConfigFile('dataplane: ebpf', 'services-file: none')
    const said = { status: 0, stdout: `${path}: fine`, stderr: '' }
    expect(await navstar('config', 'check', path)).toEqual(said)
  })
})

test('uses the first address that ip-detect prints, unless ip is set', async () => {
  const detect = await writeConfigFile('#!/bin/sh', 'echo 10.0.0.7; echo more')
  const path = await writeConfigFile(`ip-detect: ${detect}`, 'mesos: none')
  const show = (...flags: readonly string[]) =>
    navstar('config', 'show', '--json', '--config', path, ...flags)
  expect(await show()).toMatchObject({ status: 1, stderr: expect.stringContaining('EACCES') })
  await chmod(detect, 0o755)
  const ipIn = (text: string) =>
    (JSON.parse(text) as { name: string }[]).find(({ name }) => name === 'ip')
  expect(ipIn((await show()).stdout)).toEqual({ name: 'ip', value: '10.0.0.7', source: 'host' })
  await chmod(detect, 0o644)
  const given = { name: 'ip', value: '10.0.0.8', source: 'flag' }
  expect(ipIn((await show('--ip', '10.0.0.8')).stdout)).toEqual(given)
})

test('prints the node id even if the configuration is incomplete', async () => {
  const directory = testDirectory()
  const path = await writeConfigFile(`state-directory: ${directory}`, 'cluster-id: blue')
  const { status, stdout } = await navstar('host', 'identity', '--config', path)
  expect({ status, stdout }).toEqual({ status: 0, stdout: await loadNodeId(directory) })
  expect(await readdir(directory)).toEqual(['identity.pem'])
})
