import { expect, test } from 'vitest'
import { type EntryInputs, planEntry } from '../../src/ingress/plan.ts'
import type { BackendPath } from '../../src/ingress/records.ts'
import { type Entry, nameEntries } from '../../src/ingress/view.ts'
import { ServiceAliases } from '../../src/l4lb/balancer/aliases.ts'
import type { Mac } from '../../src/model/mac.ts'
import type { Port } from '../../src/model/port.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { ip, nodeId } from '../l4lb/records.ts'

const PUBLISHED = 'tcp/10.0.0.1/80' as ServiceKey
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
function routeOf(path: BackendPath | undefined, overrides: Partial<EntryInputs> = {}): string {
  const source = serviceKeyOf(SERVICE)
  const paths = path ? [['tcp/9.0.2.2/80', path] as const] : []
  const endpoints = new Map([[PUBLISHED, source]])
  const { aliases, routed, tunnelled, claims } = planEntry({
    mac: MAC,
    withLingering: (current) => current,
    assignments: [{ service: 'web', target: '80', sinceMs: 0, endpoints }],
    services: new Map([[source, SERVICE]]),
    local: { paths: new Map(), ownPaths: new Map(), asymmetricLinks: [] },
    hosts: new Map([[nodeId(2), { returnsTo: [MAC], prefixes: [], paths }]]),
    hasTunnelTo: () => true,
    isIpvs: false,
    isRecent: () => false,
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
  ['overlay', { isIpvs: true }, /^masqueraded: .*IPVS/],
  ['overlay', { hasTunnelTo: () => false }, /^masqueraded: .*no tunnel/],
] as const)('a backend with the path %s and %o matches %s', (path, overrides, expected) => {
  expect(routeOf(path, overrides)).toMatch(expected)
})

test('a new backend is not masqueraded while its host’s record may be on its way', () => {
  expect(routeOf(undefined, { isRecent: () => true })).toBe('unused')
  expect(routeOf('overlay', { isRecent: () => true })).toBe('routed')
  expect(routeOf(undefined)).toMatch(/^masqueraded/)
  expect(routeOf('host', { isRecent: () => true, hasTunnelTo: () => false })).toBe('unused')
  expect(routeOf('host', { isRecent: () => true, mac: undefined })).toMatch(/^masqueraded/)
})

test('a return path lingers without a record or a tunnel peer, but not against the record', () => {
  const known = { path: 'overlay', relation: 'returning' } as const
  const withLingering = () => new Map([['tcp/9.0.2.2/80', known]])
  expect(routeOf(undefined, { withLingering })).toBe('routed')
  expect(routeOf(undefined, { withLingering, isRecent: () => true })).toBe('unused')
  expect(routeOf('overlay', { withLingering, hasTunnelTo: () => false })).toBe('routed')
  expect(routeOf('overlay', { withLingering, mac: undefined })).toMatch(/^masqueraded/)
})

test('entry hosts that share a host name are named by their addresses', () => {
  const entries = [1, 2, 3].map((n) => ({ node: nodeId(n), nodeIp: ip(`10.0.0.${n}`) }) as Entry)
  const named = nameEntries(entries, (node) => (node === nodeId(1) ? 'edge' : 'localhost'))
  expect(named.map(({ host }) => host)).toEqual(['10.0.0.2', '10.0.0.3', 'edge'])
})
