/** The format of `dataplane.json`, which daemons of different versions must read and write alike. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { OperatorSelectedDataplaneFile } from '../../../src/l4lb/dataplane/select.ts'
import { testDirectory } from '../../context.ts'

test('writes dataplane.json byte for byte as d0d424b does', async () => {
  const directory = testDirectory()
  await new OperatorSelectedDataplaneFile(directory).write('nftables')
  expect(readFileSync(join(directory, 'dataplane.json'), 'utf8')).toBe('{"dataplane":"nftables"}')
})

test.each([
  ['{"dataplane":"nftables"}', 'nftables'],
  ['{"dataplane":"ipvs","unknown":1}', 'ipvs'],
  ['{"dataplane":"auto"}', undefined],
  ['{}', undefined],
  ['null', undefined],
  ['{"dataplane":', undefined],
])('reads %s as %s', async (content, expected) => {
  const directory = testDirectory()
  writeFileSync(join(directory, 'dataplane.json'), content)
  expect(await new OperatorSelectedDataplaneFile(directory).read()).toBe(expected)
})
