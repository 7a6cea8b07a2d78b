import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { navstar, serveRoutes } from './run-navstar.ts'

const HOSTILE = 'x\nforged\r\u001b[2J\u009b2J\u2028\u202e'
const UNPRINTABLE = /[^\n -~]|^\s*forged/m

test('text from a task or a peer cannot forge a line or a control sequence', async () => {
  const problems = [{ code: 'LABEL_INVALID', message: HOSTILE, hint: HOSTILE }]
  const flag = await serveRoutes({
    '/v1/navstar/networks': () => ({ networks: [], problems }),
    '/v1/navstar/status': () => {
      throw new NavstarError('UNEXPECTED', { attempt: 'ask a peer', message: HOSTILE })
    },
  })
  for (const words of [['networks'], ['networks', '--json'], ['status']]) {
    const { stdout, stderr } = await navstar(...words, flag)
    expect(stdout + stderr).toContain('forged')
    expect(stdout + stderr).not.toMatch(UNPRINTABLE)
  }
})
