import { chmodSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { checkStoreAccess } from '../../src/doctor/doctor.ts'
import { testDirectory } from '../context.ts'

test('warns about a ZooKeeper store without credentials', async () => {
  expect(
    await checkStoreAccess({ kind: 'zookeeper', servers: [], path: '/navstar' }),
  ).toMatchObject([{ verdict: 'warn', found: expect.stringContaining('anyone') }])
})

test('warns about a store file that any local user can replace', async () => {
  const directory = testDirectory()
  const store = { kind: 'file', path: join(directory, 'claims.db') } as const
  expect(await checkStoreAccess(store)).toMatchObject([{ verdict: 'pass' }])
  chmodSync(directory, 0o777)
  expect(await checkStoreAccess(store)).toMatchObject([{ verdict: 'warn' }])
})
