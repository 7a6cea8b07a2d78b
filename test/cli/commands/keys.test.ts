import { join } from 'node:path'
import { expect, test } from 'vitest'
import { testDirectory } from '../../context.ts'
import { navstar } from '../run-navstar.ts'

test('keys add creates a key file once, and keys list shows its key', async () => {
  const file = join(testDirectory(), 'keys.json')
  const run = (verb: string) => navstar('cluster', 'keys', verb, '--file', file)
  expect((await run('list')).status).not.toBe(0)
  const { stdout } = await run('add')
  expect(stdout).toMatch(/^[0-9a-f]{8} {2}in use$/)
  expect([(await run('add')).stdout, (await run('list')).stdout]).toEqual([stdout, stdout])
})
