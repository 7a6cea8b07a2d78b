/** Demo scenario: every host reaches the backends on all hosts, directly and via the VIP. */
import { mkdir } from 'node:fs/promises'
import { BACKEND_PORT, type Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { sendRequests } from '../host/host-process.ts'
import { type LoadReport, mergeReports, percentile } from '../load/load-report.ts'
import { ipIn } from '../network/ip-command.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import { type CheckFailure, formatCounts, type ScenarioContext } from './scenario.ts'

const NAME = 'web.marathon.l4lb.thisdcos.directory'
/** The number of requests from the first host, whose latency is printed. */
const REQUESTS = 1000
/** The number of requests from each of the remaining hosts. */
const OTHER_REQUESTS = 300
const ROUNDS = 2

/**
 * Checks the network without navstar: each host's first container must reach every backend over
 * IPv4 and IPv6.
 */
export async function reachDirectly({ hosts }: Cluster): Promise<{ requests: number }> {
  const urls = hosts.flatMap(directUrls)
  const reports = await Promise.all(hosts.map((host) => host.sendRequests(urls.length, urls, 1)))
  const { failures, timesUs } = mergeReports(reports)
  const errors = formatCounts(Object.entries(failures))
  if (errors !== 'none') throw new Error(`the network does not work without navstar: ${errors}`)
  return { requests: timesUs.length }
}

/** Sends requests from every host. Prints their distribution and the first host's latency. */
export async function measureReach(scenario: ScenarioContext): Promise<CheckFailure> {
  const { cluster, first, url, print } = scenario
  const byName = `http://${NAME}/`
  const direct = first.backends.map((index) => directUrl(first, index))
  const others = cluster.running.filter((host) => host !== first)
  await first.sendRequests(100, [byName, url, ...direct]) // Warm-up.
  const targets = [[byName], [url], direct]
  const reports = (await alternate(first, targets)) as [LoadReport, LoadReport, LoadReport]
  const [name, address, directly] = reports
  const rows = [
    [`${first.name} by name`, name, REQUESTS],
    [`${first.name} by address`, address, REQUESTS],
  ] as [string, LoadReport, number][]
  for (const host of others) {
    const count = OTHER_REQUESTS
    const asked = [byName, url].map((target) => host.sendRequests(count, [target]))
    const [named, addressed] = (await Promise.all(asked)) as [LoadReport, LoadReport]
    rows.push([`${host.name} by name`, named, count], [`${host.name} by address`, addressed, count])
  }
  const names = cluster.running.map((host) => host.name)
  print(line('requests, answered by', [...names, 'failed']))
  for (const [from, report] of rows) print(line(from, cells(report, names)))
  print(`latency from ${first.name}: ${latencyText(name)} by name (resolved each time),`)
  print(`  ${latencyText(address)} by address, ${latencyText(directly)} direct to its own backends`)
  const wrong = rows.filter(([, report, count]) => !isSpread(report, names, count))
  if (wrong.length === 0) return undefined
  const failures = wrong.map(([from, report]) => `${from}: ${failureText(report)}`)
  return `MISSED: every request should be answered, and all hosts should answer; ${failures.join('; ')}`
}

/** Sends requests from a machine that runs no navstar and routes the VIP through the first host. */
export async function showRoutedClient(
  scenario: ScenarioContext,
  { fabric, host }: Sandbox,
): Promise<CheckFailure> {
  const { cluster, first, url, print } = scenario
  const machine = host('routed')
  await mkdir(machine.cgroup, { recursive: true })
  await ipIn(fabric, [`route add ${new URL(url).hostname} via ${first.ip}`])
  const report = await sendRequests(machine, fabric, { count: OTHER_REQUESTS, urls: [url] })
  const names = cluster.running.map(({ name }) => name)
  const answers = formatCounts(names.map((name) => [name, answersOf(report.spread, name)]))
  print(`a machine without navstar, with a route via ${first.name}, is answered by ${answers}`)
  if (isSpread(report, names, OTHER_REQUESTS)) return undefined
  return `MISSED: a routed client should reach all hosts; ${failureText(report)}`
}

function directUrls(host: ClusterHost): string[] {
  return host.backends.flatMap((index) => [
    directUrl(host, index),
    `http://[${host.addresses.container(index).ip6}]:${BACKEND_PORT}/`,
  ])
}

function directUrl(host: ClusterHost, index: number): string {
  return `http://${host.addresses.container(index).ip}:${BACKEND_PORT}/`
}

/** Interleaves the targets, so that a load spike on the machine affects all of them equally. */
async function alternate(
  host: ClusterHost,
  targets: readonly (readonly string[])[],
): Promise<readonly LoadReport[]> {
  const reports = targets.map((): LoadReport[] => [])
  for (let round = 0; round < ROUNDS; round++) {
    for (const [index, urls] of targets.entries()) {
      reports[index]?.push(await host.sendRequests(REQUESTS / ROUNDS, urls))
    }
  }
  return reports.map(mergeReports)
}

function line(head: string, columns: readonly (string | number)[]): string {
  const cells = columns.map((column, index) =>
    String(column).padStart(index === columns.length - 1 ? 8 : 5),
  )
  return `  ${head.padEnd(22)}${cells.join('')}`
}

function cells({ spread, failures }: LoadReport, hosts: readonly string[]): number[] {
  const failed = Object.values(failures).reduce((sum, count) => sum + count, 0)
  return [...hosts.map((host) => answersOf(spread, host)), failed]
}

function answersOf(spread: LoadReport['spread'], host: string): number {
  const own = Object.entries(spread).filter(([backend]) => backend.startsWith(`${host}-`))
  return own.reduce((sum, [, count]) => sum + count, 0)
}

function isSpread(
  { spread, timesUs }: LoadReport,
  hosts: readonly string[],
  count: number,
): boolean {
  return timesUs.length === count && hosts.every((host) => answersOf(spread, host) > 0)
}

function failureText({ spread, failures }: LoadReport): string {
  return `answers ${formatCounts(Object.entries(spread))}; failures ${formatCounts(Object.entries(failures))}`
}

function latencyText({ timesUs }: LoadReport): string {
  const milliseconds = (share: number) => (percentile(timesUs, share) / 1000).toFixed(2)
  return `p50 ${milliseconds(0.5)} ms, p99 ${milliseconds(0.99)} ms`
}
