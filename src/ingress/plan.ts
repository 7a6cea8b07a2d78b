/** Computes what the kernel, the load balancer and the peers need for published ports. It performs no I/O. */
import { DCOS_LINKS, type HostLink, isContainerLink, listSubnets } from '../kernel/host-links.ts'
import type { ENTRY_MARKS } from '../kernel/marks.ts'
import type { BackendRecord } from '../model/backend.ts'
import { type Cidr, cidrContains, toHostPrefix } from '../model/cidr.ts'
import type { Alias } from '../model/ingress.ts'
import { type Ip, isIpv4, isLoopback } from '../model/ip.ts'
import type { Mac } from '../model/mac.ts'
import type { Network, Vtep } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import type { Task, TaskKey } from '../model/task.ts'
import {
  type Backend,
  formatEndpoint,
  parseServiceKey,
  type Service,
  type ServiceAddress,
  type ServiceKey,
  serviceKeyOf,
} from '../model/vip.ts'
import type { IngressOptions } from './config.ts'
import type { KnownBackend, PathReport, PathTracker } from './path-tracker.ts'
import { findPath, whyMasqueraded } from './paths.ts'
import type { Assignment } from './ports.ts'
import {
  type BackendPath,
  type BackendsRecord,
  type EntryRecord,
  MAX_RECORD_ITEMS,
} from './records.ts'

const SCOPE_UNIVERSE = 0
const MAX_LISTED_BACKENDS = 3

/** Lists the addresses of the host's own links on which ports are published. */
export function listLinkAddresses(options: IngressOptions, links: Iterable<HostLink>): Ip[] {
  const isPublic = ({ name, role }: HostLink) =>
    options.links?.includes(name) ??
    (role !== 'container' &&
      role !== 'overlay' &&
      name !== DCOS_LINKS.vips &&
      name !== DCOS_LINKS.dns)
  return [...links]
    .filter(isPublic)
    .flatMap(({ addresses }) => addresses)
    .filter(({ address, scope }) => scope === SCOPE_UNIVERSE && !isLoopback(address))
    .map(({ address }) => address)
}

/** This host's backends of published services. */
export interface LocalBackends {
  /** By the endpoint at which other hosts reach each. */
  readonly paths: ReadonlyMap<ServiceKey, BackendPath>
  /** The same by the endpoint at which this host does. */
  readonly ownPaths: ReadonlyMap<ServiceKey, BackendPath>
  /** The links on which replies arrive although their source belongs to another. */
  readonly asymmetricLinks: readonly string[]
}

export function describeLocalBackends(
  backends: Iterable<BackendRecord>,
  host: {
    readonly tasks: ReadonlyMap<TaskKey, Task>
    readonly networks: readonly Network[]
    readonly links: readonly HostLink[]
  },
): LocalBackends {
  const [paths, ownPaths] = [new Map<ServiceKey, BackendPath>(), new Map<ServiceKey, BackendPath>()]
  const primaries: Ip[] = []
  for (const backend of backends) {
    const task = host.tasks.get(backend.taskKey)
    const path = findPath(backend, task, host.networks)
    if (!backend.isHostLocal) paths.set(serviceKeyOf(backend), path)
    ownPaths.set(serviceKeyOf({ ...backend, ...backend.local }), path)
    const primary = task?.primaryAddresses ?? [backend.address]
    if (path === 'overlay' && !primary.includes(backend.address)) primaries.push(...primary)
  }
  const asymmetric = host.links.filter((link) =>
    listSubnets(link).some((subnet) => primaries.some((each) => cidrContains(subnet, each))),
  )
  return { paths, ownPaths, asymmetricLinks: asymmetric.map(({ name }) => name) }
}

/** Lists the addresses that this host does not route to another machine. */
export function listOwnPrefixes(links: readonly HostLink[]): readonly Cidr[] {
  return links
    .filter(({ role }) => role !== 'overlay')
    .flatMap((link) =>
      isContainerLink(link)
        ? listSubnets(link)
        : link.addresses
            .filter(({ scope }) => scope === SCOPE_UNIVERSE)
            .map(({ address }) => toHostPrefix(address)),
    )
    .slice(0, MAX_RECORD_ITEMS)
}

export interface EntryInputs {
  /** The MAC address of this host's VTEP. Unlike the node id, it survives the loss of the state directory. */
  readonly mac: Mac | undefined
  readonly assignments: readonly Assignment[]
  readonly services: ReadonlyMap<ServiceKey, Service>
  readonly local: LocalBackends
  readonly hosts: ReadonlyMap<NodeId, BackendsRecord>
  /** Returns a node's VTEP, if this host has a tunnel that accepts packets for the node's address. */
  readonly findTunnel: (node: NodeId) => Vtep | undefined
  readonly tracker: PathTracker
  readonly nowMs: number
}

export interface EntryPlan {
  readonly aliases: ReadonlyMap<ServiceKey, Alias>
  readonly claims: EntryRecord['claims']
  readonly routed: readonly ServiceAddress[]
  readonly tunnelled: readonly ServiceAddress[]
}

export function planEntry(inputs: EntryInputs): EntryPlan {
  const known = inputs.tracker.update(collectReports(inputs), inputs.nowMs)
  const aliases = new Map<ServiceKey, Alias>()
  const all: PlannedBackend[] = []
  const claims = inputs.assignments.map(({ service, target, sinceMs, endpoints, refusal }) => {
    const backends = [...Map.groupBy(endpoints, ([, source]) => source)].flatMap(
      ([source, own]) => {
        const planned = planBackends(inputs.services.get(source), known)
        const admitted = planned.flatMap(({ route, endpoints }) =>
          route === 'excluded' ? [] : endpoints.map(formatEndpoint),
        )
        for (const [key] of own) aliases.set(key, { source, admitted })
        return planned
      },
    )
    all.push(...backends)
    const isInternal = backends.length > 0 && backends.every((each) => each.isInternal)
    const masqueraded = backends.flatMap(({ reason, endpoints: [backend] }) =>
      reason === undefined ? [] : { backend: formatEndpoint(backend), reason },
    )
    return {
      service,
      target,
      sinceMs,
      endpoints: isInternal
        ? []
        : [...endpoints.keys()].map((key) => formatEndpoint(parseServiceKey(key))),
      refusal: isInternal ? 'its backends are on an internal network' : refusal,
      masqueraded: masqueraded.slice(0, MAX_LISTED_BACKENDS),
    }
  })
  return {
    aliases,
    claims: claims.slice(0, MAX_RECORD_ITEMS),
    routed: all.flatMap(({ route, endpoints }) => (route === 'routed' ? endpoints : [])),
    tunnelled: all.flatMap(({ route, endpoints }) => (route === 'tunnelled' ? endpoints : [])),
  }
}

interface PlannedBackend {
  readonly endpoints: readonly [ServiceAddress, ...ServiceAddress[]]
  readonly route: keyof typeof ENTRY_MARKS | 'excluded'
  readonly isInternal?: true
  /** Why it is masqueraded. */
  readonly reason?: string
}

function planBackends(
  service: Service | undefined,
  known: ReadonlyMap<ServiceKey, KnownBackend>,
): readonly PlannedBackend[] {
  if (service === undefined) return []
  return service.backends.map(({ address, port, published }) => {
    const endpoint = { address, port, protocol: service.protocol }
    const backend = known.get(serviceKeyOf({ ...endpoint, ...published }))
    const endpoints = listEndpoints(endpoint, published, backend)
    if (backend === undefined) return { endpoints, route: 'excluded' }
    const { path, relation } = backend
    if (path === 'internal') return { endpoints, route: 'excluded', isInternal: true }
    if (path === 'secondary') return { endpoints, route: 'excluded' }
    const reason = whyMasqueraded(path, relation)
    if (reason !== undefined) return { endpoints, route: 'masqueraded', reason }
    return { endpoints, route: path === 'host' && relation !== 'same' ? 'tunnelled' : 'routed' }
  })
}

/** The balancer moves a host port from its node IP to its VTEP address when encryption begins. */
function listEndpoints(
  endpoint: ServiceAddress,
  published: Backend['published'],
  known: KnownBackend | undefined,
): PlannedBackend['endpoints'] {
  const vtep = known?.path === 'host' ? known.vtep : undefined
  const address = isIpv4(endpoint.address) ? vtep?.address : vtep?.address6
  return address
    ? [
        { ...endpoint, ...published },
        { ...endpoint, address },
      ]
    : [endpoint]
}

/** Returns a key for each published backend, with the report of its host if there is one. */
function collectReports(inputs: EntryInputs): ReadonlyMap<ServiceKey, PathReport | undefined> {
  const { mac, assignments, services, hosts, local, findTunnel } = inputs
  const mayReturn = mac !== undefined
  const described = [...hosts].map(([node, { returnsTo, paths }]) => {
    const vtep = findTunnel(node)
    if (mac === undefined || !returnsTo.includes(mac))
      return { paths, vtep, missing: 'route' } as const
    return { paths, vtep, missing: vtep ? undefined : 'tunnel' } as const
  })
  // Later reports win. The record of a host's former node id has routes, but no tunnel.
  const ordered = ['tunnel', 'route', undefined].flatMap((part) =>
    described.filter(({ missing }) => missing === part),
  )
  const reports = new Map<string, PathReport>()
  for (const { paths, vtep, missing } of ordered) {
    const relation = missing ? 'other' : 'returning'
    for (const [key, path] of paths) {
      const mayCome = mayReturn && ['overlay', 'host'].includes(path)
      reports.set(key, { path, relation, vtep, ...(mayCome && missing && { missing }) })
    }
  }
  for (const [key, path] of [...local.ownPaths, ...local.paths])
    reports.set(key, { path, relation: 'same' })
  const sources = new Set(assignments.flatMap(({ endpoints }) => [...endpoints.values()]))
  const keys = [...sources]
    .flatMap((source) => services.get(source) ?? [])
    .flatMap(({ backends, protocol }) =>
      backends.map((each) => serviceKeyOf({ ...each, ...each.published, protocol })),
    )
  return new Map(keys.map((key) => [key, reports.get(key)]))
}
