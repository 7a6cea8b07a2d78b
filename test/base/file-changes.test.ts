import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { createChangeDetector } from '../../src/base/files.ts'

test('reports a possible change until the file is two seconds old, and again after each write', async () => {
  const top = mkdtempSync(join(tmpdir(), 'navstar-changes-'))
  onTestFinished(() => rmSync(top, { recursive: true }))
  mkdirSync(join(top, 'new'))
  writeFileSync(join(top, 'new/file'), 'a')
  const path = join(top, 'folder/file')
  const [hasChanged, hasAged] = [
    createChangeDetector(path),
    createChangeDetector(join(top, 'new/file')),
  ]
  expect([hasChanged(), hasChanged()], 'missing').toEqual([true, false])
  expect([hasAged(), hasAged()], 'young').toEqual([true, true])
  await expect.poll(hasAged).toBe(false)
  renameSync(join(top, 'new'), join(top, 'folder'))
  expect([hasChanged(), hasChanged()], 'its folder came').toEqual([true, false])
  writeFileSync(path, 'b')
  expect(hasChanged(), 'written').toBe(true)
})
