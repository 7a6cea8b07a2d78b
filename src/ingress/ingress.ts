/**
 * Brings outside clients to services: published ports and floating addresses (ADR 48).
 *
 * `ports.ts` assigns the ports of an entry host, which the load balancer then serves as aliases.
 * `ruleset.ts` and `routes.ts` carry the client's address to the backend and its replies back. `floating/`
 * keeps an address on one entry host. Every node runs this component, but only entry hosts and the hosts
 * of published backends change their kernel.
 */
import type { DaemonContext } from '../base/context.ts'
import { runLoop, summarizeCauses } from '../base/health.ts'
import { createReconciler } from '../base/reconciler.ts'
import type { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { type HostLink, mayChangeLinks, readLinks } from '../kernel/host-links.ts'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import {
  findOwnedRoutes,
  findOwnedTable,
  type OwnedObjects,
  toOwnedObject,
} from '../kernel/owned.ts'
import type { EntrySource, IngressView } from '../model/ingress.ts'
import type { Ip } from '../model/ip.ts'
import type { NodeId } from '../model/node.ts'
import { visibilityOf } from '../model/node.ts'
import { RECORD_KINDS } from '../model/record.ts'
import { formatServiceId, type VipOptions } from '../model/vip.ts'
import type { IngressOptions } from './config.ts'
import { FloatingAddresses, LOCAL_ROUTE_TYPE, planRelease } from './floating/floating.ts'
import { listLinkAddresses } from './plan.ts'
import { IngressRecords } from './records.ts'
import { INGRESS_PROTOCOL } from './routes.ts'
import { INGRESS_TABLE } from './ruleset.ts'
import { type IngressInputs, IngressSync } from './sync.ts'
import {
  describeFloating,
  describeIngress,
  type Entry,
  findUnofferedPorts,
  nameEntries,
} from './view.ts'

export interface Ingress {
  readonly records: readonly RecordSource[]
  /** The entry hosts that send outside clients to this host's backends. */
  readonly entryHosts: Table<NodeId, EntrySource>
  /** @param nameOf returns the name of a host */
  describe(nameOf: (node: NodeId) => string | undefined): IngressView
}

const MAX_BACKOFF_MS = 10_000
/** The kernel does not report new listening sockets, and claims expire. */
const POLL_MS = 5_000
/** An address that lacks a holder for less time is being taken. */
const VACANCY_MS = 3_000

/** Starts the component. Ports stay published and addresses stay held when the daemon stops. */
export async function startIngress(
  daemon: DaemonContext,
  options: IngressOptions,
  inputs: IngressInputs,
): Promise<Ingress> {
  const ctx = { ...daemon, log: daemon.log.child('ingress') }
  const { scope, health } = ctx
  const { gossip, l4lb, tunnel } = inputs
  const kernel = scope.own(await openNamespace(undefined, INGRESS_TABLE))
  const records = new IngressRecords(ctx, gossip)
  const wake = () => sync.isActive && loop.wake()
  const refresh = () => {
    wake()
    if (sync.isActive) loop.refresh()
  }
  const requests = trackPublished(ctx, l4lb.services, (isNew) => (isNew ? refresh() : wake()))
  const backends = trackPublished(ctx, l4lb.localBackends, (isNew) => (isNew ? refresh() : wake()))
  const floating = startFloating(ctx, options, {
    kernel,
    records,
    inputs,
    listServed: () => sync.servedFloating,
  })
  const tracked = { records, requests, backends, floating }
  const sync: IngressSync = new IngressSync(ctx, options, { kernel, tracked }, inputs)
  const loop = createReconciler(ctx, sync, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'INGRESS_SYNC_FAILED',
    driftMessage: 'the rules for published ports were changed externally',
  })
  const entryNodes = () => [...records.entries.snapshot.rows.keys()]
  const subscriptions = [
    records.entries.onChange(({ keys, before, snapshot }) =>
      [...keys].every((node) => before.has(node) && snapshot.rows.has(node)) ? wake() : refresh(),
    ),
    records.backends.onChange(() => options.ports.length > 0 && wake()),
    floating?.statuses.onChange(wake),
    tunnel?.networks.onChange(wake),
    tunnel && onComplete(tunnel.peers, refresh),
    tunnel?.peers.onChange(({ keys }) =>
      entryNodes().some((node) => keys.has(node)) ? refresh() : wake(),
    ),
    ...[l4lb.backends, l4lb.localBackends].map((table) => onComplete(table, () => loop.wake())),
  ]
  for (const unsubscribe of subscriptions) if (unsubscribe) scope.defer(unsubscribe)
  void gossip.whenJoinSettled?.then(() => loop.wake())
  let isWatching = false
  runLoop(ctx, { code: 'INGRESS_SYNC_FAILED', subject: 'watch', pause: POLL_MS }, () => {
    if (!sync.isActive) return
    refresh()
    if (isWatching) return
    isWatching = true
    kernel.watch((event) => {
      if (event.kind === 'nftables' || event.kind === 'chains')
        loop.invalidate(`table ${event.subject}`)
      else if (mayChangeLinks(event)) refresh()
    })
  })
  loop.start(scope)

  const listEntries = (nameOf: (node: NodeId) => string | undefined): readonly Entry[] => {
    const own = sync.entry ? [[gossip.self, sync.entry] as const] : []
    const all = [...records.entries.snapshot.rows, ...own].flatMap(([node, record]) => {
      const member = gossip.members.snapshot.rows.get(node)
      if (member === undefined || member.state === 'left') return []
      return [{ node, nodeIp: member.endpoint.address, state: member.state, record }]
    })
    return nameEntries(all, nameOf)
  }
  const listRequests = () =>
    new Map(
      [...requests.values()].map((each) => [formatServiceId(each), each.options?.publish ?? '']),
    )
  health.watch('PUBLISH_LINK_MISSING', () =>
    sync.missingLinks.map((name) => `there is no link ${name}`),
  )
  health.watch('PORT_TAKEN', () => sync.conflicts)
  // The hosts of the backends report it, because the label is theirs.
  health.watch('PORT_NOT_OFFERED', () => {
    if (backends.size === 0 || !l4lb.balancer.hasStarted) return undefined
    const targets = new Set([...backends.values()].map((each) => each.options?.publish))
    const own = [...listRequests()].filter(([, target]) => targets.has(target))
    return summarizeCauses(
      findUnofferedPorts(
        listEntries(() => undefined),
        own,
      ),
    )
  })
  watchFloating(ctx, floating, () => (l4lb.balancer.hasStarted ? listEntries(() => undefined) : []))
  return {
    records: [{ kinds: [RECORD_KINDS.ingress], records: records.own }],
    entryHosts: sync.entryHosts,
    describe: (nameOf) => describeIngress(listEntries(nameOf), listRequests()),
  }
}

/** Mirrors the rows that have the option `publish`. The listener learns whether one is new. */
function trackPublished<Key extends string, Row extends { readonly options?: VipOptions }>(
  { scope }: Pick<DaemonContext, 'scope'>,
  table: Table<Key, Row>,
  listener: (isNew: boolean) => void,
): ReadonlyMap<Key, Row> {
  const tracked = new Map([...table.snapshot.rows].filter(([, row]) => row.options?.publish))
  const unsubscribe = table.onChange(({ keys, snapshot }) => {
    let [hasChanged, isNew] = [false, false]
    for (const key of keys) {
      const [before, row] = [tracked.get(key), snapshot.rows.get(key)]
      if (row?.options?.publish) tracked.set(key, row)
      else if (!tracked.delete(key)) continue
      hasChanged = true
      isNew ||= tracked.has(key) && before?.options?.publish !== row?.options?.publish
    }
    if (hasChanged) listener(isNew)
  })
  scope.defer(unsubscribe)
  return tracked
}

function onComplete<Key extends string, Row>(
  table: Pick<Table<Key, Row>, 'onChange'>,
  listener: () => void,
): () => void {
  const unsubscribe = table.onChange(({ snapshot }) => {
    if (!snapshot.isComplete) return
    unsubscribe()
    listener()
  })
  return unsubscribe
}

function startFloating(
  ctx: DaemonContext,
  { floating: addresses, links }: IngressOptions,
  parts: {
    readonly kernel: NetNamespace
    readonly records: IngressRecords
    readonly inputs: IngressInputs
    readonly listServed: () => readonly Ip[]
  },
): FloatingAddresses | undefined {
  if (addresses.length === 0) return undefined
  const { kernel, records, inputs, listServed } = parts
  const { self, members } = inputs.gossip
  const isAlive = (node: NodeId) => members.snapshot.rows.get(node)?.state === 'alive'
  let counts: { all: number; reachable: number } | undefined
  ctx.scope.defer(
    members.onChange(() => {
      counts = undefined
    }),
  )
  return new FloatingAddresses(ctx, kernel, {
    addresses,
    links,
    status: {
      isReady: () => inputs.l4lb.balancer.hasStarted && listServed().length > 0,
      isDrained: inputs.isDrained,
      countPeers: () => {
        const peers = () =>
          [...members.snapshot.rows.values()].filter(
            ({ state, isSelf }) => state !== 'left' && !isSelf,
          )
        counts ??= {
          all: peers().length,
          reachable: peers().filter((each) => visibilityOf(each) === 'shown').length,
        }
        return counts
      },
    },
    listCandidates: (address) =>
      [...records.entries.snapshot.rows].flatMap(([node, { floating, macs, isEligible }]) => {
        const state = floating.find((each) => each.address === address)?.state
        if (state === undefined) return []
        const isUsable = state !== 'unusable' && state !== 'foreign'
        return {
          macs,
          isEligible: isEligible && isUsable && isAlive(node),
          isEarlier: node < self,
          isHolder: state === 'held' && isAlive(node),
          hasReleased: state !== 'held' && isAlive(node),
          isDead: members.snapshot.rows.get(node)?.state === 'dead',
        }
      }),
  })
}

/** Every node reports an address without a holder, because all of its candidates may be down. */
function watchFloating(
  { clock, health }: DaemonContext,
  floating: FloatingAddresses | undefined,
  listEntries: () => readonly Entry[],
): void {
  const lasting = (read: () => readonly string[]) => {
    let sinceMs = new Map<string, number>()
    return () => {
      sinceMs = new Map(read().map((cause) => [cause, sinceMs.get(cause) ?? clock.nowMs()]))
      return [...sinceMs].map(([cause, firstMs]) => clock.nowMs() - firstMs >= VACANCY_MS && cause)
    }
  }
  const unusable = lasting(() =>
    [...(floating?.statuses.snapshot.rows.values() ?? [])].flatMap(({ problem }) => problem ?? []),
  )
  // The link is better evidence than the records, which lag while daemons start.
  const isAnswered = (address: Ip) =>
    ['held', 'standby'].includes(floating?.statuses.snapshot.rows.get(address)?.state ?? '')
  const vacant = lasting(() =>
    describeFloating(listEntries())
      .filter(({ address, holder }) => holder === undefined && !isAnswered(address))
      .map(({ address }) => `no host holds the floating address ${address}`),
  )
  const contested = lasting(() => {
    const holders = listEntries().flatMap(({ state, nodeIp, record }) =>
      record.floating.flatMap((each) =>
        state === 'alive' && each.state === 'held' ? { ...each, nodeIp } : [],
      ),
    )
    return [...Map.groupBy(holders, ({ address }) => address)]
      .filter(([, own]) => own.length > 1)
      .map(
        ([address, own]) =>
          `${own
            .map(({ nodeIp }) => nodeIp)
            .sort()
            .join(' and ')} hold ${address}`,
      )
  })
  health.watch('FLOATING_ADDRESS_CONFLICT', contested)
  health.watch('FLOATING_ADDRESS_UNUSABLE', unusable)
  health.watch('FLOATING_ADDRESS_VACANT', vacant)
}

/**
 * Returns a test for the addresses on which this host publishes ports, or has done so since the daemon
 * started. It is undefined unless this is an entry host.
 */
export function watchEntryAddresses(
  { scope }: Pick<DaemonContext, 'scope'>,
  options: IngressOptions,
  links: Table<string, HostLink>,
): ((address: Ip) => boolean) | undefined {
  if (options.ports.length === 0) return undefined
  const known = new Set([...options.floating, ...options.addresses])
  const read = () => {
    for (const address of listLinkAddresses(options, links.snapshot.rows.values()))
      known.add(address)
  }
  read()
  scope.defer(links.onChange(read))
  return (address) => known.has(address)
}

/** Finds the component's kernel objects for `navstar host reset`. */
export async function* findIngressObjects(host: NetNamespace): OwnedObjects {
  const links = await readLinks(host.routes)
  for (const route of await host.routes.routes(INGRESS_PROTOCOL)) {
    if (route.type === LOCAL_ROUTE_TYPE)
      yield toOwnedObject(host, `floating address ${route.destination}`, planRelease(route, links))
  }
  yield* findOwnedRoutes(host, INGRESS_PROTOCOL)
  yield* findOwnedTable(host, INGRESS_TABLE)
}
