/** API responses that describe a cluster during an outage. */
import type { ApiRoutes } from '../../src/api/route.ts'
import type {
  HistoryView,
  MissingNode,
  NodesView,
  OverviewView,
  ServiceReport,
  ServiceRow,
  ServicesView,
} from '../../src/model/cluster-view.ts'

const sinceMs = new Date(2020, 0, 31, 14, 2).getTime()
const traffic = { attemptsPerSecond: 120.4, failuresPerSecond: 0.004, openConnections: 0 }
const backends = { active: 1, draining: 0, inactive: 1 }
const WEB: ServiceRow = {
  id: 'web:80',
  health: 'degraded',
  reason: '1 is inactive',
  sinceMs,
  backends,
}

/** A list of nodes that did not report statistics, with one unreachable node. */
export const SAMPLE_UNREACHABLE_NODES: readonly MissingNode[] = [
  { host: '10.0.0.8', reason: 'it is dead' },
]

/** The response of `/v1/navstar/cluster`. */
export const SAMPLE_CLUSTER_OVERVIEW: OverviewView = {
  clusterId: 'blue',
  host: '10.0.0.1',
  isComplete: true,
  verdict: { state: 'warning', headline: '2 services are degraded' },
  nodes: { total: 3, unreachable: 1, withProblems: 0 },
  services: { total: 9, degraded: 2, down: 0 },
  backends,
  causes: [
    {
      kind: 'host',
      title: 'host 10.0.0.8 is unreachable',
      sinceMs,
      evidence: ['nobody hears it'],
      hint: 'Check it.',
      services: [WEB.id],
      hosts: [],
    },
  ],
  degraded: [WEB],
  events: [{ atMs: sinceMs, text: 'a backend is inactive', isWarning: true, service: WEB.id }],
}

/**
 * Fake cluster API routes. The returned service names start with the requested sort order and
 * search word, so that tests can check both parameters.
 */
export const FAKE_CLUSTER_API_ROUTES: ApiRoutes = {
  '/v1/navstar/vips': () => ({ dataplane: 'ebpf', isComplete: true, vips: [], problems: [] }),
  '/v1/navstar/vips/show': () => ({ dataplane: 'ebpf', vips: [] }),
  '/v1/navstar/nodes': () => ({ clusterId: 'blue', isComplete: true, nodes: [] }),
  '/v1/navstar/cluster': () => SAMPLE_CLUSTER_OVERVIEW,
  '/v1/navstar/cluster/services': (query): ServicesView => {
    const row = { ...WEB, id: `${query.get('sort')}-${query.get('q')}`, traffic }
    const services = Array(Number(query.get('limit') ?? 1)).fill(row)
    return { total: 99, offset: 0, services, traffic, missing: SAMPLE_UNREACHABLE_NODES }
  },
  '/v1/navstar/cluster/services/show': (): ServiceReport => ({
    bypasses: [],
    published: [],
    service: WEB,
    addresses: ['11.0.0.1:80'],
    options: '',
    traffic,
    backends: [
      {
        address: '9.0.0.2:80',
        host: '10.0.0.8',
        task: 'web.1',
        state: 'inactive',
        reason: 'unreachable',
        traffic: {},
      },
    ],
    callers: [
      {
        kind: 'task',
        name: 'shop.marathon',
        task: 'shop.1',
        host: '10.0.0.1',
        attemptsPerSecond: 4,
        failuresPerSecond: 1,
        attempts: 900,
        isFailing: true,
      },
      {
        kind: 'host',
        name: '10.0.0.1',
        host: '10.0.0.1',
        attemptsPerSecond: 0,
        attempts: 3,
        isFailing: false,
      },
    ],
    dependencies: [
      {
        service: 'db.marathon:5432',
        health: 'down',
        attemptsPerSecond: 2,
        failuresPerSecond: 2,
        attempts: 70,
        isFailing: true,
      },
    ],
    clients: [{ host: '10.0.0.1', zone: 'a', traffic }],
    causes: SAMPLE_CLUSTER_OVERVIEW.causes,
    events: SAMPLE_CLUSTER_OVERVIEW.events,
    missing: SAMPLE_UNREACHABLE_NODES,
  }),
  '/v1/navstar/cluster/history': (): HistoryView => ({
    endMs: sinceMs,
    stepMs: 10_000,
    attemptsPerSecond: [null, 0, 1, 100].flatMap((peak) => [null, peak, ...Array(6).fill(null)]),
    failuresPerSecond: [0],
    p50Ms: [null],
    p99Ms: [null],
    missing: SAMPLE_UNREACHABLE_NODES,
  }),
  '/v1/navstar/cluster/nodes': (): NodesView => ({
    nodes: [
      {
        id: 'a',
        host: '10.0.0.8',
        hostname: 'h8',
        isSelf: false,
        state: 'dead',
        sinceMs,
        isDrained: true,
        backends: 2,
        problems: [
          { code: 'CLOCK_SKEWED', part: 'clock', message: 'a\x1b[2J\x9b\u202e\nb', sinceMs },
        ],
      },
    ],
  }),
}
