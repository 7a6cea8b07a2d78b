import { mkdtemp, readFile, rm, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { createKeyFile, readKeyIds } from '../../../src/gossip/gossip.ts'

let directory: string
let path: string

beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), 'nsv-keys-'))
  path = join(directory, 'navstar', 'keys.json')
})
afterEach(() => rm(directory, { recursive: true }))

test('creates the file and its directory with one key, readable only by the owner', async () => {
  const { used, all } = await createKeyFile(path)
  expect(all).toEqual([used])
  expect((await stat(path)).mode & 0o777).toBe(0o600)
  expect(await readKeyIds(path)).toEqual({ used, all })
})

test('rotates keys with add, use and remove', async () => {
  const { used: old } = await createKeyFile(path)
  const added = await createKeyFile(path)
  expect(added.used).toBe(old)
  const [, id = ''] = added.all
  expect(await createKeyFile(path, { kind: 'use', id })).toEqual({
    used: id,
    all: [old, id],
  })
  expect(await createKeyFile(path, { kind: 'remove', id: old })).toEqual({
    used: id,
    all: [id],
  })
})

test('refuses to remove the key in use or to use an unknown key', async () => {
  const { used } = await createKeyFile(path)
  const before = await readFile(path, 'utf8')
  for (const change of [
    { kind: 'remove', id: used },
    { kind: 'remove', id: '00000000' },
    { kind: 'use', id: '00000000' },
  ] as const) {
    await expect(createKeyFile(path, change)).rejects.toMatchObject({
      code: 'KEYRING_INVALID',
    })
  }
  expect(await readFile(path, 'utf8')).toBe(before)
})
