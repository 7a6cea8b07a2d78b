import { chmod, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { withHealth } from '../../../src/base/health.ts'
import { createLog, type Log } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import {
  type ClusterKey,
  formatKeyFile,
  watchKeyFile,
} from '../../../src/gossip/identity/keyring.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { KEY, OTHER_KEY, until } from '../transport/running-transport.ts'

let folder: string
let path: string
let lines: string[]
let log: Log
let scope: Scope

beforeEach(async () => {
  folder = await mkdtemp(join(tmpdir(), 'nsv-keys-'))
  path = join(folder, 'keys.json')
  lines = []
  log = createLog('info', { write: (line) => void lines.push(line) })
  scope = new Scope((error) => lines.push(String(error)))
})

afterEach(async () => {
  await scope.close()
  await rm(folder, { recursive: true })
})

function write(keys: readonly ClusterKey[], sending: ClusterKey): Promise<void> {
  return writeFile(path, formatKeyFile(createKeyRingSnapshot(keys, sending)), { mode: 0o600 })
}

describe('a watched key file', () => {
  test('keeps its keys when it becomes invalid, and warns once', async () => {
    const clock = new VirtualClock()
    await write([KEY], KEY)
    const ring = await watchKeyFile(withHealth({ clock, log, scope }), { path })
    await writeFile(path, '{')
    for (let round = 0; round < 3; round++) {
      await clock.advance(2000)
      await until(() => clock.sleeperCount > 0)
    }
    expect(ring.sending.id).toBe(KEY.id)
    expect(lines.filter((line) => line.includes('KEYRING_INVALID'))).toHaveLength(1)
    await write([OTHER_KEY], OTHER_KEY)
    await clock.advance(2000)
    await until(() => ring.sending.id === OTHER_KEY.id)
  })

  test('is an error if it cannot be loaded at startup', async () => {
    const clock = new VirtualClock()
    await expect(watchKeyFile(withHealth({ clock, log, scope }), { path })).rejects.toMatchObject({
      code: 'KEYRING_INVALID',
      message: expect.stringContaining(path),
    })
    expect(clock.sleeperCount).toBe(0)
  })

  test('that other users can read is rejected at startup and causes a warning later', async () => {
    const clock = new VirtualClock()
    await write([KEY], KEY)
    await watchKeyFile(withHealth({ clock, log, scope }), { path })
    await chmod(path, 0o640)
    await clock.advance(2000)
    const fixHint = `(mode 0640); run: chmod 600 ${path}`
    await until(() => lines.some((line) => line.includes(fixHint)))
    await expect(watchKeyFile(withHealth({ clock, log, scope }), { path })).rejects.toMatchObject({
      code: 'KEYRING_INVALID',
      message: expect.stringContaining(fixHint),
    })
  })
})
