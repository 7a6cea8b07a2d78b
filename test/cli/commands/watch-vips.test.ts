import { expect, test } from 'vitest'
import type { VipSummary, VipsView } from '../../../src/api/routes/vips.ts'
import { formatVipEvent, watchVips } from '../../../src/cli/commands/vips.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'

const WEB: VipSummary = {
  name: 'web.marathon.example',
  protocol: 'tcp',
  address: '11.0.0.37:80',
  state: 'pending',
  backends: [{ address: '10.0.0.1:31000', weight: 1, state: 'active' }],
}

function viewOf(...vips: readonly VipSummary[]): VipsView {
  return { dataplane: 'ebpf', isComplete: true, vips, problems: [] }
}

/** Watches a fake daemon that returns these responses in order, and then repeats the last one. */
async function watch(answers: readonly (VipsView | Error)[]) {
  const clock = new VirtualClock()
  const events: Parameters<typeof formatVipEvent>[0][] = []
  let asked = 0
  const ask = async () => {
    const answer = answers[Math.min(asked++, answers.length - 1)]
    if (answer === undefined || answer instanceof Error) throw answer
    return answer
  }
  void (async () => {
    for await (const event of watchVips(ask, clock)) events.push(event)
  })()
  await clock.advance(1000)
  return events
}

/** Formats the events without their timestamps. */
function changes(events: Awaited<ReturnType<typeof watch>>): string[] {
  return events.map((event) => formatVipEvent(event).replace(/^\S+ /, ''))
}

const HEAD = 'tcp 11.0.0.37:80 web.marathon.example'

test('sends a snapshot, then one event per change', async () => {
  const served = { ...WEB, state: 'served' }
  const drained = {
    ...served,
    backends: [
      { address: '10.0.0.1:31000', weight: 0, state: 'draining' },
      { address: '10.0.0.2:31000', weight: 1, state: 'active' },
    ],
  }
  const events = await watch([viewOf(WEB), viewOf(served), viewOf(drained), viewOf()])
  expect(changes(events)).toEqual([
    `+ ${HEAD}  pending`,
    `+ ${HEAD} backend 10.0.0.1:31000  active`,
    `~ ${HEAD}  served`,
    `~ ${HEAD} backend 10.0.0.1:31000  draining`,
    `+ ${HEAD} backend 10.0.0.2:31000  active`,
    `- ${HEAD}  served`,
    `- ${HEAD} backend 10.0.0.1:31000  draining`,
    `- ${HEAD} backend 10.0.0.2:31000  active`,
  ])
})

test('waits for a restarting daemon, and reports the failure once', async () => {
  const events = await watch([viewOf(WEB), new Error('gone'), new Error('gone'), viewOf(WEB)])
  expect(changes(events).slice(2)).toEqual(['! gone'])
})

test('includes a timestamp in each event', async () => {
  const [event] = await watch([viewOf(WEB)])
  const time = '2023-11-14T22:13:20.000Z'
  expect(event).toEqual({ time, change: 'added', what: HEAD, state: 'pending' })
})
