import { chmod, readdir, readFile, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { createLog } from '../../../src/base/log.ts'
import { StateWriter } from '../../../src/base/state-dir.ts'
import { createMessageSigner } from '../../../src/gossip/identity/signer.ts'
import { openStateDirectory, type SavedState } from '../../../src/gossip/identity/state.ts'
import type { AliveMessage } from '../../../src/gossip/wire/messages.ts'
import { type Ip, parseIp } from '../../../src/model/ip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testDirectory, testScope } from '../../context.ts'
import { waitFor } from '../../wait.ts'

let path: string
let lines: string[]
let state: StateWriter
let clock: VirtualClock

beforeEach(async () => {
  path = join(testDirectory(), 'navstar')
  lines = []
  clock = new VirtualClock()
})

function open(clusterId: string | undefined = 'blue'): Promise<SavedState> {
  const log = createLog('debug', { write: (line) => void lines.push(line) })
  state = new StateWriter({ clock, log, scope: testScope() })
  return openStateDirectory({ log, state }, path, clusterId)
}

const NOW = 1_800_000_000_000
const FILES = ['identity.pem', 'counters.json', 'members.json']

describe('the identity', () => {
  test('is generated once and is readable only by its owner', async () => {
    const { privateKeyPem } = await open()
    expect((await stat(join(path, 'identity.pem'))).mode & 0o777).toBe(0o600)
    expect((await open()).privateKeyPem).toBe(privateKeyPem)
    expect((await readdir(path)).filter((name) => name.includes('draft'))).toEqual([])
  })

  test('is the same for two concurrent starts', async () => {
    const [one, other] = await Promise.all([open(), open()])
    expect(one.privateKeyPem).toBe(other.privateKeyPem)
  })

  test.each([['nonsense'], [''], ['\0\0\0\0'], ['-----BEGIN PRIVATE KEY-----\nMC4C']])(
    'that is %j is set aside, reported and replaced',
    async (content) => {
      await open()
      await writeFile(join(path, 'identity.pem'), content)
      const { privateKeyPem } = await open()
      expect(state.losses()).toMatchObject([{ code: 'STATE_FILE_LOST' }])
      expect(await readFile(join(path, 'identity.damaged.pem'), 'utf8')).toBe(content)
      expect((await open()).privateKeyPem).toBe(privateKeyPem)
      expect(state.losses()).toEqual([])
    },
  )

  test('that other users can read is rejected', async () => {
    await open()
    await chmod(join(path, 'identity.pem'), 0o644)
    await expect(open()).rejects.toMatchObject({
      code: 'GOSSIP_STATE_UNUSABLE',
      message: expect.stringContaining(`chmod 600 ${join(path, 'identity.pem')}`),
    })
  })

  test('that cannot be written is used, reported once and written on retry', async () => {
    const disk = join(path, '..', 'disk')
    path = join(disk, 'navstar')
    await symlink('/sys/kernel', disk) // Even root cannot create files there.
    const { privateKeyPem, counters, members } = await open()
    counters.first(NOW)
    await members.write([announce(privateKeyPem)])
    await clock.advance(60_000)
    expect(state.problems()).toMatchObject([{ code: 'STATE_WRITE_FAILED' }])
    const warnings = lines.filter((line) => line.includes('failed to write state file'))
    expect(warnings.map((line) => JSON.parse(line).name)).toEqual(FILES)
    await rm(disk)
    await clock.advance(10_000)
    await waitFor(() => expect(state.problems()).toEqual([]))
    expect((await readdir(path)).sort()).toEqual(FILES.toSorted())
    expect((await open()).privateKeyPem).toBe(privateKeyPem)
  })
})

describe('incarnations and versions', () => {
  test('start at the current time', async () => {
    const { counters } = await open()
    expect(counters.first(NOW)).toEqual({
      incarnation: 1_800_000_000,
      version: 1_800_000_000 * 2 ** 20,
    })
  })

  test('are never reused, even if the node is killed and the clock goes back', async () => {
    const { counters } = await open()
    const first = counters.first(NOW)
    const used = { incarnation: first.incarnation + 500, version: first.version + 1_000_000 }
    for (let step = 0; step <= 500; step++) {
      counters.reserve({
        incarnation: first.incarnation + step,
        version: first.version + step * 2000,
      })
    }
    const again = (await open()).counters.first(NOW - 3_600_000)
    expect(again.incarnation).toBeGreaterThan(used.incarnation)
    expect(again.version).toBeGreaterThan(used.version)
  })

  test.each([
    ['in 1970', 0],
    ['in 2300', 10_413_792_000_000],
  ])('fit their fields and increase even if a run started %s', async (_name, wallMs) => {
    const wrong = (await open()).counters.first(wallMs)
    const right = (await open()).counters.first(NOW)
    const last = (await open()).counters.first(wallMs)
    for (const [before, after] of [
      [wrong, right],
      [right, last],
    ] as const) {
      expect(after.incarnation).toBeGreaterThan(before.incarnation)
      expect(after.version).toBeGreaterThan(before.version)
    }
    expect(last.version).toBeLessThan(2 ** 52 + 2 ** 20)
  })

  test('are reserved in strides', async () => {
    const { counters } = await open()
    const { incarnation, version } = counters.first(NOW)
    const file = join(path, 'counters.json')
    const before = await readFile(file, 'utf8')
    for (let step = 0; step < 60_000; step++)
      counters.reserve({ incarnation, version: version + step })
    expect(await readFile(file, 'utf8')).toBe(before)
    counters.reserve({ incarnation, version: version + 70_000 })
    expect(await readFile(file, 'utf8')).not.toBe(before)
  })

  test.each([
    ['{'],
    ['{"incarnation":-1,"version":3}'],
    ['[]'],
    ['{"incarnation":1e300,"version":1}'],
  ])('a file with %s is ignored', async (content) => {
    await open()
    await writeFile(join(path, 'counters.json'), content)
    const { counters } = await open()
    expect(counters.first(NOW).incarnation).toBe(1_800_000_000)
    expect(lines.join('')).toContain('STATE_FILE_LOST')
  })
})

describe('the member cache', () => {
  test('is read back only by the same cluster, and survives an empty member list', async () => {
    const { members, privateKeyPem } = await open()
    const aliveMessage = announce(privateKeyPem)
    await members.write([aliveMessage])
    expect((await open()).members.saved).toEqual([aliveMessage])
    expect((await open('red')).members.saved).toEqual([])
    await members.write([])
    expect((await open()).members.saved).toEqual([aliveMessage])
  })

  test('is written only when it has changed', async () => {
    const { members, privateKeyPem } = await open()
    await members.write([announce(privateKeyPem)])
    await writeFile(join(path, 'members.json'), '{')
    await members.write([announce(privateKeyPem)])
    expect((await open()).members.saved).toEqual([])
  })

  test('stores at most fifty members', async () => {
    const { members, privateKeyPem } = await open()
    const aliveMessage = announce(privateKeyPem)
    await members.write(Array.from({ length: 60 }, () => aliveMessage))
    expect((await open()).members.saved).toHaveLength(50)
  })

  test.each([['{'], ['null'], ['{"clusterId":"blue","members":"AAAA"}']])(
    'a file with %s is ignored',
    async (content) => {
      const { members } = await open()
      await writeFile(join(path, 'members.json'), content)
      expect(members.saved).toEqual([])
    },
  )
})

function announce(privateKey: string): AliveMessage {
  const signer = createMessageSigner({ privateKey, clusterId: 'blue' })
  return signer.sign<AliveMessage>({
    kind: 'alive',
    protocol: 1,
    node: signer.node,
    publicKey: signer.publicKey,
    endpoint: { address: parseIp('10.0.0.1') as Ip, port: 62_501 },
    incarnation: 7,
    isLeaving: false,
    keyProof: new Uint8Array(0),
  })
}

test('a missing identity is reported only if the node has gossiped before', async () => {
  const { counters } = await open()
  expect(state.losses()).toEqual([])
  counters.first(NOW)
  await rm(join(path, 'identity.pem'))
  await open()
  expect(state.losses()).toMatchObject([{ code: 'STATE_FILE_LOST' }])
})

test('an incarnation is not reused after many refutations without a new version', async () => {
  const { counters } = await open()
  const { incarnation, version } = counters.first(NOW)
  counters.reserve({ incarnation: incarnation + 100, version })
  expect((await open()).counters.first(NOW).incarnation).toBeGreaterThan(incarnation + 100)
})
