import { chmod, writeFile } from 'node:fs/promises'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { beforeEach, expect, test } from 'vitest'
import { composeConfig } from '../../src/config/config.ts'
import type { DoctorResult } from '../../src/doctor/check.ts'
import { checkGossip } from '../../src/doctor/gossip.ts'
import { createKeyFile } from '../../src/gossip/gossip.ts'
import { testDirectory } from '../context.ts'
import { requireFeature } from '../feature.ts'

let directory: string
let flags: Record<string, string>

beforeEach(async () => {
  directory = testDirectory()
  const keys = join(directory, 'keys.json')
  await createKeyFile(keys)
  flags = {
    'cluster-id': 'blue',
    'gossip-key-file': keys,
    'state-directory': join(directory, 'state'),
    'gossip-listen': '127.0.0.1:0',
  }
})

/** Returns the verdicts, keyed by the first two words of each check's name. */
async function verdicts(): Promise<Record<string, DoctorResult['verdict']>> {
  const diagnoses = await checkGossip(composeConfig({ environment: {}, flags }), undefined)
  return Object.fromEntries(
    diagnoses.map(({ check, verdict }) => [check.split(' ').slice(0, 2).join(' '), verdict]),
  )
}

const FINE = {
  'gossip keys': 'pass',
  'state directory': 'pass',
  'gossip at': 'pass',
  'gossip datagrams': 'pass',
}

test('passes on a host that meets all requirements', async () => {
  expect(await verdicts()).toEqual(FINE)
})

test('passes on a standalone node', async () => {
  flags = {}
  expect(await verdicts()).toEqual({ cluster: 'pass' })
})

test('reports the daemon’s cluster if the configuration has none', async () => {
  const members = { alive: 3, unmanaged: 0, suspect: 0, dead: 0, left: 0 }
  const running = {
    self: '0a',
    clusterId: 'blue',
    isIsolated: false,
    isComplete: true,
    members,
    records: 3,
    missingVersions: 0,
  }
  const config = composeConfig({ environment: {}, flags: {} })
  expect(await checkGossip(config, running)).toMatchObject([
    { check: 'cluster blue', verdict: 'pass' },
  ])
  expect(await checkGossip(config, { ...running, isIsolated: true })).toMatchObject([
    { check: 'cluster blue', verdict: 'warn' },
  ])
})

test('fails for a world-readable or corrupt key file', async () => {
  await chmod(join(directory, 'keys.json'), 0o644)
  expect(await verdicts()).toEqual({ ...FINE, 'gossip keys': 'fail' })
  await chmod(join(directory, 'keys.json'), 0o600)
  await writeFile(join(directory, 'keys.json'), '{}')
  expect(await verdicts()).toEqual({ ...FINE, 'gossip keys': 'fail' })
})

test('fails if the state directory cannot be created', async () => {
  flags['state-directory'] = join(directory, 'deep', 'deeper')
  expect(await verdicts()).toEqual(FINE)
  flags['state-directory'] = join(directory, 'keys.json', 'state')
  expect(await verdicts()).toEqual({ ...FINE, 'state directory': 'fail' })
})

test('fails if the gossip port is in use', async () => {
  const server = createServer()
  const { promise, resolve } = Promise.withResolvers<void>()
  server.listen({ host: '127.0.0.1', port: 0 }, () => resolve())
  await promise
  const address = server.address()
  const port = typeof address === 'object' && address !== null ? address.port : 0
  flags['gossip-listen'] = `127.0.0.1:${port}`
  try {
    expect(await verdicts()).toEqual({ ...FINE, 'gossip at': 'fail' })
  } finally {
    server.close()
  }
})

test('warns if datagrams exceed the MTU', async (ctx) => {
  await requireFeature(ctx, 'ipv6')
  flags['gossip-datagram-bytes'] = '65507'
  flags['gossip-listen'] = '[::1]:0'
  expect(await verdicts()).toEqual({ ...FINE, 'gossip datagrams': 'warn' })
})
