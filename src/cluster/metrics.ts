import { setImmediate as endOfTurn } from 'node:timers/promises'
import type { Registry } from 'prom-client'
import { defineReadMetrics, type ReadMetric } from '../base/metric-family.ts'
import type { OverviewView } from '../model/cluster-view.ts'

const METRICS: Readonly<Record<string, ReadMetric<OverviewView>>> = {
  navstar_cluster_services: {
    help: 'Services of the cluster as seen here, by health: healthy, hurt, down',
    labels: ['health'],
    valuesOf: ({ services: { total, hurt, down } }) => [
      [['healthy'], total - hurt - down],
      [['hurt'], hurt],
      [['down'], down],
    ],
  },
  navstar_cluster_backends: {
    help: 'Backends of the cluster as seen here, by state: in, draining, out',
    labels: ['state'],
    valuesOf: ({ backends }) => Object.entries(backends).map(([state, count]) => [[state], count]),
  },
  navstar_cluster_nodes_with_problems: {
    help: 'Nodes that report a problem, such as a full disk, a wrong clock or a refused configuration',
    valuesOf: ({ nodes }) => [[[], nodes.withProblems]],
  },
}

/** Defines the numbers of `navstar status --cluster` as metrics, so that alerts agree with it. */
export function clusterMetrics(registry: Registry, overview?: () => Promise<OverviewView>): void {
  defineReadMetrics(registry, METRICS, async () => {
    await endOfTurn() // not in one turn with all other metrics
    return overview?.()
  })
}
