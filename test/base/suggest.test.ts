import { expect, test } from 'vitest'
import { suggestName } from '../../src/base/suggest.ts'

const NAMES = ['status', 'services', 'web', 'db', 'postgres']

test.each([
  ['stauts', 'status'],
  ['service', 'services'],
  ['wbe', 'web'],
  ['WEB', 'web'],
  ['dbb', 'db'],
  ['postgress', 'postgres'],
  ['mq', undefined],
  ['fly', undefined],
  ['', undefined],
])('the suggestion for %j is %s', (input, expected) => {
  expect(suggestName(input, NAMES)).toBe(expected)
})

test('prefers the closest candidate', () => {
  expect(suggestName('web-12', ['web-345', 'web-34', 'web-13'])).toBe('web-13')
})
