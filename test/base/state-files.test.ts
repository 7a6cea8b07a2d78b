import { existsSync, mkdirSync, readFileSync, rmdirSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { expect, test } from 'vitest'
import {
  assertStateSupported,
  encodeState,
  openStateFile,
  type StateFileName,
} from '../../src/base/state-files.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'

function setUp(name: StateFileName, text?: string) {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const path = join(ctx.stateDirectory, name)
  if (text !== undefined) writeFileSync(path, text)
  const open = () => openStateFile(ctx, name, v.array(v.number()))
  return { ctx, clock, path, open, file: open() }
}

test('the next run reads what was saved, and undefined deletes the file', async () => {
  const { path, open, file } = setUp('drains.json')
  expect(file.status).toBe('missing')
  await file.save([1])
  expect(readFileSync(path, 'utf8')).toBe('{"schema":2,"value":[1]}')
  expect(open().take()).toEqual([1])
  await file.save(undefined)
  expect(existsSync(path)).toBe(false)
})

test('an unchanged value is not written again', async () => {
  const { path, file } = setUp('drains.json', encodeState('drains.json', [1]))
  const { ino } = statSync(path)
  await file.save([1])
  expect(statSync(path).ino).toBe(ino)
})

test.for(['', '\0\0', '[1]', '{"schema":2}', '{"schema":2,"value":["secret"]}', '{"secret'])(
  'a file with %j counts as lost, and is not quoted',
  (text) => {
    const { ctx, file } = setUp('drains.json', text)
    expect([file.status, file.take()]).toEqual(['damaged', undefined])
    expect(ctx.state.losses().map(({ message }) => message)).toEqual([
      expect.stringMatching(/drains\.json.*it is malformed$/),
    ])
    assertStateSupported(ctx.stateDirectory)
  },
)

test('a file of an earlier boot is void, but not lost', async () => {
  const { ctx, file, open } = setUp('mesos-tasks.json', '{"schema":2,"boot":"x","value":[1]}')
  expect([file.status, file.take(), ctx.state.losses()]).toEqual(['expired', undefined, []])
  await file.save([2])
  expect(open().take()).toEqual([2])
})

test('background writes keep their distance, and shutdown writes the last one', async () => {
  const { ctx, clock, open, file } = setUp('vip-names.json')
  const read = () => open().take()
  file.saveSoon(() => [1])
  await expect.poll(() => clock.sleeperCount).toBe(1)
  file.saveSoon(() => [2])
  await clock.advance(999)
  expect(read()).toEqual([1])
  await clock.advance(1)
  await expect.poll(read).toEqual([2])
  file.saveSoon(() => [3])
  await ctx.scope.close()
  expect(read()).toEqual([3])
})

test('a failed background write is reported and retried', async () => {
  const { ctx, clock, path, open, file } = setUp('mesos-tasks.json')
  mkdirSync(path)
  file.saveSoon(() => [1])
  await expect.poll(() => ctx.state.problems()).toHaveLength(1)
  rmdirSync(path)
  await clock.advance(10_000)
  await expect.poll(() => ctx.state.problems()).toEqual([])
  expect(open().take()).toEqual([1])
})

test('a file of another version in the node’s subdirectory is refused', () => {
  const { stateDirectory } = setUp('drains.json').ctx
  mkdirSync(join(stateDirectory, 'ab12'))
  writeFileSync(join(stateDirectory, 'ab12/store.json'), '{"schema":3}')
  expect(() => assertStateSupported(stateDirectory)).toThrow('ab12/store.json')
})

test.for([
  ['counters.json', '{"format":1,"incarnation":1800000064,"version":5}'],
  ['drains.json', '{"schema":1,"value":{}}'],
  ['drains.json', '{"schema":3,"value":{}}'],
] as const)('%s of another version is refused: %s', ([name, text]) => {
  const { ctx } = setUp(name, text)
  expect(() => assertStateSupported(ctx.stateDirectory)).toThrow(
    expect.objectContaining({ code: 'STATE_UNSUPPORTED', hint: expect.stringContaining('mv ') }),
  )
})
