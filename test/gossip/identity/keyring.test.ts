import { chmodSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import {
  createClusterKey,
  createKeyFile,
  formatKeyFile,
  KeyRing,
  parseKeyFile,
  readKeyFile,
  rotatedKeysPathOf,
} from '../../../src/gossip/identity/keyring.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { testContext, testDirectory } from '../../context.ts'

const SECRET = Buffer.alloc(32, 1).toString('base64')
const [KEPT, REMOVED, OTHER] = ['a', 'b', 'c'].map((digit) => digit.repeat(32)) as [
  NodeId,
  NodeId,
  NodeId,
]
const ROTATION = { members: [KEPT], removed: [{ id: REMOVED }] }

describe('a key file', () => {
  test('identifies its keys by a hash', () => {
    // python3: hashlib.sha256(b'navstar key id' + b'\1' * 32).hexdigest()[:8]
    expect(createClusterKey(Buffer.alloc(32, 1)).id).toBe('0e787629')
  })

  test.each([
    '',
    SECRET,
    '[]',
    '{"keys":[]}',
    `{"keys":["${SECRET}","AAAA"]}`,
    `{"keys":["${SECRET}"`,
  ])('%j is invalid, and the error shows no key', async (text) => {
    const path = join(testDirectory(), 'keys.json')
    writeFileSync(path, text, { mode: 0o600 })
    const { code, message } = await readKeyFile(path).catch((error) => error)
    expect([code, message.includes(path), message.includes(SECRET.slice(0, 4))]).toEqual([
      'KEYRING_INVALID',
      true,
      false,
    ])
  })

  test('is created once, and refused if others can read it', async () => {
    const path = join(testDirectory(), 'keys.json')
    await createKeyFile(path)
    const first = formatKeyFile(await readKeyFile(path))
    await createKeyFile(path)
    expect(formatKeyFile(await readKeyFile(path))).toBe(first)
    chmodSync(path, 0o644)
    await expect(readKeyFile(path)).rejects.toThrow('chmod')
  })
})

describe('after a rotation', () => {
  async function rotate() {
    const ctx = testContext()
    const paths = {
      keyFile: join(testDirectory(), 'keys.json'),
      stateDirectory: ctx.stateDirectory,
    }
    await createKeyFile(paths.keyFile)
    const ring = await KeyRing.load(ctx, paths)
    const oldProof = ring.proveKey(OTHER)
    ring.adopt(ring.next(ROTATION))
    const restart = async () => (await KeyRing.load(ctx, paths)).current.id
    return { ctx, paths, ring, oldProof, restart }
  }

  test('a member is listed or proves the new key', async () => {
    const { ring, oldProof } = await rotate()
    expect(ring.isRevoked(KEPT, oldProof)).toBe(false)
    expect(ring.isRevoked(OTHER, oldProof)).toBe(true)
    expect(ring.isRevoked(OTHER, ring.proveKey(KEPT))).toBe(true)
    expect(ring.isRevoked(OTHER, ring.proveKey(OTHER))).toBe(false)
    expect(ring.isRevoked(REMOVED, ring.proveKey(REMOVED))).toBe(true)
  })

  test('a restart keeps the new key, unless the key file has another one', async () => {
    const { paths, ring, restart } = await rotate()
    expect(await restart()).toBe(ring.current.id)
    const key = createClusterKey()
    writeFileSync(paths.keyFile, formatKeyFile({ keys: [key, ...ring.file.keys] }))
    expect(await restart()).toBe(key.id)
  })

  test('a peer that drops the history cannot bring back the key file’s key', async () => {
    const { ring, restart } = await rotate()
    ring.adopt({ keys: [createClusterKey(), ring.current], ...ROTATION })
    expect(await restart()).toBe(ring.current.id)
  })

  test('a key file from an earlier rotation does not bring back its key', async () => {
    const { paths, ring, restart } = await rotate()
    writeFileSync(paths.keyFile, formatKeyFile(ring.file))
    ring.adopt(ring.next(ROTATION))
    expect(await restart()).toBe(ring.current.id)
  })

  test('a key that cannot be written does not count as saved', async () => {
    const { ctx, ring } = await rotate()
    expect(ring.isSaved).toBe(true)
    rmSync(rotatedKeysPathOf(ctx.stateDirectory))
    mkdirSync(rotatedKeysPathOf(ctx.stateDirectory))
    ring.adopt(ring.next(ROTATION))
    expect(ring.isSaved).toBe(false)
  })

  test('the loss of the new key is reported', async () => {
    const { ctx, ring, restart } = await rotate()
    writeFileSync(rotatedKeysPathOf(ctx.stateDirectory), '{')
    expect(await restart()).toBe(ring.file.keys[1]?.id)
    expect(ctx.state.losses()).toMatchObject([{ code: 'STATE_FILE_LOST' }])
  })
})

test('a later rotation keeps each earlier removal once', () => {
  const ring = new KeyRing({ keys: [createClusterKey()], ...ROTATION })
  const { removed } = ring.next({ members: [KEPT], removed: [{ id: REMOVED }, { id: OTHER }] })
  expect(removed).toEqual([{ id: OTHER }, { id: REMOVED }])
})

test('a node that joined after the last rotation may send packets, and a removed one may not', () => {
  const ring = new KeyRing({ keys: [createClusterKey()], ...ROTATION })
  expect([ring.isRevoked(OTHER), ring.isRevoked(REMOVED)]).toEqual([false, true])
})

test('a peer’s key file may have 1 MiB', () => {
  const text = `{"keys":["${SECRET}"]}`.padEnd(2 ** 20)
  expect(parseKeyFile(text)?.keys).toHaveLength(1)
  expect(parseKeyFile(`${text} `)).toBeUndefined()
})
