import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { watchSources } from '../../src/discovery/problems.ts'
import { TaskSource } from '../../src/discovery/source.ts'
import { testContext } from '../context.ts'

test('a task source is a problem until it responds, and while it fails', async () => {
  const { health, clock, log } = testContext()
  const lastError = new NavstarError('MESOS_UNREACHABLE', { attempt: 'poll' })
  const status = {
    lastSuccessMs: 1,
    staleSinceWallMs: 2,
    consecutiveFailures: 1,
    lastError,
    skipped: [],
  }
  let agentUrl: string | undefined = 'http://127.0.0.1:5051'
  const docker = new TaskSource(clock, log)
  watchSources(health, { agentUrl: () => agentUrl, status: () => status }, { docker })
  const list = async () => (await health.list()).map(({ code, part }) => `${code} ${part}`)
  expect(await list()).toEqual(['SOURCE_FAILED agent', 'SOURCE_LOADING docker'])
  agentUrl = undefined
  docker.succeed('current')
  expect(await list()).toEqual([])
  docker.fail(lastError)
  expect(await list()).toEqual(['SOURCE_FAILED docker'])
})
