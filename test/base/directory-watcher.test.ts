import { cp, mkdir, mkdtemp, rename, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { DirectoryWatcher } from '../../src/base/files.ts'

test('watches a directory and its subdirectories again after it is replaced by a copy', async () => {
  const root = await mkdtemp(join(tmpdir(), 'navstar-folders-'))
  const folders = new DirectoryWatcher(() => undefined)
  onTestFinished(() => {
    folders.close()
    return rm(root, { recursive: true })
  })
  const [work, below] = [join(root, 'work'), join(root, 'work/meta')]
  await mkdir(below, { recursive: true })
  await folders.list(work)
  expect(await folders.list(below)).toEqual([])
  await rename(work, join(root, 'old'))
  await cp(join(root, 'old'), work, { recursive: true })
  await writeFile(join(below, 'boot_id'), '')
  await expect.poll(() => folders.list(below)).toEqual(['boot_id'])
})
