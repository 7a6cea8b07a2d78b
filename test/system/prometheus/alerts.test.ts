import { readFileSync } from 'node:fs'
import { expect, type TestContext, test } from 'vitest'
import { requireFeature } from '../../feature.ts'
import { promtool, yamlFile } from './promtool.ts'
import { RULES, RULES_PATH } from './rules.ts'

/**
 * Samples at one-minute intervals in promtool's notation: `5+2x40` starts at 5 and adds 2, 40
 * times.
 */
type Series = Readonly<Record<string, string>>

const stays = (value: number) => `${value}+0x40`
const grows = (perMinute: number) => `0+${perMinute}x40`
const briefly = (value: number) => `0+0x9 ${value} ${value} 0+0x28`
const ONCE = '0+0x9 1+0x30'

const ALIVE = 'navstar_gossip_members{state="alive"}'
const UNMANAGED = 'navstar_gossip_members{state="unmanaged"}'
const DEAD = 'navstar_gossip_members{state="dead"}'
const OK = 'navstar_cluster_state{state="ok"}'
const CRITICAL = 'navstar_cluster_state{state="critical"}'
const check = (part: string) => `navstar_daemon_problems{part="${part}"}`
const DEGRADED = 'navstar_cluster_services{health="degraded"}'
const SERVFAIL = 'navstar_dns_responses_total{rcode="SERVFAIL"}'
const ANSWERED = 'navstar_dns_responses_total{rcode="NOERROR"}'

/** A healthy node, with the noise of a restart and a deployment. */
const HEALTHY: Series = {
  up: '1+0x9 0 1+0x29',
  process_start_time_seconds: ONCE,
  [ALIVE]: stays(3),
  [UNMANAGED]: briefly(1),
  [DEAD]: briefly(2),
  'navstar_gossip_members{state="left"}': stays(50),
  'navstar_cluster_services{health="healthy"}': stays(9),
  [OK]: '1+0x9 0 0 1+0x28',
  [CRITICAL]: briefly(1),
  [DEGRADED]: briefly(3),
  [check('vips')]: briefly(1),
  navstar_l4lb_backend_connections_total: grows(6000),
  navstar_l4lb_backend_failures_total: grows(60),
  navstar_l4lb_failures_total: ONCE,
  navstar_l4lb_drifts_total: ONCE,
  navstar_daemon_conntrack_entries: briefly(990),
  navstar_daemon_conntrack_entries_limit: stays(1000),
  'navstar_dns_addresses{state="absent"}': stays(1),
  [ANSWERED]: grows(6000),
  [SERVFAIL]: grows(60),
  navstar_overlay_unreachable_peers: briefly(1),
  'navstar_cni_calls_total{verb="ADD",outcome="done"}': grows(5),
  'navstar_cni_calls_total{verb="ADD",outcome="NOT_READY"}': ONCE,
}

/** Each entry is the series that change on every node, followed by all alerts that must fire. */
const TROUBLES: readonly (readonly [Series, ...alerts: string[]])[] = [
  [{ [CRITICAL]: stays(1), [OK]: stays(0) }, 'ClusterCritical'],
  [{ [DEGRADED]: stays(40) }, 'ServicesDegraded'],
  [{ navstar_l4lb_backend_failures_total: grows(600) }, 'ConnectionsFailing'],
  [{ [DEAD]: stays(2) }, 'NodesUnreachable', 'ManyNodesUnreachable'],
  [{ navstar_daemon_conntrack_entries: stays(900) }, 'ConntrackNearlyFull'],
  [{ [UNMANAGED]: stays(1) }, 'NodesUnmanaged'],
  [{ [DEAD]: stays(2), [ALIVE]: stays(98) }, 'NodesUnreachable'],
  [{ up: stays(0) }, 'ScrapesFailing', 'MetricsMissing'],
  [{ process_start_time_seconds: grows(60) }, 'DaemonsRestarting'],
  [{ navstar_l4lb_failures_total: grows(2) }, 'ProgrammingFails'],
  [{ navstar_overlay_policy_failures_total: grows(2) }, 'ProgrammingFails'],
  [{ navstar_l4lb_drifts_total: grows(1), navstar_overlay_drifts_total: grows(1) }, 'KernelEdited'],
  [{ 'navstar_dns_addresses{state="failed"}': stays(3) }, 'DnsNotListening'],
  [{ [SERVFAIL]: grows(600) }, 'DnsFailing'],
  [{ navstar_overlay_unreachable_peers: stays(1) }, 'TunnelsBroken'],
  [
    { 'navstar_cni_calls_total{verb="ADD",outcome="NOT_READY"}': grows(1) },
    'ContainersNotAttached',
  ],
  [{ navstar_cluster_joined: stays(0) }, 'NodesNotJoined'],
  [{ [check('docker')]: stays(1) }, 'NodesUnhealthy'],
  [{ [OK]: stays(0) }, 'Unhealthy'],
]

/**
 * Builds a promtool test: of the given severity, exactly these alerts fire once within 40 minutes.
 */
function scenario(nodes: readonly Series[], alerts: readonly string[], severity = '.*'): object {
  const series = nodes.flatMap((node, index) =>
    Object.entries(node).map(([selector, values]) => {
      const [name, labels = '}'] = selector.split('{')
      return { series: `${name}{job="navstar",instance="h${index}",${labels}`, values }
    }),
  )
  const fired = `max_over_time(ALERTS{alertstate="firing",severity=~"${severity}"}[1h])`
  const samples = alerts.map((alert) => ({ labels: `{alertname="Navstar${alert}"}`, value: 1 }))
  const query = { expr: `count by (alertname) (${fired})`, eval_time: '40m', exp_samples: samples }
  return { interval: '1m', input_series: series, promql_expr_test: [query] }
}

const times = (count: number, node: Series): Series[] => Array(count).fill(node)

function oneDeadOf(count: number): readonly Series[] {
  const others = {
    [ALIVE]: stays(count - 1),
    [DEAD]: stays(1),
    [DEGRADED]: stays(30),
    up: stays(1),
  }
  return [{ up: stays(0) }, ...times(count - 1, others)]
}

const QUIET: Series = {
  ...HEALTHY,
  [ANSWERED]: grows(1),
  [SERVFAIL]: grows(1),
  navstar_l4lb_backend_connections_total: grows(1),
  navstar_l4lb_backend_failures_total: grows(1),
}
const CUT_OFF: Series = {
  ...HEALTHY,
  [ALIVE]: stays(1),
  [DEAD]: stays(2),
  [CRITICAL]: stays(1),
  [OK]: stays(0),
  [check('gossip')]: stays(2),
}

/**
 * The absence of alerts is checked every minute. Firing alerts use a longer step, which is faster.
 */
async function expectToPass(ctx: TestContext, step: string, tests: readonly object[]) {
  await requireFeature(ctx, 'prometheus')
  const file = yamlFile({ rule_files: [RULES_PATH], evaluation_interval: step, tests })
  expect(promtool(['test', 'rules', file])).toBe('')
}

test('a healthy cluster raises no alert, whether busy or idle', async (ctx) => {
  const tests = [HEALTHY, QUIET].map((node) => scenario(times(3, node), []))
  await expectToPass(ctx, '1m', tests)
})

test('a problem on all nodes raises its alert once, and no other alert', async (ctx) => {
  const tests = TROUBLES.map(([series, ...alerts]) =>
    scenario(times(3, { ...HEALTHY, ...series }), alerts),
  )
  await expectToPass(ctx, '10m', tests)
})

test('a failing verdict on a single node raises one alert, whatever its cause', async (ctx) => {
  const cases: readonly (readonly [Series, string])[] = [
    [{ [OK]: stays(0) }, 'Unhealthy'],
    [{ [OK]: stays(0), [CRITICAL]: stays(1) }, 'Unhealthy'],
    [{ [OK]: stays(0), [check('dns')]: stays(2) }, 'NodesUnhealthy'],
    [{ [check('dns')]: '1 0 '.repeat(20), [check('state')]: '0 1 '.repeat(20) }, 'Unhealthy'],
  ]
  const tests = cases.map(([series, alert]) =>
    scenario([{ ...HEALTHY, ...series }, HEALTHY, HEALTHY], [alert]),
  )
  await expectToPass(ctx, '1m', tests)
})

test('one dead host out of 1,000 raises three alerts', async (ctx) => {
  const alerts = ['NodesUnreachable', 'ScrapesFailing', 'ServicesDegraded']
  await expectToPass(ctx, '20m', [scenario(oneDeadOf(1000), alerts)])
})

test('a single dead or partitioned host does not page', async (ctx) => {
  const others = times(2, { ...HEALTHY, [ALIVE]: stays(2), [DEAD]: stays(1) })
  const tests = [oneDeadOf(3), [CUT_OFF, ...others]].map((nodes) => scenario(nodes, [], 'critical'))
  await expectToPass(ctx, '1m', tests)
})

test('every alert fires in a test', () => {
  const tested = TROUBLES.flatMap(([, ...alerts]) => alerts.map((alert) => `Navstar${alert}`))
  expect(new Set(tested)).toEqual(new Set(RULES.map(({ alert }) => alert)))
})

test('every alert links to a runbook section with checks and actions', () => {
  const runbook = readFileSync(
    new URL('../../../docs/reference/runbook.md', import.meta.url),
    'utf8',
  )
  const sections = runbook.split('\n## ').slice(1)
  expect(sections.map((text) => text.split('\n')[0])).toEqual(RULES.map(({ alert }) => alert))
  for (const text of sections) expect(text).toMatch(/\*\*Check:\*\*.+\*\*Do:\*\*/s)
  for (const { alert, annotations } of RULES)
    expect(annotations.runbook).toBe(`docs/reference/runbook.md#${alert.toLowerCase()}`)
})
