import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { expect, onTestFinished, test } from 'vitest'
import { findLockHolder } from '../../../src/daemon/state-lock.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'

test('a lock on the same path in another mount namespace is not taken for the daemon', async (ctx) => {
  await requireFeature(ctx, 'root')
  const directory = testDirectory()
  const lock = async (prepare: string) => {
    const script = `${prepare}; exec 3<"$0"; flock 3; echo locked; exec cat`
    const child = spawn('unshare', ['--mount', 'sh', '-ec', script, directory])
    onTestFinished(() => void child.kill())
    await once(child.stdout, 'data')
    return String(child.pid)
  }
  await lock('mount -t tmpfs tmpfs "$0"')
  expect(await findLockHolder(directory)).toBeUndefined()
  const holder = await lock('true')
  expect(await findLockHolder(directory)).toBe(holder)
})
