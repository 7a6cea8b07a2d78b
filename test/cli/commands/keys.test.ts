import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { testDirectory } from '../../context.ts'
import { navstar } from '../run-navstar.ts'

test('keys revoke lists each full node id once, next to an existing key file', async () => {
  const file = join(testDirectory(), 'keys.json')
  const [first, second] = ['a'.repeat(32), 'b'.repeat(32)]
  const revoke = async (node: string) =>
    (await navstar('cluster', 'keys', 'revoke', node, '--file', file)).status
  expect(await revoke(first)).not.toBe(0)
  await navstar('cluster', 'keys', 'add', '--file', file)
  expect(await revoke('aaaaaaaa')).not.toBe(0)
  for (const node of [first, second, first]) expect(await revoke(node)).toBe(0)
  expect(readFileSync(`${file}.revoked`, 'utf8')).toBe(`${first}\n${second}\n`)
})
