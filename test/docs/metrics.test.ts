import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { collectMetrics, renderMetrics } from '../../dev/reference-docs.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/reference/metrics.md'), 'utf8')
const metrics = await collectMetrics()

/** Components whose metric prefix differs from the name of their directory. */
const PREFIXES: Readonly<Record<string, string>> = {
  discovery: '(mesos|daemon_source)',
  monitor: 'cluster',
}

test('docs/reference/metrics.md matches the metric definitions (else run: node dev/write-docs.ts)', () => {
  expect(page).toBe(renderMetrics(metrics))
})

test.for(metrics)(
  '$name follows the naming and help conventions',
  ({ component, name, ...rest }) => {
    expect(name).toMatch(new RegExp(`^navstar_${PREFIXES[component] ?? component}_[a-z0-9_]+$`))
    expect(name.endsWith('_total')).toBe(rest.type === 'counter')
    expect(rest.help.length).toBeGreaterThan(10)
  },
)
