import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { HealthRegistry } from '../../src/base/health.ts'
import { createLog } from '../../src/base/log.ts'
import { type Reconcilable, Reconciler } from '../../src/base/reconciler.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'

const POLL_MS = 10_000
const AUDIT_MS = 300_000
const BACKOFF = { baseMs: 100, maxMs: 1000 }

const SETTINGS = {
  code: 'TUNNEL_SYNC_FAILED',
  maxBackoffMs: BACKOFF.maxMs,
  driftMessage: 'edited',
} as const

interface Addition {
  readonly kind: 'add'
  readonly number: number
}

/** A fake kernel that holds numbers. Desired numbers are added, and none is ever removed. */
class Numbers implements Reconcilable<Addition> {
  readonly calls: string[] = []
  readonly kernel = new Set<number>()
  desired: readonly number[] = []
  observeCostMs = 0
  checkCostMs = 0
  refused: number | undefined
  isUnreadable = false
  isCheckBroken = false
  isPollConcurrent = false
  hasNewInputs = false
  #observed = new Set<number>()
  readonly #clock: VirtualClock

  constructor(clock: VirtualClock) {
    this.#clock = clock
  }

  async observe(): Promise<void> {
    this.calls.push('observe')
    if (this.isUnreadable) throw new Error('unreadable')
    this.#observed = new Set(this.kernel)
    await this.#take(this.observeCostMs)
  }

  plan(): readonly Addition[] {
    return this.desired
      .filter((number) => !this.#observed.has(number))
      .map((number) => ({ kind: 'add', number }))
  }

  async apply(additions: readonly Addition[]): Promise<readonly NavstarError[]> {
    const operations = additions.map(({ number }) => number)
    this.calls.push(`apply ${operations.join(' ')}`)
    const done = operations.filter((number) => number !== this.refused)
    for (const number of done) {
      this.kernel.add(number)
      this.#observed.add(number)
    }
    if (done.length === operations.length) return []
    return [new NavstarError('KERNEL_OPERATION_FAILED', { attempt: `add ${this.refused}` })]
  }

  poll = () => this.#check('poll')
  audit = () => this.#check('audit')

  async #check(name: string): Promise<boolean> {
    this.calls.push(name)
    if (this.isCheckBroken) throw new Error('unreadable')
    await this.#take(this.checkCostMs)
    return this.kernel.size === this.#observed.size
  }

  async #take(costMs: number): Promise<void> {
    if (costMs > 0) await this.#clock.sleep(costMs, { signal: new AbortController().signal })
  }
}

let clock: VirtualClock
let target: Numbers
let reconciler: Reconciler<Addition>
let health: HealthRegistry
let logged: string
let abort: AbortController
let running: Promise<void> | undefined

beforeEach(() => {
  clock = new VirtualClock()
  target = new Numbers(clock)
  logged = ''
  const log = createLog('info', {
    write: (line) => {
      logged += line
    },
  })
  health = new HealthRegistry({ clock, log })
  reconciler = new Reconciler({ ...testContext(clock), log, health }, target, SETTINGS)
  abort = new AbortController()
  running = undefined
})

afterEach(async () => {
  abort.abort()
  await clock.advance(1000) // an audit may be under way
  await running
})

/** Starts the loop if needed, lets it run, and returns its steps since the last call. */
async function settle(durationMs = 0): Promise<string> {
  running ??= reconciler.run(abort.signal)
  await clock.advance(durationMs)
  return target.calls.splice(0).join(', ')
}

describe('the reconcile loop', () => {
  test('observes once, then plans against the cached state', async () => {
    target.desired = [1]
    expect(await settle()).toBe('observe, apply 1')
    target.desired = [1, 2]
    reconciler.wake()
    expect(await settle()).toBe('apply 2')
    expect(reconciler.status).toMatchObject({ isInSync: true, failures: 0 })
  })

  test.for([
    { isPollConcurrent: true, during: 'apply 1' },
    { isPollConcurrent: false, during: '' },
  ])(
    'applies a change during a poll only if it is concurrent: $isPollConcurrent',
    async ({ isPollConcurrent, during }) => {
      Object.assign(target, { isPollConcurrent, checkCostMs: 10 })
      expect(await settle(POLL_MS)).toBe('observe, poll')
      target.desired = [1]
      reconciler.wake()
      expect(await settle()).toBe(during)
      target.kernel.add(2).add(3).delete(1)
      expect(await settle(10)).toBe('observe, apply 1')
      expect(await settle(POLL_MS)).toBe('poll')
    },
  )

  test('coalesces wake-ups', async () => {
    await settle()
    target.desired = [1, 2, 3]
    for (let times = 0; times < 100; times++) reconciler.wake()
    expect(reconciler.status.isInSync).toBe(false)
    expect(await settle()).toBe('apply 1 2 3')
    expect(await settle()).toBe('')
  })

  test('rereads the kernel after an external write', async () => {
    target.desired = [1]
    await settle()
    target.kernel.clear()
    reconciler.invalidate('table')
    expect(await settle()).toBe('observe, apply 1')
    expect(logged).toContain('"found":"table"')
    expect([health.lastRepair?.message, await health.list()]).toEqual(['edited', []])
    expect(reconciler.status).toMatchObject({ isInSync: true, drifts: 1 })
  })

  test('counts an external write during a dump as one drift', async () => {
    target.desired = [1]
    await settle()
    target.observeCostMs = 10
    reconciler.refresh()
    expect(await settle()).toBe('observe')
    target.kernel.clear()
    reconciler.invalidate('table')
    expect(await settle(20)).toBe('observe, apply 1')
    expect(reconciler.status.drifts).toBe(1)
    reconciler.invalidate('our own write')
    await settle(10)
    target.desired = [1, 2]
    reconciler.wake()
    expect(await settle()).toBe('apply 2')
    expect(reconciler.status.drifts).toBe(1)
  })

  test('does not blame another program for a change of the desired state', async () => {
    await settle()
    target.desired = [1]
    reconciler.invalidate('our own write')
    reconciler.wake()
    expect(await settle()).toBe('observe, apply 1')
    expect(reconciler.status.drifts).toBe(0)
  })

  test('does not blame another program for a change that the read finds before its event', async () => {
    await settle()
    Object.assign(target, { desired: [1], hasNewInputs: true })
    reconciler.invalidate('our own write')
    expect(await settle()).toBe('observe, apply 1')
    expect(reconciler.status.drifts).toBe(0)
  })

  test('does not count a refresh as drift', async () => {
    await settle()
    reconciler.refresh()
    expect(await settle()).toBe('observe')
    expect(reconciler.status.drifts).toBe(0)
  })

  test('polls every 10 s and repairs drift', async () => {
    target.desired = [1]
    await settle()
    expect(await settle(POLL_MS - 1)).toBe('')
    expect(await settle(1)).toBe('poll')
    target.kernel.clear()
    expect(await settle(POLL_MS)).toBe('poll, observe, apply 1')
    expect(logged).toContain('"found":"poll"')
  })

  test('rereads a target without checks of its own every five minutes', async () => {
    Object.assign(target, { desired: [1], poll: undefined, audit: undefined })
    reconciler = new Reconciler(testContext(clock), target, SETTINGS)
    await settle()
    expect(await settle(AUDIT_MS)).toBe('observe')
    target.kernel.clear()
    expect(await settle(AUDIT_MS - 1)).toBe('')
    expect(await settle(1)).toBe('observe, observe, apply 1')
    expect(reconciler.status.drifts).toBe(1)
  })

  test('audits on request, also if an audit is running', async () => {
    target.checkCostMs = 10
    await settle()
    reconciler.auditSoon()
    expect(await settle()).toBe('audit')
    reconciler.auditSoon()
    expect(await settle(20)).toBe('audit')
  })

  test('polls and audits even under continuous wake-ups', async () => {
    await settle()
    for (let elapsedMs = 0; elapsedMs < AUDIT_MS; elapsedMs += 2000) {
      reconciler.wake()
      await clock.advance(2000)
    }
    expect(target.calls.toSorted()).toEqual(['audit', ...Array(30).fill('poll')])
  })

  test('reads the kernel after a poll that failed', async () => {
    target.isCheckBroken = true
    expect(await settle(POLL_MS)).toBe('observe, poll, observe')
    expect(logged).toContain('(poll): unreadable')
  })

  test('backs off on repeated failures, and observes before each attempt', async () => {
    target.desired = [1, 2]
    target.refused = 2
    expect(await settle()).toBe('observe, apply 1 2')
    const waits: number[] = []
    for (let attempt = 0; attempt < 6; attempt++) {
      const startMs = clock.nowMs()
      while (target.calls.length === 0) await clock.advance(1)
      waits.push(clock.nowMs() - startMs)
      expect(target.calls.splice(0).join(', ')).toBe('observe, apply 2')
    }
    waits.forEach((waitMs, failures) => {
      const ceilingMs = Math.min(BACKOFF.maxMs, BACKOFF.baseMs * 2 ** failures)
      expect(waitMs).toBeGreaterThanOrEqual(ceilingMs / 2)
      expect(waitMs).toBeLessThanOrEqual(ceilingMs + 1)
    })
    expect(reconciler.status).toMatchObject({
      isInSync: false,
      failures: 6,
      lastError: { code: 'KERNEL_OPERATION_FAILED' },
    })
  })

  test('is a problem at once in the first round, and later only if it persists', async () => {
    target.isUnreadable = true
    await settle()
    expect(await health.list()).toMatchObject([{ code: 'TUNNEL_SYNC_FAILED' }])
    target.isUnreadable = false
    await settle(BACKOFF.maxMs)
    target.desired = [1]
    target.refused = 1
    reconciler.wake()
    await settle(BACKOFF.baseMs)
    expect(await health.list()).toEqual([])
    await settle(3 * BACKOFF.maxMs)
    expect(await health.list()).toMatchObject([{ message: expect.stringContaining('add 1') }])
  })

  test('resets the backoff after a success', async () => {
    target.desired = [1]
    target.refused = 1
    await settle(3000)
    target.refused = undefined
    await settle(1000)
    expect(reconciler.status).toMatchObject({ isInSync: true, failures: 0 })
    expect(reconciler.status.lastError).toBeUndefined()
    target.desired = [1, 2]
    target.refused = 2
    reconciler.wake()
    await settle()
    expect(reconciler.status).toMatchObject({
      failures: 0,
      lastError: { code: 'KERNEL_OPERATION_FAILED' },
    })
    expect(await settle(BACKOFF.baseMs)).toContain('apply 2')
  })

  test('applies nothing while observing fails', async () => {
    target.desired = [1]
    target.isUnreadable = true
    expect(await settle()).toBe('observe')
    expect(reconciler.status.isInSync).toBe(false)
    target.isUnreadable = false
    expect(await settle(BACKOFF.baseMs)).toBe('observe, apply 1')
  })

  test('stops when aborted, both while idle and during backoff', async () => {
    await settle()
    abort.abort()
    await running
    expect(clock.sleeperCount).toBe(0)
    target.isUnreadable = true
    const other = new AbortController()
    reconciler.refresh()
    const again = reconciler.run(other.signal)
    await settle()
    expect(clock.sleeperCount).toBe(1)
    other.abort()
    await again
    expect(clock.sleeperCount).toBe(0)
  })
})

test('batches changes during a pause after a round, unless a caller waits for them', async () => {
  const clock = new VirtualClock()
  const target = Object.assign(new Numbers(clock), { pauseAfterRoundMs: () => 200 })
  const paced = new Reconciler(testContext(clock), target, SETTINGS)
  const stop = new AbortController()
  const running = paced.run(stop.signal)
  for (const desired of [[], [1], [1, 2]]) {
    target.desired = desired
    paced.wake()
    await clock.advance(50)
  }
  expect([...target.kernel]).toEqual([])
  await clock.advance(60)
  expect(target.calls.filter((call) => call.startsWith('apply'))).toEqual(['apply 1 2'])
  target.desired = [1, 2, 3]
  await paced.waitUntilApplied()
  expect([...target.kernel]).toEqual([1, 2, 3])
  stop.abort()
  await running
})
