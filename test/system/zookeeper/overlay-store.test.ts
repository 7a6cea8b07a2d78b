/** Tests the behaviour specific to the ZooKeeper store: server failures and access control. */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, expect, onTestFinished, test } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { checkStoreAccess } from '../../../src/doctor/doctor.ts'
import { ZooKeeperStore } from '../../../src/overlay/store/zookeeper.ts'
import { parseZooKeeperUrl } from '../../../src/zookeeper/url.ts'
import { ZooKeeperEnsemble } from '../../../testbed/zookeeper.ts'
import { requireFeature } from '../../feature.ts'

const LONG = { timeout: 240_000 }
const POLL_OPTIONS = { timeout: 60_000, interval: 50 }

let started: Promise<ZooKeeperEnsemble> | undefined
const ensemble = () => (started ??= ZooKeeperEnsemble.start(3))

afterAll(async () => (await started)?.close())

function open(url: string): ZooKeeperStore {
  const parsed = parseZooKeeperUrl(url)
  if (parsed.kind === 'problem') throw new Error(parsed.problem)
  const store = new ZooKeeperStore({
    url: parsed.place,
    clock: systemClock,
    random: systemRandom,
    timing: {
      sessionTimeoutMs: 4_000,
      connectTimeoutMs: 2_000,
      backoff: { baseMs: 50, maxMs: 500 },
      requestTimeoutMs: 5_000,
    },
  })
  onTestFinished(() => store.close())
  return store
}

/** Retries while the store is unreachable. */
async function retryWhileUnreachable<T>(work: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await work()
    } catch (error) {
      if (!(error instanceof NavstarError) || error.code !== 'STORE_UNREACHABLE') throw error
    }
  }
}

/**
 * Appends marks to a value until the signal aborts. Returns the marks that were written and the
 * number of lost responses.
 */
async function append(store: ZooKeeperStore, name: string, signal: AbortSignal) {
  const made: string[] = []
  let lost = 0
  for (let count = 0; !signal.aborted; count++) {
    const mark = `${name}${count};`
    const claim = await retryWhileUnreachable(() => store.read('shared'))
    if (claim === undefined) throw new Error('the value is gone')
    try {
      const next = await store.replace('shared', claim.value + mark, claim.version)
      if (next !== undefined) made.push(mark)
    } catch {
      lost++
      const after = await retryWhileUnreachable(() => store.read('shared'))
      if (after?.value.includes(`;${mark}`)) made.push(mark)
    }
    await sleep(5)
  }
  return { made, lost }
}

/**
 * Starting servers takes most of the time: `KILLS=10 npm run test:system overlay-store` is the long
 * form.
 */
const KILLS = Number(process.env['KILLS'] ?? 1)

test('reports the outcome of each write correctly while leaders are killed', LONG, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const { hosts, servers } = await ensemble()
  const stores = ['a', 'b', 'c'].map(() => open(`zk://${hosts}/navstar`))
  const [first] = stores
  if (first === undefined) throw new Error('no store')
  await first.create('shared', ';')
  let notifications = 0
  first.watch('', () => notifications++)
  const stop = new AbortController()
  const appending = stores.map((store, index) => append(store, 'abc'[index] ?? '', stop.signal))
  for (let kill = 0; kill < KILLS; kill++) {
    const length = () =>
      retryWhileUnreachable(async () => (await first.read('shared'))?.value.length ?? 0)
    const before = await length()
    await expect.poll(length, POLL_OPTIONS).toBeGreaterThan(before + 30)
    const modes = await Promise.all(servers.map((server) => server.isLeading()))
    const leader = servers[modes.indexOf(true)]
    expect(leader).toBeDefined()
    await leader?.stop()
    const killed = await length()
    const notificationsBefore = notifications
    await expect.poll(length, POLL_OPTIONS).toBeGreaterThan(killed + 30)
    await expect.poll(() => notifications, POLL_OPTIONS).toBeGreaterThan(notificationsBefore)
    leader?.start()
    await leader?.serving()
  }
  stop.abort()
  const results = await Promise.all(appending)
  const marks =
    (await retryWhileUnreachable(() => first.read('shared')))?.value.split(';').filter(Boolean) ??
    []
  const made = results.flatMap((result) => result.made.map((mark) => mark.slice(0, -1)))
  expect(marks.toSorted()).toEqual(made.toSorted())
  expect(new Set(marks).size).toBe(marks.length)
})

test('a client without the credentials can read but not write', LONG, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const { hosts } = await ensemble()
  const owner = open(`zk://nav:se@cret@${hosts}/owned/navstar`)
  const created = await retryWhileUnreachable(() => owner.create('subnets/1', 'mine'))
  for (const stranger of [
    open(`zk://${hosts}/owned/navstar`),
    open(`zk://nav:x@${hosts}/owned/navstar`),
  ]) {
    expect(await stranger.read('subnets/1')).toEqual(created)
    const refusal = { code: 'STORE_FORBIDDEN', effect: 'none' }
    await expect(stranger.create('subnets/2', 'x')).rejects.toMatchObject(refusal)
    await expect(stranger.replace('subnets/1', 'x', 0)).rejects.toMatchObject(refusal)
    await expect(stranger.remove('subnets/1', 0)).rejects.toMatchObject(refusal)
  }
  expect(await owner.read('subnets/1')).toEqual(created)
})

test(
  'doctor warns about znodes that were created before the credentials were set',
  LONG,
  async (ctx) => {
    await requireFeature(ctx, 'zookeeper')
    const { hosts } = await ensemble()
    const diagnose = async (url: string) => {
      const parsed = parseZooKeeperUrl(url)
      if (parsed.kind === 'problem') throw new Error(parsed.problem)
      return checkStoreAccess({ kind: 'zookeeper', ...parsed.place })
    }
    for (const url of [`zk://${hosts}/open`, `zk://nav:secret@${hosts}/closed`]) {
      const store = open(url)
      await retryWhileUnreachable(() => store.create('networks', '{}'))
    }
    await expect
      .poll(() => diagnose(`zk://nav:secret@${hosts}/closed`), POLL_OPTIONS)
      .toMatchObject([{ verdict: 'pass' }])
    await expect
      .poll(() => diagnose(`zk://nav:secret@${hosts}/open`), POLL_OPTIONS)
      .toMatchObject([{ verdict: 'warn', found: 'anyone can write to /open, /open/networks' }])
  },
)

test('reports a lost quorum and recovers when it returns', LONG, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const running = await ensemble()
  const store = open(`zk://${running.hosts}/quorum`)
  await retryWhileUnreachable(() => store.create('a', 'x'))
  await running.stopAll()
  await expect(store.create('b', 'x')).rejects.toMatchObject({
    code: 'STORE_UNREACHABLE',
    effect: 'unknown',
  })
  let notifications = 0
  store.watch('', () => notifications++)
  await running.startAll()
  await expect.poll(() => notifications, POLL_OPTIONS).toBeGreaterThan(0)
  expect((await retryWhileUnreachable(() => store.read('a')))?.value).toBe('x')
})
