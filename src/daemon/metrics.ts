/** Prometheus metrics of the daemon's process and health, and of conntrack. */
import { readdirSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { Registry } from 'prom-client'
import { evaluateNodeHealth } from '../api/routes/health.ts'
import type { StatusView } from '../api/routes/status-view.ts'
import { defineScraped, type ScrapedMetric } from '../base/metrics.ts'

export function daemonMetrics(registry: Registry): void {
  defineScraped(registry, CONNTRACK_METRICS, readConntrackUsage)
}

const CHECK_EXIT_CODES = { ok: 0, warning: 1, critical: 2 }

const HEALTH_METRICS: Readonly<Record<string, ScrapedMetric<StatusView>>> = {
  navstar_daemon_problems: {
    help: 'The current problems of this node, as navstar status lists them',
    labels: ['code', 'part', 'severity'],
    valuesOf: ({ problems }) =>
      problems.map(({ code, part, severity }) => [[code, part, severity], 1]),
  },
  navstar_daemon_check_state: {
    help: 'The exit code of navstar check for each part of this node: 0 ok, 1 warning, 2 critical',
    labels: ['part'],
    valuesOf: (status) =>
      evaluateNodeHealth(status).parts.map(({ name, state }) => [[name], CHECK_EXIT_CODES[state]]),
  },
}

/** Registers the verdict of `navstar status` and `navstar check`. Each scrape calls `evaluate`. */
export function healthMetrics(registry: Registry, evaluate?: () => Promise<StatusView>): void {
  defineScraped(registry, HEALTH_METRICS, async () => evaluate?.())
}

interface ConntrackUsage {
  readonly count: number
  readonly max: number
}

const CONNTRACK_METRICS: Readonly<Record<string, ScrapedMetric<ConntrackUsage>>> = {
  navstar_daemon_conntrack_entries: {
    help: 'Connections that the kernel tracks in the network namespace of the host',
    valuesOf: ({ count }) => [[[], count]],
  },
  navstar_daemon_conntrack_entries_limit: {
    help: 'The value of nf_conntrack_max, beyond which the kernel drops new connections',
    valuesOf: ({ max }) => [[[], max]],
  },
}

/** Returns a cause for `CONNTRACK_FULL`. It has no count, because each change of its text is gossiped. */
export async function describeFullConntrack(): Promise<string | undefined> {
  const { count = 0, max = 0 } = (await readConntrackUsage()) ?? {}
  return max > 0 && count >= 0.9 * max
    ? `over 90 % of the ${max} conntrack entries are in use`
    : undefined
}

/** Returns undefined if the kernel has not loaded conntrack. */
function readConntrackUsage(): Promise<ConntrackUsage | undefined> {
  const read = async (name: string) =>
    Number(await readFile(`/proc/sys/net/netfilter/nf_conntrack_${name}`, 'utf8'))
  return Promise.all([read('count'), read('max')]).then(
    ([count, max]) => ({ count, max }),
    () => undefined,
  )
}

/**
 * Registers the standard process metrics. prom-client's default metrics are not used, because they
 * cost more to collect and three of them violate Prometheus' naming rules.
 */
export function registerProcess(registry: Registry, startWallMs: number): void {
  const metric = (help: string, read: (memory: NodeJS.MemoryUsage) => number) => ({
    help,
    valuesOf: (memory: NodeJS.MemoryUsage) => [[[], read(memory)] as const],
  })
  const metrics = {
    process_cpu_seconds_total: metric('User and system CPU time', () => {
      const { user, system } = process.cpuUsage()
      return (user + system) / 1e6
    }),
    process_start_time_seconds: metric('Start of the daemon, since 1970', () => startWallMs / 1000),
    process_resident_memory_bytes: metric('Resident memory', ({ rss }) => rss),
    process_open_fds: metric(
      'Open file descriptors',
      () => readdirSync('/proc/self/fd').length - 1,
    ),
    nodejs_heap_size_used_bytes: metric(
      'Used memory of the JavaScript heap',
      ({ heapUsed }) => heapUsed,
    ),
  }
  defineScraped(registry, metrics, async () => process.memoryUsage())
}
