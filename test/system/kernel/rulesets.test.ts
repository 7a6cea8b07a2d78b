/** Loads every table with the host's `nft`. To test another version, put it first in `PATH`. */

import { rm, writeFile } from 'node:fs/promises'
import { expect, onTestFinished, type TestContext, test, vi } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { createNftCheck, requireNft } from '../../../src/kernel/nft-version.ts'
import { qualifyTable } from '../../../src/kernel/nftables.ts'
import { type NftElements, nftSet, toSetElements } from '../../../src/kernel/nftables-sets.ts'
import { ManagedNftTable, type NftTableSpec } from '../../../src/kernel/nftables-table.ts'
import { nft } from '../../../src/kernel/nftables-text.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { RULESETS } from '../../kernel/rulesets.ts'
import { openFabric } from './tunnel/fabric.ts'

const PORTS = new Map([['ports', toSetElements(['0050'])]])

function declare(rule = nft`tcp dport @ports counter accept`, priority = 0): NftTableSpec {
  const chains = nft`
    chain input {
      type filter hook input priority ${priority}; policy accept;
      ${rule}
    }`
  return { name: 'own', sets: { ports: nftSet('inet_service') }, chains }
}

async function openHost(ctx: TestContext) {
  for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
  const fabric = await openFabric()
  onTestFinished(fabric.close)
  const kernel = await openNamespace(await fabric.addHost(1))
  onTestFinished(() => kernel.close())
  /** Acts like a new daemon, and returns the number of changes. */
  const sync = async (declaration: NftTableSpec, elements: NftElements = new Map()) => {
    const table = new ManagedNftTable(kernel.nftables, declaration)
    await table.read()
    const changes = table.plan(elements)
    await table.commit(...changes)
    return changes.length
  }
  return { kernel, sync, run: (command: string) => fabric.on(1, 'nft', command) }
}

test('every table loads once, and its listing loads into an empty namespace', async (ctx) => {
  const { sync, run } = await openHost(ctx)
  for (const [name, table] of Object.entries(RULESETS)) {
    expect([await sync(table), await sync(table)], name).toEqual([1, 0])
    const listing = await run(`list table ${qualifyTable(table.name)}`)
    expect(listing, name).not.toContain('invalid type')
    await execCommand('unshare', ['--net', 'sh', '-c', 'cat | nft -f -'], listing)
  }
})

test.for([
  'add rule inet own input drop',
  'flush chain inet own input; add rule inet own input tcp sport @ports counter accept',
  'add chain inet own input { policy drop; }',
  'add chain inet own other { type filter hook output priority 0; policy drop; }',
  'add rule inet own input jump { drop; }',
  'add table inet own { flags dormant; }',
  'flush table inet own; delete set inet own ports; add set inet own ports { type mark; }',
])('repairs %s', async (command, ctx) => {
  const { sync, run } = await openHost(ctx)
  const list = async () => (await run('list table inet own')).replace(/0x\w{8}/, '')
  await sync(declare(), PORTS)
  const before = await list()
  await run(command)
  await sync(declare(), PORTS)
  expect(await list()).toBe(before)
})

test('new rules keep the elements, even if a hook moves', async (ctx) => {
  const { sync, run } = await openHost(ctx)
  await sync(declare(), PORTS)
  await sync({ ...declare(nft`udp dport @ports accept`, 77), unmanagedSets: ['ports'] })
  expect(await run('list table inet own')).toMatch(/\{ 80 \}.*priority 77.*udp dport/s)
})

test.for(['inet_service', 'mark'])(
  'rejected rules change nothing (set of %s)',
  async (type, ctx) => {
    const { sync, run } = await openHost(ctx)
    await sync(declare(), PORTS)
    const before = await run('list ruleset')
    const broken = { ...declare(nft`tcp nonsense`), sets: { ports: nftSet(type) } }
    await expect(sync(broken, PORTS)).rejects.toMatchObject({
      code: 'NFT_FAILED',
      message: expect.stringContaining('tcp nonsense'),
    })
    expect(await run('list ruleset')).toBe(before)
  },
)

test('without nft, elements still change, and new rules fail with a clear error', async (ctx) => {
  const { sync } = await openHost(ctx)
  await sync(declare())
  vi.stubEnv('PATH', '/nonexistent')
  onTestFinished(() => void vi.unstubAllEnvs())
  expect([await sync(declare(), PORTS), await sync(declare(), PORTS)]).toEqual([1, 0])
  await expect(sync(declare(nft`drop`))).rejects.toThrow('cannot run nft')
})

test('a change right after loading does not become part of the fingerprint', async (ctx) => {
  const { sync } = await openHost(ctx)
  await sync(declare())
  const [directory, path] = [testDirectory(), process.env['PATH']]
  const script = `#!/bin/sh\nPATH='${path}'\nnft "$@" && nft flush table inet own\n`
  await writeFile(`${directory}/nft`, script, { mode: 0o755 })
  vi.stubEnv('PATH', `${directory}:${path}`)
  await expect(sync(declare(nft`drop`)).finally(vi.unstubAllEnvs)).rejects.toThrow()
  expect(await sync(declare(nft`drop`))).toBe(1)
})

test('a handle is notified of other nft processes, and not of its own', async (ctx) => {
  const { kernel, sync, run } = await openHost(ctx)
  const subjects: string[] = []
  kernel.watchTables(['*'], ({ subject }) => subjects.push(subject))
  await sync(declare())
  await run('add table inet other')
  await expect.poll(() => subjects, { timeout: 20_000 }).toEqual(['other'])
})

test.for([
  ['echo nftables v1.0.10', /^1\.0\.10$/],
  ['echo nftables v0.9.8', /nft 1\.0\.2 or later.*version 0\.9\.8/],
  ['exit 127', /nft 1\.0\.2 or later.*exit 127/],
] as const)('checks an nft that runs %s', async ([command, expected], ctx) => {
  await requireFeature(ctx, 'nftables')
  const directory = testDirectory()
  await writeFile(`${directory}/nft`, `#!/bin/sh\n${command}\n`, { mode: 0o755 })
  vi.stubEnv('PATH', directory)
  expect(await requireNft().catch(String).finally(vi.unstubAllEnvs)).toMatch(expected)
})

test('the daemon’s check notices at once that nft is gone, and that it is back', async (ctx) => {
  await requireFeature(ctx, 'nftables')
  const directory = testDirectory()
  const path = `${directory}/nft`
  const install = () => writeFile(path, '#!/bin/sh\necho 1.0.6\n', { mode: 0o755 })
  vi.stubEnv('PATH', directory)
  onTestFinished(() => void vi.unstubAllEnvs())
  const check = createNftCheck([path])
  expect(await install().then(check)).toBeUndefined()
  expect(await rm(path).then(check)).toMatchObject({ code: 'NFT_FAILED' })
  expect(await install().then(check)).toBeUndefined()
})
