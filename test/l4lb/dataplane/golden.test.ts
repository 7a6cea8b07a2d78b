/** The format of `plane.json`, which daemons of different versions must read and write alike. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { OperatorSelectedDataplaneFile } from '../../../src/l4lb/dataplane/select.ts'
import { testDirectory } from '../../context.ts'

test('writes plane.json byte for byte as d0d424b does', async () => {
  const directory = testDirectory()
  await new OperatorSelectedDataplaneFile(directory).write('nftables')
  expect(readFileSync(join(directory, 'plane.json'), 'utf8')).toBe('{"plane":"nftables"}')
})

test.each([
  ['{"plane":"nftables"}', 'nftables'],
  ['{"plane":"ipvs","unknown":1}', 'ipvs'],
  ['{"plane":"auto"}', undefined],
  ['{}', undefined],
  ['null', undefined],
  ['{"plane":', undefined],
])('reads %s as %s', async (content, expected) => {
  const directory = testDirectory()
  writeFileSync(join(directory, 'plane.json'), content)
  expect(await new OperatorSelectedDataplaneFile(directory).read()).toBe(expected)
})
