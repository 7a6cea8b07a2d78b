import { Readable } from 'node:stream'
import { afterEach, expect, test, vi } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import type { ParsedArgs } from '../../src/cli/command.ts'
import { confirm, confirmIfRefused, previewThenApply } from '../../src/cli/confirm.ts'

/** Simulates an operator who passes `--yes`, or types another answer. Returns the arguments. */
function answerWith(answer: string, { uid = 0, redirected = '' } = {}): ParsedArgs {
  const streamOf = (name: string) => ({
    value: Object.assign(Readable.from([`${answer}\n`]), {
      isTTY: name !== redirected,
      write: () => true,
    }),
  })
  vi.stubGlobal(
    'process',
    Object.create(process, {
      stdin: streamOf('stdin'),
      stdout: streamOf('stdout'),
      stderr: streamOf('stderr'),
      getuid: { value: () => uid },
    }),
  )
  return { values: {}, operands: [], switches: new Set(answer === '--yes' ? ['yes'] : []) }
}

afterEach(() => vi.unstubAllGlobals())

test.each([
  ['y', true],
  [' YES ', true],
  ['', false],
  ['n', false],
  ['yesterday', false],
  ['nay', false],
])('the answer %j confirms: %s', async (answer, isConfirmed) => {
  expect(await confirm(answerWith(answer), 'Continue?')).toBe(isConfirmed)
})

test.each(['stdin', 'stdout', 'stderr'])(
  'no answer confirms if %s is not a terminal',
  async (redirected) => {
    expect(await confirm(answerWith('y', { redirected }), 'Continue?')).toBe(false)
  },
)

test.each([
  { answer: 'n', uid: 0, steps: ['preview', 'NOT_CONFIRMED'] },
  { answer: 'y', uid: 0, steps: ['preview', 'apply'] },
  { answer: '--yes', uid: 0, steps: ['apply'] },
  { answer: '--yes', uid: 1000, steps: ['ROOT_NEEDED'] },
])('a change by user $uid with $answer runs $steps', async ({ answer, uid, steps }) => {
  const seen: string[] = []
  await previewThenApply(answerWith(answer, { uid }), async (isWriting) =>
    seen.push(isWriting ? 'apply' : 'preview'),
  ).catch(({ code }) => seen.push(code))
  expect(seen).toEqual(steps)
})

test.each([
  { answer: 'n', code: 'DRAIN_REFUSED', forced: [false] },
  { answer: 'y', code: 'DRAIN_REFUSED', forced: [false, true] },
  { answer: 'y', code: 'NOT_READY', forced: [false] },
  { answer: '--yes', code: 'DRAIN_REFUSED', forced: [true] },
] as const)(
  'after $code and $answer, the requests were forced: $forced',
  async ({ answer, code, forced }) => {
    const send = vi.fn().mockRejectedValue(new NavstarError(code, { attempt: 'drain' }))
    await expect(confirmIfRefused(answerWith(answer), 'DRAIN_REFUSED', send)).rejects.toMatchObject(
      { code },
    )
    expect(send.mock.calls.flat()).toEqual(forced)
  },
)
