/** Tests `--watch` with the real executable, in a pipe and in a terminal. */
import { expect, test } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { FAKE_CLUSTER_API_ROUTES } from '../../cli/cluster-views.ts'
import { serveRoutes } from '../../cli/run-navstar.ts'
import { requireFeature } from '../../feature.ts'
import { openTerminal, PROGRAM } from './terminal.ts'

test('--watch reports a failure once, continues, and exits quietly when the pipe closes', async () => {
  let asked = 0
  const server = await serveRoutes({
    '/v1/navstar/cluster': () => {
      if (++asked <= 2) throw new NavstarError('ADMIN_UNREACHABLE', { attempt: 'ask' })
      return { asked }
    },
  })
  const pipe = `timeout 60 '${PROGRAM}' status --cluster --watch --json ${server} | head -2`
  const lines = (await execCommand('bash', ['-o', 'pipefail', '-c', pipe])).trim().split('\n')
  expect(lines.map((line) => JSON.parse(line))).toMatchObject([
    { error: { code: 'ADMIN_UNREACHABLE' } },
    { time: expect.any(String), value: { asked: 3 } },
  ])
})

test('top fits the terminal, sorts on a key press, and restores the terminal', async (ctx) => {
  await requireFeature(ctx, 'shells')
  const top = `'${PROGRAM}' top ${'w'.repeat(50)} ${await serveRoutes(FAKE_CLUSTER_API_ROUTES)}`
  const { tmux, shows } = await openTerminal(`echo before; ${top}; echo exit $?; cat`)
  await shows(/^99 services.*p99 ms\n(attempts-w+… +degraded[^\n]+-\n){6}[\d:]+ {2}q quit/s)
  await tmux('resize-window', '-x', '126', '-y', '8')
  await tmux('send-keys', 'f')
  await shows(/p99 ms\n(failures-w{50} .*\n){2}[\d:]+ {2}q quit/)
  await tmux('resize-window', '-x', '80', '-y', '12')
  await tmux('send-keys', 'q')
  await shows(/^before\nexit 0\n+$/)
})
