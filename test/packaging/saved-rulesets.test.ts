import { globSync, readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { BOUNDARY_TABLES } from '../../src/overlay/policy/boundary-rules.ts'

test('navstar-nftables.service removes every table of navstar, and none of the operator', () => {
  const unit = readFileSync('packaging/units/navstar-nftables.service', 'utf8')
  const pattern = new RegExp(/"TABLE=(.*)"/.exec(unit)?.[1] ?? '')
  const sources = globSync('src/**/*.ts').map((path) => readFileSync(path, 'utf8'))
  const names = [...sources.join('').matchAll(/TABLE(?:_NAME)? = '(navstar.*)'/g)].map(
    ([, name]) => name,
  )
  expect(names.length).toBeGreaterThan(7)
  for (const table of [
    ...names.map((name) => `inet ${name}`),
    'bridge navstar-ports',
    ...Object.values(BOUNDARY_TABLES),
  ])
    expect(`table ${table} {`).toMatch(pattern)
  expect('table inet navstar-own {').not.toMatch(pattern)
})
