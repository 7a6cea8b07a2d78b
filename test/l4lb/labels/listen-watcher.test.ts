import { expect, onTestFinished, test } from 'vitest'
import { ListenWatcher } from '../../../src/l4lb/labels/listen-watcher.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import { taskKeyOf } from '../../../src/model/task.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { ip, port } from '../records.ts'

const TASK = taskKeyOf('docker', 'web')
const at = (address: string, number = 80): Endpoint => ({
  address: ip(address),
  port: port(number),
})
const PORT = [at('9.0.0.2'), at('fd01::2')]

/** `listeners` stands for the namespace of 9.0.0.2, and undefined for one that cannot be read. */
async function watch(listeners: Endpoint[] | undefined, endpoints = PORT) {
  const clock = new VirtualClock()
  const reads: string[] = []
  const namespace = { isGone: false }
  const watcher = new ListenWatcher(clock, {
    locate: async () => new Map([[ip('9.0.0.2'), ['web']]]),
    read: async (path) => {
      reads.push(path)
      return namespace.isGone ? undefined : listeners
    },
  })
  const abort = new AbortController()
  onTestFinished(() => abort.abort())
  watcher.run(abort.signal).catch(() => undefined)
  watcher.watch(TASK, [endpoints], 'unread')
  const after = (ms: number) =>
    clock.advance(ms).then(() => watcher.stateOf(TASK, endpoints)?.state)
  await after(0)
  return { after, reads, watcher, namespace }
}

test.for([
  [at('0.0.0.0'), 'open'],
  [at('::'), 'open'],
  [at('9.0.0.2'), 'open'],
  [at('127.0.0.1'), 'closed'],
  [at('0.0.0.0', 81), 'closed'],
] as const)('with a listener at %o, a port is %s', async ([listener, state]) => {
  expect(await (await watch([listener])).after(0)).toBe(state)
})

test('a port without a readable namespace is unknown', async () => {
  expect(await (await watch(undefined)).after(0)).toBeUndefined()
  expect(await (await watch([], [at('9.0.0.3')])).after(0)).toBeUndefined()
})

test('a closed port stalls after a minute, opens within 50 ms, and is then left alone', async () => {
  const listeners: Endpoint[] = []
  const { after, reads, watcher } = await watch(listeners)
  expect([await after(59_000), await after(2000)]).toEqual(['closed', 'stalled'])
  listeners.push(at('::'))
  expect(await after(50)).toBe('open')
  const { length } = reads
  watcher.watch(TASK, [PORT], 'closed')
  expect([await after(10_000), reads.length]).toEqual(['open', length])
})

test('a task that exits without having listened is never put into service', async () => {
  const { after, namespace } = await watch([])
  namespace.isGone = true
  expect(await after(1000)).toBe('closed')
})

test('a port counts in the address families in which it listens', async () => {
  const listeners = [at('0.0.0.0')]
  const { after, watcher } = await watch(listeners)
  expect(watcher.stateOf(TASK, PORT)?.families).toEqual([4])
  listeners.push(at('fd01::2'))
  await after(50)
  expect(watcher.stateOf(TASK, PORT)?.families).toEqual([4, 6])
})
