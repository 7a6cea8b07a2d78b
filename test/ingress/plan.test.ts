import { describe, expect, test } from 'vitest'
import { INGRESS_DEFAULTS } from '../../src/ingress/config.ts'
import { PathTracker } from '../../src/ingress/path-tracker.ts'
import {
  describeLocalBackends,
  type EntryInputs,
  listLinkAddresses,
  listOwnPrefixes,
  planEntry,
} from '../../src/ingress/plan.ts'
import type { BackendPath } from '../../src/ingress/records.ts'
import { type Entry, nameEntries } from '../../src/ingress/view.ts'
import { ServiceAliases } from '../../src/l4lb/balancer/aliases.ts'
import type { BackendRecord } from '../../src/model/backend.ts'
import { formatCidr } from '../../src/model/cidr.ts'
import type { Mac } from '../../src/model/mac.ts'
import type { Port } from '../../src/model/port.ts'
import type { ReportedTask } from '../../src/model/task.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { projectNetwork } from '../dns/project-network.ts'
import { hostLinks } from '../kernel/links.ts'
import { ip, nodeId, record, task } from '../l4lb/records.ts'
import { peerOf } from '../overlay/cluster.ts'

const PUBLISHED = 'tcp/10.0.0.1/80' as ServiceKey
const BACKEND = 'tcp/9.0.2.2/80' as ServiceKey
const MAC = '02:00:00:00:00:01' as Mac
const port = 80 as Port
const SERVICE: Service = {
  address: ip('11.0.0.1'),
  port,
  protocol: 'tcp',
  backends: [{ address: ip('9.0.2.2'), port, weight: 1 }],
  options: { publish: '80' },
}

/** Returns how the entry host serves the backend, whose host reports `path`. */
function routeOf(path: BackendPath, overrides: Partial<EntryInputs> = {}): string {
  const source = serviceKeyOf(SERVICE)
  const paths = [[BACKEND, path] as const]
  const endpoints = new Map([[PUBLISHED, source]])
  const { aliases, routed, tunnelled, claims } = planEntry({
    mac: MAC,
    assignments: [{ service: 'web', target: '80', sinceMs: 0, endpoints }],
    services: new Map([[source, SERVICE]]),
    local: { paths: new Map(), ownPaths: new Map(), asymmetricLinks: [] },
    hosts: new Map([[nodeId(2), { returnsTo: [MAC], prefixes: [], paths }]]),
    findTunnel: () => peerOf(2),
    tracker: new PathTracker(),
    nowMs: 0,
    ...overrides,
  })
  const served = new ServiceAliases().update(new Map([[source, SERVICE]]), aliases).get(PUBLISHED)
  if (served?.backends.length === 0) return 'unused'
  if (routed.length + tunnelled.length > 0) return routed.length > 0 ? 'routed' : 'tunnelled'
  return `masqueraded: ${claims[0]?.masqueraded[0]?.reason}`
}

test.each([
  ['overlay', {}, /^routed/],
  ['host', {}, /^tunnelled/],
  ['secondary', {}, /^unused/],
  ['internal', {}, /^unused/],
  ['multihomed', {}, /^masqueraded: .*two networks/],
  ['overlay', { findTunnel: () => undefined }, /^masqueraded: .*no tunnel/],
] as const)('a backend with the path %s and %o matches %s', (path, overrides, expected) => {
  expect(routeOf(path, overrides)).toMatch(expected)
})

/** What the entry host knows about the backend. */
const STATES = {
  absent: { services: new Map() },
  unreported: { hosts: new Map() },
  returning: {},
  'without a route': {
    hosts: new Map([[nodeId(2), { returnsTo: [], prefixes: [], paths: [[BACKEND, 'overlay']] }]]),
  },
  'without a tunnel': { findTunnel: () => undefined },
  'without an own tunnel': { mac: undefined },
} as const satisfies Record<string, Partial<EntryInputs>>

/** Each step is a time in seconds, a state and the expected route. */
const HISTORIES: Record<string, readonly (readonly [number, keyof typeof STATES, string])[]> = {
  'a new backend waits for its record': [
    [0, 'absent', 'unused'],
    [1, 'unreported', 'unused'],
    [8, 'without a tunnel', 'unused'],
    [9, 'unreported', 'masqueraded'],
    [10, 'returning', 'routed'],
  ],
  'it does not wait if the entry host has no tunnel': [
    [0, 'absent', 'unused'],
    [1, 'without an own tunnel', 'masqueraded'],
  ],
  'a restarted daemon keeps serving': [[0, 'unreported', 'masqueraded']],
  'a return path lingers without a record or a tunnel peer': [
    [0, 'returning', 'routed'],
    [1, 'unreported', 'routed'],
    [60, 'without a tunnel', 'routed'],
    [61, 'unreported', 'masqueraded'],
  ],
  'it does not linger for a backend that was gone': [
    [0, 'returning', 'routed'],
    [1, 'absent', 'unused'],
    [2, 'unreported', 'unused'],
  ],
  'a known backend waits while its rebooted host sets up its tunnels': [
    [0, 'returning', 'routed'],
    [1, 'unreported', 'routed'],
    [30, 'without a route', 'unused'],
    [37, 'without a route', 'unused'],
    [38, 'without a route', 'masqueraded'],
  ],
}

test.each(Object.entries(HISTORIES))('%s', (_name, steps) => {
  const tracker = new PathTracker()
  const routes = steps.map(([seconds, state]) =>
    routeOf('overlay', { ...STATES[state], tracker, nowMs: seconds * 1000 }),
  )
  expect(routes.map((route) => route.split(':')[0])).toEqual(steps.map(([, , route]) => route))
})

test('entry hosts that share a host name are named by their addresses', () => {
  const entries = [1, 2, 3].map((n) => ({ node: nodeId(n), nodeIp: ip(`10.0.0.${n}`) }) as Entry)
  const named = nameEntries(entries, (node) => (node === nodeId(1) ? 'edge' : 'localhost'))
  expect(named.map(({ host }) => host)).toEqual(['10.0.0.2', '10.0.0.3', 'edge'])
})

describe('of a host’s addresses', () => {
  const links = hostLinks(
    { name: 'eth0', address: '10.0.0.1/24', isDefault: true },
    { name: 'eth1', address: 'fe80::1/64' },
    { name: 'docker0', kind: 'bridge', address: '172.17.0.1/16' },
    { name: 'vtep1024', kind: 'vxlan', address: '44.128.0.1/20' },
    { name: 'lo', isLoopback: true, address: '127.0.0.1/8' },
    { name: 'minuteman', kind: 'dummy', address: '11.0.0.1/32' },
    { name: 'spartan', kind: 'dummy', address: '198.51.100.1/32' },
  )

  test('only those of its uplinks publish ports, unless the operator lists links', () => {
    expect(listLinkAddresses(INGRESS_DEFAULTS, links)).toEqual(['10.0.0.1'])
    expect(listLinkAddresses({ ...INGRESS_DEFAULTS, links: ['docker0'] }, links)).toEqual([
      '172.17.0.1',
    ])
  })

  test('its own and those of its bridges are not routed to another machine', () => {
    expect(listOwnPrefixes(links.slice(0, 4)).map(formatCidr)).toEqual([
      '10.0.0.1/32',
      '172.17.0.0/16',
    ])
  })
})

test.for<[string, Partial<BackendRecord>, Partial<ReportedTask>, BackendPath | undefined]>([
  ['10.0.0.1', {}, {}, 'host'],
  ['10.56.0.2', {}, {}, 'overlay'],
  ['10.57.0.2', {}, {}, 'internal'],
  ['192.168.0.2', {}, {}, 'underlay'],
  ['172.17.0.2', { isHostLocal: true }, {}, undefined],
  ['10.56.0.2', {}, { primaryAddresses: [] }, 'unrouted'],
  ['10.56.0.2', { protocol: 'udp' }, { primaryAddresses: [ip('172.17.0.2')] }, 'multihomed'],
])('a local backend at %s with %o and %o is reported as %s', ([text, fields, taskFields, path]) => {
  const backend = record({ address: ip(text), ...fields })
  const { paths, ownPaths } = describeLocalBackends([backend], {
    tasks: new Map([[backend.taskKey, task({ addresses: [backend.address], ...taskFields })]]),
    networks: [
      projectNetwork('shop', '10.56.0.0'),
      projectNetwork('shop', '10.57.0.0', { isInternal: true }),
    ],
    links: [],
  })
  expect(paths.get(serviceKeyOf(backend))).toBe(path)
  expect(ownPaths.get(serviceKeyOf(backend))).toBe(path ?? 'local')
})
