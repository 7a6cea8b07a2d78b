import { expect, test, vi } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { MESOS_DEFAULTS } from '../../../src/discovery/config.ts'
import type { AgentCaller } from '../../../src/discovery/mesos/client.ts'
import { watchCniFlags } from '../../../src/discovery/mesos/mesos.ts'
import { tickClock } from '../../tick-clock.ts'

const NO_FLAGS = {
  contentType: 'application/json',
  contentEncoding: '',
  body: Buffer.from(JSON.stringify({ type: 'GET_FLAGS', get_flags: { flags: [] } })),
} as Awaited<ReturnType<AgentCaller>>

test.for([
  { code: 'MESOS_UNREACHABLE', later: [{ code: 'MESOS_RESTART_NEEDED' }] },
  { code: 'MESOS_FORBIDDEN', later: [] },
] as const)('asks for the flags again unless access is denied: $code', async ({ code, later }) => {
  const ctx = withHealth({ clock: tickClock, log: silentLog, scope: new Scope(() => undefined) })
  const call = vi
    .fn<AgentCaller>()
    .mockRejectedValueOnce(new NavstarError(code, { attempt: 'GET_FLAGS' }))
    .mockResolvedValue(NO_FLAGS)
  watchCniFlags(ctx, MESOS_DEFAULTS, {
    agent: { status: { state: 'current' } },
    call,
    findUnit: () => 'mesos-agent',
  })
  expect(await ctx.health.list()).toEqual([])
  expect(await ctx.health.list()).toMatchObject(later)
})
