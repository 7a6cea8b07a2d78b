/**
 * The entry file of the catalog, from which Traefik and Prometheus discover the tasks of all hosts
 * (ADR 49). Each node publishes the entries of its tasks, and a node with a listener merges them.
 */
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import type { Table } from '../base/table.ts'
import { RecordGuard } from '../cluster/foreign-records.ts'
import type { VipDnsName } from '../model/dns-name.ts'
import type { Endpoint } from '../model/endpoint.ts'
import { isIpv4 } from '../model/ip.ts'
import { type Member, type NodeId, visibilityOf } from '../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  parseRecordId,
  RECORD_KINDS,
} from '../model/record.ts'
import { isListening, type Service, type ServiceKey, serviceKeyOf } from '../model/vip.ts'
import {
  addRoute,
  decodeEntries,
  type NodeEntries,
  PORT_TAG,
  type Route,
  type Target,
} from './entries.ts'
import { publishEntries } from './publisher.ts'

export { publishEntries }

export interface CatalogInputs {
  readonly gossip: {
    readonly self: NodeId
    readonly members: Table<NodeId, Member>
    readonly records: Table<GossipRecordId, ClusterRecord>
  }
  readonly l4lb: {
    readonly names: Table<string, VipDnsName>
    readonly services: Table<ServiceKey, Service>
  }
  /** The result of {@link publishEntries}, if this node publishes labels. */
  readonly ownRecords: Table<LocalRecordId, LocalRecord> | undefined
}

/** An address to which Traefik sends the requests of a route. */
export interface Instance extends Endpoint {
  readonly tags: readonly string[]
}

const STICKY_TAG = /^traefik\.http\.services\..+\.loadbalancer\.sticky\b[^=]*=/i
const ROUTER_TAG = /^traefik\.\w+\.routers\.[^.=]+/i

/** The merged entries of all nodes. Each list throws `NOT_READY` while it could be partial. */
export class Catalog {
  readonly #inputs: CatalogInputs
  readonly #byNode = new Map<NodeId, NodeEntries>()
  /** The result of {@link selectRoutes}, until a record or a member changes. */
  #routes: ReadonlyMap<string, Route> | undefined

  constructor(ctx: Pick<DaemonContext, 'health' | 'log' | 'scope'>, inputs: CatalogInputs) {
    const { gossip, ownRecords } = inputs
    const guard = RecordGuard.logging(ctx.log.child('catalog'))
    const store = (node: NodeId, entries: NodeEntries | undefined): void => {
      if (entries) this.#byNode.set(node, entries)
      else this.#byNode.delete(node)
      this.#routes = undefined
    }
    const readPeers = (ids: Iterable<GossipRecordId>): void => {
      for (const id of ids) {
        const { node, kind, key } = parseRecordId(id)
        if (kind !== RECORD_KINDS.catalog || key !== '' || node === gossip.self) continue
        store(node, guard.decode(id, gossip.records.snapshot.rows.get(id), decodeEntries))
      }
    }
    const readOwn = (): void => {
      const [record] = ownRecords?.snapshot.rows.values() ?? []
      store(gossip.self, record && decodeEntries(record))
    }
    this.#inputs = inputs
    readPeers(gossip.records.snapshot.rows.keys())
    readOwn()
    ctx.scope.defer(gossip.records.onChange(({ keys }) => readPeers(keys)))
    ctx.scope.defer(
      gossip.members.onChange(() => {
        this.#routes = undefined
      }),
    )
    if (ownRecords) ctx.scope.defer(ownRecords.onChange(readOwn))
    ctx.health.watch('CATALOG_ENTRIES_OMITTED', () => guard.problems)
  }

  /** Returns the routes by the name of their VIP. */
  listRoutes(): ReadonlyMap<string, Route> {
    this.#assertComplete()
    this.#routes ??= selectRoutes(
      this.listMembers().flatMap((member) => {
        const routes = this.#byNode.get(member.id)?.routes ?? []
        return visibilityOf(member) === 'dead'
          ? routes.map((each) => ({ ...each, replicas: 0 }))
          : routes
      }),
    )
    return this.#routes
  }

  /** Returns a route's VIP. For sticky sessions, returns its backends instead, while it has any. */
  listInstances(name: string): readonly Instance[] {
    const { names, services } = this.#inputs.l4lb
    const route = this.listRoutes().get(name)
    const addresses = names.snapshot.rows.get(name)?.addresses ?? []
    const address = addresses.find(isIpv4) ?? addresses[0]
    if (route === undefined || address === undefined) return []
    const { port, tags } = route
    const service = services.snapshot.rows.get(serviceKeyOf({ address, port, protocol: 'tcp' }))
    const backends = tags.some((tag) => STICKY_TAG.test(tag))
      ? service?.backends.filter(isListening)
      : []
    if (!backends?.length) return [{ address, port, tags }]
    return backends.map((backend) => ({
      address: backend.address,
      port: backend.port,
      tags: tags.map((tag) =>
        tag.endsWith(`=${port}`) ? tag.replace(PORT_TAG, `$1=${backend.port}`) : tag,
      ),
    }))
  }

  /** The targets of a dead node stay, so that Prometheus reports them as down. */
  listTargets(): readonly (Target & { readonly node: NodeId })[] {
    const all = this.listMembers().flatMap(({ id }) =>
      (this.#byNode.get(id)?.targets ?? []).map((target) => ({ ...target, node: id })),
    )
    // Several hosts can have the same services file.
    const idOf = ({ endpoint, task, namespace }: Target) => `${endpoint} ${task} ${namespace}`
    return [...new Map(all.map((target) => [idOf(target), target])).values()]
  }

  /** Returns the members that have not left, ordered by id. */
  listMembers(): readonly Member[] {
    this.#assertComplete()
    return [...this.#inputs.gossip.members.snapshot.rows.values()]
      .filter((member) => visibilityOf(member) !== 'hidden')
      .sort((left, right) => (left.id < right.id ? -1 : 1))
  }

  #assertComplete(): void {
    const { gossip, l4lb, ownRecords } = this.#inputs
    const tables = [gossip.members, gossip.records, l4lb.names, l4lb.services, ownRecords]
    if (tables.some((table) => table?.snapshot.isComplete === false))
      throw new NavstarError('NOT_READY', { attempt: 'list the catalog' })
  }
}

/**
 * Traefik deletes a router that has two different definitions. Each VIP therefore gets the labels that
 * most of its healthy replicas have, and a VIP without any yields to one that has the same router.
 */
function selectRoutes(all: readonly Route[]): ReadonlyMap<string, Route> {
  const variants = new Map<string, Route>()
  for (const route of all) addRoute(variants, route)
  const ranked = [...variants.values()].sort((left, right) => right.replicas - left.replicas)
  const [selected, routers] = [new Map<string, Route>(), new Set<string>()]
  for (const route of ranked) {
    const own = route.tags.flatMap((tag) => ROUTER_TAG.exec(tag)?.[0] ?? [])
    const isReplaced = route.replicas === 0 && own.some((router) => routers.has(router))
    if (selected.has(route.name) || isReplaced) continue
    selected.set(route.name, route)
    for (const router of own) routers.add(router)
  }
  return selected
}
