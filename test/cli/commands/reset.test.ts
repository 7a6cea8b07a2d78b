import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { reset } from '../../../src/cli/commands/reset.ts'
import { composeConfig } from '../../../src/config/config.ts'
import { lockStateDirectory } from '../../../src/daemon/state-lock.ts'
import { startTestApi } from '../../api/api-fixture.ts'
import { testContext, testDirectory } from '../../context.ts'
import { LOOPBACK } from '../../loopback.ts'

/** Resets a host with one fake kernel object. Returns the object's fate, followed by any error code. */
async function resetHost(
  isWriting: boolean,
  stateDirectory: string,
  apiAddress = `${LOOPBACK}:9`,
): Promise<string[]> {
  vi.spyOn(console, 'log').mockReturnValue()
  const flags = {
    'state-directory': stateDirectory,
    'admin-listen': apiAddress,
    'docker-host': 'none',
  }
  const args = { values: {}, switches: new Set<string>(), operands: [] }
  const outcome = ['kept']
  await reset(composeConfig({ environment: {}, flags }), args, isWriting, async (_, visit) => {
    await visit({ name: 'table', remove: async () => void outcome.fill('removed') })
    return []
  }).catch(({ code }) => outcome.push(code))
  return outcome
}

test('removes nothing in a preview, or while a daemon has the state directory', async () => {
  const daemon = testContext()
  await lockStateDirectory(daemon, daemon.stateDirectory)
  expect(await resetHost(false, daemon.stateDirectory)).toEqual(['kept'])
  expect(await resetHost(true, daemon.stateDirectory)).toEqual(['kept', 'DAEMON_RUNNING'])
  await daemon.scope.close()
  expect(await resetHost(true, daemon.stateDirectory)).toEqual(['removed'])
})

test.each([
  ['its status', () => ({})],
  ['an error', () => Promise.reject(new Error('starting'))],
])(
  'removes nothing while a daemon with another state directory answers with %s',
  async (_, status) => {
    const { address } = await startTestApi({ '/v1/navstar/status': status })
    expect(await resetHost(true, join(testDirectory(), 'missing'), address)).toEqual([
      'kept',
      'DAEMON_RUNNING',
    ])
  },
)
