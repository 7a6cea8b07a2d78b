import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { expect, it } from 'vitest'
import { firstLine, testbedCommand } from '../../../testbed/host/host-process.ts'
import { requireFeature } from '../../feature.ts'
import { findLeaks, findLeaksAfterCleanup, parseSandboxId } from './demo-leaks.ts'

it.for([
  { signal: 'SIGINT', when: 'while it starts' },
  { signal: 'SIGKILL', when: 'when its daemon runs' },
] as const)('a demo leaks nothing if it receives $signal $when', async ({ signal, when }, ctx) => {
  await requireFeature(ctx, 'root')
  const [command = '', ...args] = testbedCommand('main.ts', '--hosts', '1', '--verbose')
  const demo = spawn(command, args, { stdio: ['ignore', 'pipe', 'inherit'] })
  const id = parseSandboxId(await firstLine(demo, '  host h1'))
  if (when === 'when its daemon runs') await firstLine(demo, 'the daemons are cluster')
  expect(await findLeaks(id)).not.toEqual([])
  const exited = once(demo, 'exit')
  demo.kill(signal)
  await exited
  expect(await findLeaksAfterCleanup(id)).toEqual([])
})
