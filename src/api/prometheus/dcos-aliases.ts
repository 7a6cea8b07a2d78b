/**
 * Exposes navstar's metrics under the names that dcos-net used, for DC/OS' Telegraf and
 * diagnostics. Each alias is computed at scrape time from one of navstar's own metrics.
 *
 * **Source:** dcos-net, `init_metrics/0` of each module
 */
import type { Registry } from 'prom-client'
import { collectFamilies, type MetricFamily, type MetricSample } from '../../base/metrics.ts'

/**
 * Defines how a metric of dcos-net is computed by summing the time series of a navstar metric. A
 * navstar histogram is exported as a Prometheus summary.
 */
interface DcosMetric {
  /** The name of the navstar metric that supplies the values. */
  readonly from: string
  /** If set, only time series in which `label` has one of the listed values are summed. */
  readonly only?: readonly [label: string, ...values: string[]]
  /**
   * Maps each label name of the dcos-net metric to the matching label of the navstar metric. If
   * this map is set, each time series is exported separately. Otherwise all are summed into one
   * value.
   */
  readonly labels?: Readonly<Record<string, string>>
  readonly help: string
}

/**
 * The metrics that navstar also exports under the names used by its predecessor, dcos-net. The
 * outer key is a Prometheus registry of dcos-net, such as `dns`, and the inner key is a metric
 * name.
 */
export const DCOS_ALIASES: Readonly<Record<string, Readonly<Record<string, DcosMetric>>>> = {
  default: {
    process_cpu_seconds_total: {
      from: 'process_cpu_seconds_total',
      help: 'CPU time; in place of the metrics of the Erlang VM',
    },
    process_resident_memory_bytes: {
      from: 'process_resident_memory_bytes',
      help: 'Resident memory; in place of the metrics of the Erlang VM',
    },
  },
  dns: {
    forwarder_failures_total: {
      from: 'navstar_dns_responses_total',
      only: ['rcode', 'SERVFAIL'],
      help: 'Queries answered with SERVFAIL; no label zone',
    },
    worker_failures_total: {
      from: 'navstar_dns_upstream_queries_total',
      only: ['outcome', 'failed', 'timeout', 'loop'],
      labels: { upstream_address: 'upstream', reason: 'outcome' },
      help: 'Failed queries to an upstream, by reason: failed, timeout, loop; no label protocol',
    },
  },
  l4lb: {
    vips: { from: 'navstar_l4lb_vips', help: 'VIPs, one for each address, port and protocol' },
    backends: { from: 'navstar_l4lb_backends', help: 'Backends of all VIPs, draining ones too' },
    unreachable_vips: {
      from: 'navstar_cluster_services',
      only: ['health', 'down'],
      help: 'Services that are down, for any reason',
    },
    unreachable_backends: {
      from: 'navstar_cluster_backends',
      only: ['state', 'inactive'],
      help: 'Backends that are inactive, for any reason',
    },
    unreachable_nodes: {
      from: 'navstar_gossip_members',
      only: ['state', 'suspect', 'dead'],
      help: 'Unreachable nodes, also those without backends',
    },
    local_tasks: { from: 'navstar_mesos_tasks', help: 'Tasks of the Mesos agent' },
    local_running_tasks: {
      from: 'navstar_mesos_tasks',
      only: ['phase', 'running'],
      help: 'Running tasks of the Mesos agent',
    },
    vips_duration_seconds: {
      from: 'navstar_l4lb_apply_duration_seconds',
      help: 'Programming time changes of VIPs into the kernel',
    },
  },
  lashup: {
    gm_members: {
      from: 'navstar_gossip_members',
      only: ['state', 'alive', 'unmanaged', 'suspect', 'dead'],
      help: 'Nodes that have not left',
    },
    gm_unreachable_nodes: {
      from: 'navstar_gossip_members',
      only: ['state', 'unmanaged', 'suspect', 'dead'],
      help: 'Nodes whose daemon is unreachable',
    },
  },
  mesos_listener: {
    messages_total: {
      from: 'navstar_mesos_master_events_total',
      help: 'Events from the leading master',
    },
    failures_total: {
      from: 'navstar_mesos_master_stream_ends_total',
      help: 'Streams of masters that ended or did not begin',
    },
    call_duration_seconds: {
      from: 'navstar_mesos_poll_duration_seconds',
      help: 'Time of polls of the Mesos agent; no label type',
    },
    call_failures_total: {
      from: 'navstar_mesos_errors_total',
      help: 'Failed polls of the Mesos agent; no label type',
    },
  },
  overlay: {
    update_processing_duration_seconds: {
      from: 'navstar_overlay_apply_duration_seconds',
      help: 'Time to change the tunnels in the kernel',
    },
    update_failures_total: {
      from: 'navstar_overlay_failures_total',
      help: 'Failed attempts to program tunnels',
    },
  },
}

/**
 * Computes the metric families of one of dcos-net's Prometheus registries, such as `l4lb`. Metrics
 * of disabled components are omitted.
 */
export async function collectDcosMetrics(
  registry: Registry,
  dcosRegistry: string,
): Promise<MetricFamily[]> {
  const metrics = Object.entries(DCOS_ALIASES[dcosRegistry] ?? {})
  const ours = await collectFamilies(registry, (name) =>
    metrics.some(([, { from }]) => from === name),
  )
  return metrics.flatMap(([name, metric]) => {
    const family = ours.find((each) => each.name === metric.from)
    if (family === undefined) return []
    const type = family.type === 'histogram' ? 'summary' : family.type
    return [{ name, help: metric.help, type, values: convertSamples(name, metric, family) }]
  })
}

function convertSamples(
  name: string,
  { from, only, labels }: DcosMetric,
  { type, values }: MetricFamily,
): MetricSample[] {
  if (type === 'histogram') {
    return ['_sum', '_count'].map((suffix) => ({
      metricName: name + suffix,
      ...sumSamples(values.filter(({ metricName }) => metricName === from + suffix)),
    }))
  }
  const [label, ...wanted] = only ?? []
  const chosen = values.filter((each) => !label || wanted.includes(String(each.labels[label])))
  // A counter that has no time series is reported as zero. A gauge that has none is omitted,
  // because its value is unknown.
  if (labels === undefined)
    return type === 'gauge' && values.length === 0 ? [] : [sumSamples(chosen)]
  return chosen.map((sample) => {
    const renamed = Object.entries(labels).map(([theirs, ours]) => [theirs, sample.labels[ours]])
    return { labels: Object.fromEntries(renamed), value: sample.value }
  })
}

function sumSamples(samples: readonly MetricSample[]): MetricSample {
  return { labels: {}, value: samples.reduce((sum, { value }) => sum + value, 0) }
}
