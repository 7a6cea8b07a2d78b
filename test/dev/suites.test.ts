import { globSync, readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { INSIDE_GUEST, SUITE_NAMES, SUITES, selectSuites } from '../../dev/suites.ts'

test('every system test file runs in one of the two commands, and no suite is empty', () => {
  const { selections } = selectSuites([], false)
  const both = [...selections, ...selectSuites([], true).selections]
  const files = globSync('test/system/**/*.test.ts').filter((path) => !path.includes(INSIDE_GUEST))
  expect(both.flatMap((selection) => selection.files).sort()).toEqual(files.sort())
  expect(new Set(both.map(({ suite }) => suite))).toEqual(new Set(SUITES))
})

test('the name of a suite does not select the files of other suites', () => {
  expect(selectSuites(['dns']).selections.map(({ suite }) => suite.name)).toEqual(['dns'])
})

test('another word selects files by path, and a word without a match is reported', () => {
  const { selections, unmatched } = selectSuites(['knot', 'clippy', 'dokcer'])
  expect(selections.flatMap(({ files }) => files)).toEqual(['test/system/dns/knot.test.ts'])
  expect(unmatched).toEqual(['dokcer'])
})

test('docs/design/testing.md lists every suite', () => {
  const page = readFileSync('docs/design/testing.md', 'utf8')
  expect(SUITE_NAMES.filter((name) => !page.includes(`| \`${name}\` |`))).toEqual([])
})
