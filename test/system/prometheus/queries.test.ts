/** Checks dashboards, alert rules and dcos-net's metric names against the metric definitions. */
import { readFileSync } from 'node:fs'
import { Registry } from 'prom-client'
import { expect, test } from 'vitest'
import { renderDashboards } from '../../../dev/dashboards/dashboards.ts'
import { collectMetrics } from '../../../dev/reference-docs.ts'
import { DCOS_ALIASES } from '../../../src/api/prometheus/dcos-aliases.ts'
import { collectFamilies } from '../../../src/base/metrics.ts'
import { registerProcess } from '../../../src/daemon/metrics.ts'
import { requireFeature } from '../../feature.ts'
import { promtool, yamlFile } from './promtool.ts'
import { RULES } from './rules.ts'

interface Query {
  readonly expr: string
  readonly legendFormat?: string
}

const registry = new Registry()
registerProcess(registry, 0)
const ofProcess = (await collectFamilies(registry)).map((family) => ({
  ...family,
  labels: [],
}))
const metrics = [...(await collectMetrics()), ...ofProcess]
const known = new Map([
  ['up', { help: '', labels: ['job', 'instance'] }],
  ['ALERTS', { help: 'firing', labels: ['job', 'alertname', 'alertstate'] }],
])
for (const { name, help, type, labels: own } of metrics) {
  const labels = [...own, 'job', 'instance']
  known.set(name, { help, labels })
  if (type === 'histogram') known.set(`${name}_bucket`, { help, labels: [...labels, 'le'] })
}

function queriesOf(dashboard: string): readonly Query[] {
  const {
    panels,
    templating,
  }: { panels: { targets?: Query[] }[]; templating: { list: { query: string }[] } } = JSON.parse(
    dashboard.replaceAll('$__rate_interval', '1m'),
  )
  const choices = templating.list.slice(1).map(({ query }) => ({
    expr: query.replace(/^label_values\((.*), (\w+)\)$/, 'sum by ($2) ($1)'),
  }))
  return [...choices, ...panels.flatMap(({ targets = [] }) => targets)]
}

const queries: readonly Query[] = [
  ...renderDashboards().flatMap(([, text]) => queriesOf(text)),
  ...RULES.map(({ expr, annotations }) => ({ expr, legendFormat: annotations.summary })),
  ...Object.values(DCOS_ALIASES)
    .flatMap((names) => Object.values(names))
    .map(({ from, only, labels = {} }) => {
      const matcher = only ? `${only[0]}=~"${only.slice(1).join('|')}"` : ''
      return { expr: `sum by (${Object.values(labels)}) (${from}{${matcher}})` }
    }),
]

const GROUPING = /\b(?:by|on) \((.*?)\)/g
/** Matches a metric name, as opposed to an operator or function, with its label matchers. */
const SELECTOR = /\b(?!(?:or|and|unless|offset)\b)([a-z]\w*|ALERTS)\b(?!\s*\()(?:\{(.*?)\})?/g

/**
 * Returns the query's undefined metrics, labels and label values. Help texts list the valid values.
 */
function unknownIn({ expr, legendFormat = '' }: Query): readonly string[] {
  const unknown: string[] = []
  const present: string[] = []
  for (const [, name = '', matchers = ''] of expr.replaceAll(GROUPING, '').matchAll(SELECTOR)) {
    const metric = known.get(name)
    if (metric === undefined) return [name]
    present.push(...metric.labels)
    for (const [, label = '', values = ''] of matchers.matchAll(/(\w+)[=!~]+"(.*?)"/g)) {
      if (!metric.labels.includes(label)) unknown.push(label)
      if (label === 'job' || label === 'alertname' || values === `$${label}`) continue
      unknown.push(...values.split('|').filter((value) => !metric.help.split(/\W/).includes(value)))
    }
  }
  const lists = [...expr.matchAll(GROUPING), ...legendFormat.matchAll(/(?:\{\{|\$labels\.)(\w+)/g)]
  const used = lists.flatMap(([, list]) => list?.match(/\w+/g) ?? [])
  return [...unknown, ...used.filter((label) => !present.includes(label))]
}

test('every metric, label and label value in a query exists', () => {
  expect(
    queries.flatMap((query) => unknownIn(query).map((name) => `${name}: ${query.expr}`)),
  ).toEqual([])
})

test('detects an unknown metric, label or label value', () => {
  expect(unknownIn({ expr: 'up or rate(navstr_total[1m])' })).toEqual(['navstr_total'])
  const expr = 'sum by (zone) (navstar_gossip_members{kind="dead", state=~"dead|gone"})'
  expect(unknownIn({ expr, legendFormat: '{{host}}' })).toEqual(['kind', 'gone', 'zone', 'host'])
})

test('every query parses', async (ctx) => {
  await requireFeature(ctx, 'prometheus')
  const rules = queries.map(({ expr }, index) => ({ record: `query${index}`, expr }))
  expect(promtool(['check', 'rules', yamlFile({ groups: [{ name: 'all', rules }] })])).toBe('')
})

test('every metric follows the naming conventions, including those absent on a healthy daemon', async (ctx) => {
  await requireFeature(ctx, 'prometheus')
  const texts = metrics.map(({ name, help, type, labels }) => {
    const series = `${name}${type === 'histogram' ? '_count' : ''}{${labels.map((label) => `${label}="a"`)}}`
    return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${series} 1\n`
  })
  expect(promtool(['check', 'metrics'], texts.join(''))).toBe('')
})

test('the shipped dashboards match their generator (else run: node dev/write-docs.ts)', () => {
  for (const [file, text] of renderDashboards())
    expect(readFileSync(new URL(`../../../monitoring/${file}`, import.meta.url), 'utf8')).toBe(text)
})
