import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rename, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { SqliteStore } from '../../src/overlay/store/sqlite.ts'
import { testDirectory } from '../context.ts'
import { tickClock } from '../tick-clock.ts'

function open(path: string): SqliteStore {
  const store = new SqliteStore({ path, clock: tickClock })
  onTestFinished(() => store.close())
  return store
}

test('serializes updates from several processes and notifies a watcher', async () => {
  const path = join(testDirectory(), 'claims.db')
  const store = open(path)
  let seen = 0
  store.watch('shared', () => {
    void store.read('shared/count').then((claim) => {
      seen = Number(claim?.value)
    })
  })
  const main = join(import.meta.dirname, 'count-claims-main.ts')
  const children = [1, 2, 3].map(() =>
    spawn(process.execPath, [main, path, '100'], { stdio: ['ignore', 'inherit', 'inherit'] }),
  )
  const exits = await Promise.all(children.map((child) => once(child, 'exit')))
  expect(exits.map(([code]) => code)).toEqual([0, 0, 0])
  expect((await store.read('shared/count'))?.value).toBe('300')
  await expect.poll(() => seen).toBe(300)
})

test('retries a write to a locked file without blocking the event loop', async () => {
  const path = join(testDirectory(), 'claims.db')
  const store = open(path)
  await store.create('a', 'x')
  const other = new DatabaseSync(path)
  other.exec('BEGIN IMMEDIATE')
  let isDone = false
  const creating = store.create('b', 'y').finally(() => {
    isDone = true
  })
  expect((await store.read('a'))?.value).toBe('x')
  await new Promise((resolve) => setImmediate(resolve))
  expect(isDone).toBe(false)
  other.exec('COMMIT')
  other.close()
  expect(await creating).toBeDefined()
})

test('reopens the database after its file is replaced', async () => {
  const path = join(testDirectory(), 'claims.db')
  const store = open(path)
  await store.create('a', 'old')
  let calls = 0
  store.watch('', () => calls++)
  await expect.poll(() => calls).toBeGreaterThan(0)
  const before = calls
  const next = new SqliteStore({ path: `${path}.next`, clock: tickClock })
  await next.create('a', 'new')
  next.close()
  for (const suffix of ['-wal', '-shm']) await rm(path + suffix)
  await rename(`${path}.next`, path)
  expect((await store.read('a'))?.value).toBe('new')
  await expect.poll(() => calls).toBeGreaterThan(before)
})

test('sets a damaged database aside and starts an empty one', async () => {
  const path = join(testDirectory(), 'claims.db')
  await writeFile(path, Buffer.alloc(8192))
  const store = open(path)
  await expect(store.read('a')).rejects.toMatchObject({ code: 'STORE_UNREACHABLE' })
  expect(await store.create('a', 'x')).toEqual({ value: 'x', version: 0 })
  expect((await stat(`${path}.damaged`)).size).toBe(8192)
})

test('reports a file that is not a database, with its path', async () => {
  const path = join(testDirectory(), 'notes.txt')
  await writeFile(path, 'no database, but longer than the head of one: '.repeat(10))
  await expect(open(path).read('a')).rejects.toMatchObject({
    code: 'STORE_UNREACHABLE',
    effect: 'unknown',
    message: expect.stringContaining(path),
  })
  await expect(open(join(path, 'below')).create('a', 'x')).rejects.toMatchObject({
    code: 'STORE_UNREACHABLE',
  })
})

test('rejects requests after it is closed', async () => {
  const store = open(join(testDirectory(), 'claims.db'))
  store.close()
  await expect(store.read('a')).rejects.toMatchObject({ code: 'STORE_UNREACHABLE' })
})

test('continues as an empty store after an empty backup was restored', async () => {
  const path = join(testDirectory(), 'claims.db')
  const store = open(path)
  await store.create('a', 'x')
  using other = new DatabaseSync(path)
  other.exec('DROP TABLE claims')
  expect(await store.read('a')).toBeUndefined()
  expect(await store.create('a', 'y')).toEqual({ value: 'y', version: 0 })
})
