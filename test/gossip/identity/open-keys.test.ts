import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import { loadClusterKeys } from '../../../src/gossip/identity/keyring.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { until } from '../transport/running-transport.ts'

test('the derived secrets track the key file', async () => {
  const directory = await mkdtemp(join(tmpdir(), 'nsv-secrets-'))
  const scope = new Scope((error) => expect.fail(String(error)))
  onTestFinished(async () => {
    await scope.close()
    await rm(directory, { recursive: true })
  })
  const path = join(directory, 'keys.json')
  const { used: first } = await createKeyFile(path)
  const clock = new VirtualClock()
  const { secrets, ring } = await loadClusterKeys(
    withHealth({ clock, log: silentLog, scope }),
    path,
  )
  expect(ring?.sending.id).toBe(first)
  expect(secrets.snapshot).toMatchObject({ isComplete: true })
  expect([...secrets.snapshot.rows.keys()]).toEqual([first])

  await createKeyFile(path)
  const ids = await createKeyFile(path)
  const [, second = ''] = ids.all
  await createKeyFile(path, { kind: 'use', id: second })
  await until(() => clock.sleeperCount > 0)
  await clock.advance(2000)
  await until(() => secrets.snapshot.rows.size === 3)
  expect(ring?.sending.id).toBe(second)
  const rows = [...secrets.snapshot.rows.values()]
  expect(rows.filter(({ isUsed }) => isUsed).map(({ id }) => id)).toEqual([second])
  const salt = new Uint8Array(8)
  const derived = rows.map((row) => row.derive({ purpose: 'a test', salt, lengthBytes: 16 }))
  const other = rows[0]?.derive({ purpose: 'another', salt, lengthBytes: 16 }) ?? new Uint8Array()
  const texts = [...derived, other].map((bytes) => Buffer.from(bytes).toString('hex'))
  expect(new Set(texts).size).toBe(4)
})

test('a standalone node has a complete, empty table of secrets', async () => {
  const scope = new Scope(() => undefined)
  const keys = await loadClusterKeys(
    withHealth({ clock: new VirtualClock(), log: silentLog, scope }),
    undefined,
  )
  expect(keys.ring).toBeUndefined()
  expect(keys.secrets.snapshot).toMatchObject({ isComplete: true, revision: 1 })
})
