import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { runLoop } from '../../src/base/health.ts'
import { PROBLEMS } from '../../src/base/problem-codes.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'

function open() {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const codes = async () => (await ctx.health.list()).map(({ code }) => code)
  return { clock, ctx, health: ctx.health, codes }
}

test('a loop is a problem from its second failed step until its next success', async () => {
  const { clock, ctx, health, codes } = open()
  let [steps, changes] = [0, 0]
  health.onChange(() => changes++)
  runLoop(ctx, { code: 'HOST_READ_FAILED', pause: 5000 }, () => {
    if (++steps <= 2) throw new Error('EIO')
  })
  await clock.advance(4000)
  expect(await codes()).toEqual([])
  await clock.advance(2000)
  expect(await health.list()).toMatchObject([
    { message: expect.stringContaining('EIO'), sinceMs: clock.wallMs() - 6000 },
  ])
  await clock.advance(5000)
  expect([await codes(), changes]).toEqual([[], 2])
})

test('the success of one subject does not clear the failure of another', async () => {
  const { health } = open()
  for (const subject of ['a', 'b']) health.set('API_PORT_TAKEN', 'taken', { subject })
  health.clear('API_PORT_TAKEN', 'a')
  expect(await health.list()).toMatchObject([{ message: expect.stringMatching(/^b: /) }])
})

test('a consequence is hidden only in a list that shows its cause', async () => {
  const { health, codes } = open()
  for (const code of ['CLOCK_SKEWED', 'ALLOCATION_FAILED', 'NOT_JOINED'] as const)
    health.watch(code, () => 'cause')
  expect(await codes()).toEqual(['NOT_JOINED', 'CLOCK_SKEWED'])
  expect(await health.list(['ALLOCATION_FAILED'])).toHaveLength(1)
})

test('a watch that throws is a problem', async () => {
  const { health } = open()
  health.watch('RANGE_IN_USE', () => expect.fail('broken'))
  expect(await health.list()).toMatchObject([{ code: 'RANGE_IN_USE', message: 'broken' }])
})

test('the hint of a cause is used unless it is generic', async () => {
  const { health } = open()
  health.watch('POLICY_SYNC_FAILED', () => [
    new NavstarError('KERNEL_OPERATION_FAILED', { attempt: 'add' }),
    new NavstarError('KERNEL_OPERATION_FAILED', { attempt: 'add', hint: 'specific' }),
  ])
  expect((await health.list()).map(({ hint }) => hint)).toEqual([
    PROBLEMS.POLICY_SYNC_FAILED.hint,
    'specific',
  ])
})

test.for([
  { count: 10, intervalMs: 100, isProblem: false },
  { count: 3, intervalMs: 5000, isProblem: false },
  { count: 10, intervalMs: 1_800_000, isProblem: false },
  { count: 100, intervalMs: 100, isProblem: true },
  { count: 4, intervalMs: 60_000, isProblem: true },
])(
  '$count repairs at intervals of $intervalMs ms are a problem: $isProblem',
  async ({ count, intervalMs, isProblem }) => {
    const { clock, health, codes } = open()
    for (let index = 0; index < count; index++) {
      await clock.advance(intervalMs)
      health.addRepair('edited')
    }
    expect(await codes()).toEqual(isProblem ? ['REPAIRS_RECURRING'] : [])
    await clock.advance(Math.max(30_000, 3 * intervalMs))
    expect(await codes()).toEqual([])
  },
)
