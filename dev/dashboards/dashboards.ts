/** The Grafana dashboards; `node dev/write-docs.ts` writes them into `monitoring/`. */
import { buildDashboard, type Chart, type Dashboard } from './builder.ts'
import { Queries } from './queries.ts'

const cluster = new Queries('job="$job"')
const service = cluster.where('name=~"$name", vip=~"$vip"')
const node = cluster.where('instance="$instance"')

const REQUESTS = 'l4lb_backend_connections_total'
const FAILURES = 'l4lb_backend_failures_total'
const CONNECT_TIME = 'l4lb_vip_connect_duration_seconds'

const top = (query: string) => `topk(10, ${query})`
const worstNodes = (query: string) => ({ '{{instance}}': top(query) })

/** Returns one query per reconcile loop for the given counter. */
function ofLoops(counter: string): Chart[2] {
  const loops = ['l4lb', 'overlay', 'overlay_policy']
  return Object.fromEntries(
    loops.map((loop) => [
      `{{instance}} ${loop}`,
      top(cluster.rate(`${loop}_${counter}`, 'instance')),
    ]),
  )
}

function traffic(of: Queries): readonly Chart[] {
  return [
    ['Attempts', 'cps', { requests: of.rate(REQUESTS), failures: of.rate(FAILURES) }],
    ['Connect time (dataplane ebpf)', 's', of.percentiles(CONNECT_TIME)],
    ['Open connections', 'short', { open: of.sum('l4lb_backend_active_connections') }],
  ]
}

function trafficBy(labels: string, legend: string): readonly Chart[] {
  const third: Chart =
    labels === 'backend'
      ? [
          'Retransmits',
          'cps',
          { [legend]: top(service.rate('l4lb_backend_retransmits_total', labels)) },
        ]
      : ['Connect time, p99', 's', { [legend]: top(service.quantile(0.99, CONNECT_TIME, labels)) }]
  return [
    ['Attempts', 'cps', { [legend]: top(service.rate(REQUESTS, labels)) }],
    ['Failures', 'cps', { [legend]: top(service.rate(FAILURES, labels)) }],
    third,
  ]
}

function names(of: Queries): readonly Chart[] {
  return [
    ['Answers', 'cps', { '{{rcode}}': of.rate('dns_responses_total', 'rcode') }],
    ['Cache', 'cps', { '{{result}}': of.rate('dns_forwarded_total', 'result') }],
    [
      'Upstreams',
      'cps',
      {
        '{{upstream}} {{outcome}}': top(of.rate('dns_upstream_queries_total', 'upstream, outcome')),
      },
    ],
  ]
}

function networks(of: Queries): readonly Chart[] {
  return [
    [
      'Addresses in the subnets of nodes',
      'short',
      { '{{network}} {{state}}': of.sum('overlay_addresses', 'network, state') },
    ],
    ['CNI calls', 'cps', { '{{verb}} {{outcome}}': of.rate('cni_calls_total', 'verb, outcome') }],
    ['Broken tunnels', 'short', worstNodes(of.series('overlay_unreachable_peers'))],
  ]
}

const CLUSTER: Dashboard = {
  name: 'cluster',
  description: 'Is anything wrong, and on which nodes?',
  choices: [],
  troubles: {
    'Services down': cluster.where('health="down"').median('cluster_services'),
    'Services degraded': cluster.where('health="degraded"').median('cluster_services'),
    'Backends inactive': cluster.where('state="inactive"').median('cluster_backends'),
    'Nodes unreachable': `quantile(0.5, ${cluster.where('state=~"suspect|dead"').sum('gossip_members', 'instance')})`,
    'Nodes with problems': cluster.median('cluster_nodes_with_problems'),
    'Nodes not scraped': `sum(1 - ${cluster.series('up')})`,
  },
  rows: {
    Traffic: traffic(cluster),
    Health: [
      ['Services', 'short', { '{{health}}': cluster.median('cluster_services', 'health') }],
      ['Nodes', 'short', { '{{state}}': cluster.median('gossip_members', 'state') }],
      ['Convergence lag', 's', cluster.percentiles('gossip_convergence_lag_seconds')],
    ],
    'Top 10 nodes': [
      ['Programming failures', 'cps', ofLoops('failures_total')],
      ['Third-party edits', 'cps', ofLoops('drifts_total')],
      [
        'Rejected labels and DNS names',
        'short',
        { '{{instance}} {{code}}': top(cluster.series('l4lb_problems')) },
      ],
      [
        'Stale task sources',
        's',
        {
          '{{instance}} {{source}}': top(
            `${cluster.series('mesos_stale_seconds')} or ${cluster.series('daemon_source_stale_seconds')}`,
          ),
        },
      ],
      [
        'Restarts',
        'short',
        worstNodes(`changes(${cluster.series('process_start_time_seconds')}[30m])`),
      ],
      ['CPU', 'percentunit', worstNodes(cluster.rate('process_cpu_seconds_total', 'instance'))],
    ],
    Names: names(cluster),
    Networks: networks(cluster),
  },
}

const SERVICES: Dashboard = {
  name: 'services',
  description: 'Traffic through VIPs. An attempt is a TCP connection attempt or a new UDP flow.',
  choices: [
    { label: 'name', series: cluster.series(REQUESTS), hasAll: true },
    { label: 'vip', series: cluster.where('name=~"$name"').series(REQUESTS), hasAll: true },
  ],
  rows: {
    Traffic: [
      ...traffic(service),
      [
        'Failure ratio',
        'percentunit',
        { failures: `${service.rate(FAILURES)} / ${service.rate(REQUESTS)}` },
      ],
      [
        'Bytes',
        'Bps',
        {
          sent: service.rate('l4lb_backend_sent_bytes_total'),
          received: service.rate('l4lb_backend_received_bytes_total'),
        },
      ],
      [
        'Series dropped at the limit',
        'short',
        { '{{kind}}': cluster.sum('l4lb_traffic_series_dropped', 'kind') },
      ],
    ],
    'Top 10 services': trafficBy('name, vip', '{{name}} {{vip}}'),
    'Top 10 backends': trafficBy('backend', '{{backend}}'),
    'Top 10 client hosts': trafficBy('instance', '{{instance}}'),
  },
}

const NODE: Dashboard = {
  name: 'node',
  description: 'One daemon, and the clients on its host.',
  choices: [{ label: 'instance', series: cluster.series('up'), hasAll: false }],
  rows: {
    Traffic: traffic(node),
    'Tasks and dataplane': [
      [
        'Tasks',
        'short',
        { mesos: node.sum('mesos_tasks'), '{{source}}': node.series('daemon_source_tasks') },
      ],
      ['Operations', 'cps', { '{{kind}}': node.rate('l4lb_operations_total', 'kind') }],
      ['Programming time', 's', node.percentiles('l4lb_apply_duration_seconds')],
    ],
    Gossip: [
      ['Nodes as seen here', 'short', { '{{state}}': node.series('gossip_members') }],
      ['Round trip', 's', node.percentiles('gossip_probe_rtt_seconds')],
      [
        'Rejected packets',
        'cps',
        { '{{reason}}': node.rate('gossip_packets_rejected_total', 'reason') },
      ],
    ],
    Names: names(node),
    Networks: networks(node),
    Process: [
      [
        'CPU',
        'percentunit',
        {
          process: node.rate('process_cpu_seconds_total'),
        },
      ],
      [
        'Memory',
        'bytes',
        {
          resident: node.series('process_resident_memory_bytes'),
          heap: node.series('nodejs_heap_size_used_bytes'),
        },
      ],
      ['Open files', 'short', { open: node.series('process_open_fds') }],
    ],
  },
}

/** The file name and the JSON of each dashboard. */
export function renderDashboards(): readonly (readonly [file: string, text: string])[] {
  return [CLUSTER, SERVICES, NODE].map((dashboard) => [
    `navstar-${dashboard.name}.json`,
    `${JSON.stringify(buildDashboard(dashboard), undefined, 2)}\n`,
  ])
}
