import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { createLog, formatLogLine, LOG_LEVELS, type LogLevel } from '../../src/base/log.ts'

function openMemoryLog(level: LogLevel) {
  const lines: Record<string, unknown>[] = []
  const log = createLog(level, { write: (line: string) => lines.push(JSON.parse(line)) })
  return { log, lines }
}

test('a line is JSON with a constant message and its fields', () => {
  const { log, lines } = openMemoryLog('info')
  log.info('state changed', { vips: 3 })
  expect(lines).toMatchObject([{ msg: 'state changed', vips: 3, time: expect.any(String) }])
})

test.for(LOG_LEVELS.map((level, index) => [level, index] as const))(
  'the level %s leaves out the ones below',
  ([level, below]) => {
    const { log, lines } = openMemoryLog(level)
    for (const name of LOG_LEVELS) log[name](name)
    expect(lines.map(({ msg }) => msg)).toEqual(LOG_LEVELS.slice(below))
  },
)

test('a child logger adds its component to each line', () => {
  const { log, lines } = openMemoryLog('debug')
  log.child('dns').warn('degraded')
  expect(lines).toMatchObject([{ component: 'dns', msg: 'degraded' }])
})

test('an error is logged with its code, hint and effect', () => {
  const { log, lines } = openMemoryLog('debug')
  log.error('failed', { error: new NavstarError('TASK_INVALID', { attempt: 'read task t' }) })
  log.error('failed', { error: new Error('plain') })
  expect(lines).toMatchObject([
    { error: { code: 'TASK_INVALID', effect: 'none', hint: expect.any(String) } },
    { error: { message: 'plain', stack: expect.any(String) } },
  ])
})

test.for([
  ['control characters', 'a\n<3>forged\r\u001b[2J\u009b2J\u0085\u2028\u202e\u007f'],
  ['a long string', `${'é'.repeat(100_000)}<3>forged`],
  ['a long list', Array<string>(50_000).fill('<3>forged')],
] as const)(
  'a field with %s yields one printable line that journald does not split',
  ([, task]) => {
    const lines: string[] = []
    createLog('info', { write: (line: string) => lines.push(line) }).warn('ignored', { task })
    expect(lines).toEqual([expect.stringMatching(/^[ -~é…]+\n$/)])
    expect(Buffer.byteLength(lines.join())).toBeLessThan(48 * 1024)
    expect(JSON.parse(lines.join())).toMatchObject({ msg: 'ignored' })
  },
)

test('the text format has the level, the fields and the hint on one line that no field can forge', () => {
  const lines: string[] = []
  const write = (line: string) => lines.push(formatLogLine(line, { hasTime: false }))
  const error = new NavstarError('NOT_READY', {
    attempt: 'ask',
    message: 'too early',
    hint: 'Wait.',
  })
  createLog('info', { write })
    .child('dns')
    .warn('failed', { count: 2, task: 'a\n<3>\u009b', error })
  expect(lines).toEqual([
    'WARN  dns: failed count=2 task="a\\n<3>\\u009b" error="too early" code=NOT_READY hint=Wait.\n',
  ])
})
