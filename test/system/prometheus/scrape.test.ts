import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { Queries } from '../../../dev/dashboards/queries.ts'
import { cniMetrics } from '../../../src/cni/metrics.ts'
import { registerProcess } from '../../../src/daemon/metrics.ts'
import { dnsMetrics } from '../../../src/dns/metrics.ts'
import type { DnsServerStatus } from '../../../src/dns/server/client.ts'
import { l4lbMetrics } from '../../../src/l4lb/metrics.ts'
import type { ServiceKey } from '../../../src/model/vip.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { fetchUrl, startTestApi } from '../../api/api-fixture.ts'
import { testContext, testDirectory } from '../../context.ts'
import { PROMETHEUS_PROGRAMS, requireFeature } from '../../feature.ts'
import { ip, port } from '../../l4lb/records.ts'
import { promtool, yamlFile } from './promtool.ts'

const ODD_NAME = 'w"é\\b\n→'
const POLL_OPTIONS = { timeout: 60_000, interval: 100 }

/** Between two scrapes 300 connections take up to 1,024 µs, and 100 up to 4,096 µs. */
async function serveMetrics(): Promise<string> {
  const context = testContext()
  let scrapes = 0
  const statistics = async () => {
    scrapes++
    const connectTimes = Array(28)
      .fill(0)
      .with(10, 300 * scrapes)
      .with(12, 100 * scrapes)
    const row = { address: ip('10.0.0.1'), port: port(80), connections: 2 ** 40, connectTimes }
    return new Map([['tcp/11.0.0.1/80' as ServiceKey, [row]]])
  }
  const l4lb = l4lbMetrics(context.registry)
  l4lb.watch({ traffic: { clock: context.clock, statistics, nameOf: () => ODD_NAME } })
  l4lb.applyDuration.observe(0.25)
  const { seconds } = cniMetrics(context.registry)
  seconds.observe({ verb: 'ADD' }, 0.02)
  seconds.observe({ verb: 'DEL' }, 99)
  registerProcess(context.registry, 0)
  return (await startTestApi({}, {}, context)).address
}

type Ask = (query: string) => Promise<{ metric: object; value: number }[]>

async function startPrometheus(target: string): Promise<Ask> {
  const job = {
    job_name: 'navstar',
    scrape_interval: '500ms',
    static_configs: [{ targets: [target] }],
  }
  const child = spawn(join(PROMETHEUS_PROGRAMS, 'prometheus'), [
    `--config.file=${yamlFile({ scrape_configs: [job] })}`,
    `--storage.tsdb.path=${testDirectory()}`,
    '--web.listen-address=127.0.0.1:0',
  ])
  const prometheus = new SupervisedProcess('Prometheus', child)
  onTestFinished(() => prometheus.stop())
  const [, address] = await prometheus.waitForOutput(/"Listening on".* address=(\S+)\s/)
  return async (query) => {
    const { text } = await fetchUrl(
      `http://${address}/api/v1/query?${new URLSearchParams({ query })}`,
    )
    const rows: { metric: object; value: [number, string] }[] = JSON.parse(text).data.result
    return rows.map(({ metric, value }) => ({ metric, value: Number(value[1]) }))
  }
}

test('Prometheus reads escaped labels, large counters and histograms', async (ctx) => {
  await requireFeature(ctx, 'prometheus')
  const target = await serveMetrics()
  const ask = await startPrometheus(target)
  const quantile = (share: number) =>
    new Queries('job="navstar"')
      .quantile(share, 'l4lb_vip_connect_duration_seconds', 'name')
      .replaceAll('$__rate_interval', '1m')
  const seconds = 0.001024
  const near = (value: number) => [{ metric: { name: ODD_NAME }, value: expect.closeTo(value, 6) }]
  await expect.poll(() => ask(quantile(0.749_999)), POLL_OPTIONS).toEqual(near(seconds))
  expect(await ask(quantile(0.999_999))).toEqual(near(4 * seconds))
  expect(await ask('navstar_l4lb_backend_connections_total')).toMatchObject([
    { metric: { name: ODD_NAME }, value: 2 ** 40 },
  ])
  expect(
    await ask('histogram_quantile(0.5, navstar_cni_call_duration_seconds_bucket)'),
  ).toHaveLength(2)
  expect(promtool(['check', 'metrics'], (await fetchUrl(`http://${target}/metrics`)).text)).toBe('')
})

test('a scrape gets text even if it prefers protobuf', async () => {
  const url = `http://${await serveMetrics()}/metrics`
  for (const accept of [
    '*/*',
    'application/vnd.google.protobuf;encoding=delimited;q=0.5,text/plain;q=0.3',
  ]) {
    const { headers } = await fetchUrl(url, { headers: { accept } })
    expect(headers['content-type']).toMatch(/^text\/plain/)
  }
})

test('serves only the registries that dcos-net defines', async () => {
  const url = `http://${await serveMetrics()}/v1/metrics`
  expect((await fetchUrl(url)).text).toMatch(/^process_cpu_seconds_total \d/m)
  expect((await fetchUrl(`${url}/l4lb`)).text).toContain(
    '# TYPE vips_duration_seconds summary\nvips_duration_seconds_sum 0.25\nvips_duration_seconds_count 1\n',
  )
  for (const name of ['default', 'dns', 'lashup', 'mesos_listener', 'overlay'])
    expect((await fetchUrl(`${url}/${name}`)).status).toBe(200)
  expect((await fetchUrl(`${url}/constructor`)).status).toBe(404)
})

test('a dcos-net metric includes only its own series, with its own labels', async () => {
  const context = testContext()
  const servers = [{ address: '10.0.0.2:53', outcomes: { answered: 9, silent: 2 } }]
  dnsMetrics(
    context.registry,
    async () =>
      ({ counts: { rcodes: [9, 0, 4] }, forwarder: { servers } }) as unknown as DnsServerStatus,
  )
  const { address } = await startTestApi({}, {}, context)
  const { text } = await fetchUrl(`http://${address}/v1/metrics/dns`)
  expect(text.match(/^\w.*/gm)).toEqual([
    'forwarder_failures_total 4',
    'worker_failures_total{upstream_address="10.0.0.2:53",reason="timeout"} 2',
  ])
})
