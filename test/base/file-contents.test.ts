import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import type { Clock } from '../../src/base/clock.ts'
import { watchContents } from '../../src/base/files.ts'
import { tickClock } from '../tick-clock.ts'

function createDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'navstar-contents-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  return directory
}

test('a renamed file is read without polling or settling, and an edit in place settles', async ({
  signal,
}) => {
  const path = join(createDirectory(), 'file')
  const whileSettling: (() => void)[] = []
  const clock: Clock = {
    ...tickClock,
    after: () => () => undefined,
    sleep: (durationMs, options) => {
      if (durationMs > 100) whileSettling.shift()?.()
      return tickClock.sleep(durationMs, options)
    },
  }
  writeFileSync(path, 'first')
  const contents = watchContents(path, clock, signal)
  expect((await contents.next()).value).toBe('first')

  whileSettling.push(() => writeFileSync(path, 'complete'))
  writeFileSync(`${path}.new`, 'renamed')
  renameSync(`${path}.new`, path)
  expect((await contents.next()).value).toBe('renamed')

  rmSync(path)
  writeFileSync(path, 'compl')
  expect((await contents.next()).value).toBe('complete')
  await contents.return(undefined)
})

test('a file in a directory that is created later is found', async ({ signal }) => {
  const directory = join(createDirectory(), 'later')
  const contents = watchContents(join(directory, 'file'), tickClock, signal)
  expect((await contents.next()).value).toBeUndefined()
  mkdirSync(directory)
  writeFileSync(join(directory, 'file'), 'text')
  expect((await contents.next()).value).toBe('text')
  await contents.return(undefined)
})
