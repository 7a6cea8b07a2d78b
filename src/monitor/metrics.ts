/** Exports the figures of `navstar status --cluster` as Prometheus metrics, for use in alerts. */
import { setImmediate as nextEventLoopTurn } from 'node:timers/promises'
import type { Registry } from 'prom-client'
import { defineScraped, type ScrapedMetric } from '../base/metrics.ts'
import type { OverviewView } from '../model/cluster-view.ts'

const STATES = ['ok', 'unknown', 'warning', 'critical'] as const

const METRICS: Readonly<Record<string, ScrapedMetric<OverviewView>>> = {
  navstar_cluster_state: {
    help: '1 for the verdict of navstar status --cluster on this node and 0 for the other states: ok, unknown, warning, critical',
    labels: ['state'],
    valuesOf: (view) => STATES.map((state) => [[state], Number(view.verdict.state === state)]),
  },
  navstar_cluster_services: {
    help: 'Services of the cluster as seen here, by health: healthy, degraded, down',
    labels: ['health'],
    valuesOf: ({ services: { total, degraded, down } }) => [
      [['healthy'], total - degraded - down],
      [['degraded'], degraded],
      [['down'], down],
    ],
  },
  navstar_cluster_backends: {
    help: 'Backends of the cluster as seen here, by state: active, draining, inactive',
    labels: ['state'],
    valuesOf: ({ backends }) => Object.entries(backends).map(([state, count]) => [[state], count]),
  },
  navstar_cluster_causes: {
    help: 'Likely causes of current failures as seen here, by kind; clients means that only some clients fail, or that they call a wrong address',
    labels: ['kind'],
    valuesOf: ({ causes }) => causes.map(({ kind }) => [[kind], 1]),
  },
  navstar_cluster_joined: {
    help: '0 while this node has seeds but has not joined their cluster, otherwise 1',
    valuesOf: ({ isJoined }) => [[[], isJoined === false ? 0 : 1]],
  },
  navstar_cluster_nodes_with_problems: {
    help: 'Nodes that report a problem, such as a full disk, a wrong clock or a refused configuration',
    valuesOf: ({ nodes }) => [[[], nodes.withProblems]],
  },
}

/**
 * Registers the cluster health metrics. Each Prometheus scrape calls `overview` to get their
 * values. If `overview` is omitted, the metrics have no samples.
 */
export function monitorMetrics(registry: Registry, overview?: () => Promise<OverviewView>): void {
  defineScraped(registry, METRICS, async () => {
    // Yield to the event loop first. Otherwise a Prometheus scrape would compute cluster health and
    // all other metrics in one go, and block the daemon for that long.
    await nextEventLoopTurn()
    return overview?.()
  })
}
