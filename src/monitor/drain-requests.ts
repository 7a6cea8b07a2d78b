/**
 * Handles an operator's request to drain a backend or host, which stops new connections to it. Any
 * node accepts the request and forwards it to the nodes that run the affected backends. It responds
 * once gossip shows that they have applied the drain.
 *
 * Unless it is forced, a drain is rejected if it would leave a service without a working backend.
 * The live node with the lowest id checks all requests one at a time, because two drains that are
 * each safe could together remove the last backend.
 */
import * as v from 'valibot'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { SerialQueue } from '../base/state-dir.ts'
import { formatList } from '../base/text.ts'
import { type BackendRecord, isExternalBackend } from '../model/backend.ts'
import type { DrainRequest, DrainsView } from '../model/cluster-view.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { formatSender, type NodeId, type RpcSender, visibilityOf } from '../model/node.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { ClusterMonitor } from './collector.ts'
import { type DrainStore, findBackendsByEndpoint, findBackendsOfDrainedHost } from './drains.ts'
import { removeDuplicates } from './health/root-cause.ts'
import { lenientText } from './json.ts'
import { WHOLE_HOST } from './node-summary.ts'

const requestSchema = v.object({
  target: v.string(),
  isDrained: v.boolean(),
  isForced: v.fallback(v.boolean(), false),
})

/**
 * The backend or host that an operator wants to drain.
 *
 * - `nodes`: the nodes that must apply the drain.
 * - `target`: the backend's `address:port`, or the word `host` for a whole host.
 * - `isTarget`: returns true for each affected backend.
 */
interface ResolvedTarget {
  readonly nodes: readonly NodeId[]
  readonly target: string
  readonly isTarget: (record: BackendRecord) => boolean
}

/** The maximum time to wait until gossip confirms that a drain or undrain has been applied. */
const GOSSIP_TIMEOUT_MS = 2_000
/** The length of the longest result of `formatSender`, which has an IPv6 address. */
const MAX_REQUESTER_LENGTH = 60

/**
 * Registers the handlers of two orders. `drain` drains or undrains this node or one of its backends.
 * `guarded-drain` drains any host or backend, after checking that no service would lose its last
 * working backend. That check uses the request `own-addresses`.
 */
export function serveDrains(
  monitor: ClusterMonitor,
  drains: Pick<DrainStore, 'set' | 'listOwnListedAddresses'>,
): void {
  const guarded = new SerialQueue()
  const { rpc } = monitor.peers
  rpc.define('own-addresses', v.unknown(), () => drains.listOwnListedAddresses())
  rpc.define(
    'drain',
    v.object({ target: lenientText, isDrained: v.boolean(), requester: lenientText }),
    ({ target = '', isDrained, requester }, origin) =>
      drains.set(target, isDrained, describeOrigin(origin, requester)),
    'logged',
  )
  rpc.define(
    'guarded-drain',
    v.object({ target: lenientText }),
    ({ target = '' }, origin) => guarded.run(() => drainGuarded(monitor, target, origin)),
    'logged',
  )
}

/**
 * Names the origin of a drain. The sender comes first, because only the sender is verified. A
 * coordinator also states the node for which it acts.
 */
function describeOrigin(sender: RpcSender, requester: string | undefined): string {
  const name = requester?.slice(0, MAX_REQUESTER_LENGTH)
  return name === undefined
    ? formatSender(sender)
    : `${formatSender(sender)}, relaying a request from ${name}`
}

/**
 * Lists all drained hosts and backends, each with the number of connections that are still open.
 */
export async function listDrains(monitor: ClusterMonitor): Promise<DrainsView> {
  const { nodes, summaries } = monitor.inventory
  const drains = new Map<string, DrainsView['drains'][number]>()
  for (const [id, { host }] of [...nodes].filter(([, { state }]) => state !== 'left')) {
    for (const { target, sinceMs, origin } of summaries.get(id)?.drains ?? []) {
      const notes = { sinceMs, origin, ...findBypasses(monitor, id, target) }
      if (target === WHOLE_HOST) drains.set(host, { target: host, kind: 'host', ...notes })
      else drains.set(target, { target, kind: 'backend', ...notes })
    }
  }
  if (drains.size === 0) return { drains: [], missing: [] }
  const external = listExternalBackends(monitor)
  const listed = new Map(
    [...drains.keys()].map((target) => [target, findListedBackends(monitor, target, external)]),
  )
  const { totals, missing } = await monitor.queryTraffic('open', [...drains.keys()].join(' '))
  const all = [...drains.values()].sort((left, right) => left.sinceMs - right.sinceMs)
  return {
    drains: all.map((each) => {
      const stillActive = (listed.get(each.target) ?? [])
        .filter(takesConnections)
        .map((record) => ({ backend: formatEndpoint(record), listedBy: record.nodeIp }))
      if (stillActive.length > 0) return { ...each, stillActive }
      return { ...each, openConnections: totals.get(each.target)?.open }
    }),
    missing,
  }
}

function findBypasses({ inventory, l4lb }: ClusterMonitor, node: NodeId, target: string) {
  if (!inventory.summaries.get(node)?.shadowedVips?.length) return undefined
  const own = l4lb.registry.publishedBy(node)
  const drained = target === WHOLE_HOST ? own : findBackendsByEndpoint(target, own)
  return { bypasses: inventory.listBypasses(drained) }
}

function listExternalBackends({ l4lb }: ClusterMonitor): BackendRecord[] {
  return [...l4lb.backends.snapshot.rows.values()].filter(isExternalBackend)
}

/** Returns the records among `external` that list a drained backend, or a backend of a drained host. */
function findListedBackends(
  { inventory }: ClusterMonitor,
  target: string,
  external: readonly BackendRecord[],
): BackendRecord[] {
  const endpoints = new Set([
    target,
    ...findBackendsOfDrainedHost(target, external, inventory).map(formatEndpoint),
  ])
  return external.filter((each) => endpoints.has(formatEndpoint(each)))
}

function takesConnections({ weight, reachability }: BackendRecord): boolean {
  return weight > 0 && reachability !== 'closed' && reachability !== 'dead'
}

/**
 * Drains or undrains a host or backend, and returns the updated list of drained hosts and backends.
 * Repeating a request has no further effect.
 *
 * @throws NavstarError `ADMIN_REQUEST_INVALID`, `DRAIN_REFUSED`, `GOSSIP_MEMBER_UNKNOWN`,
 * `NODE_TIMEOUT`
 */
export async function requestDrain(monitor: ClusterMonitor, body: unknown): Promise<DrainsView> {
  const request = parseRequest(body)
  const { isDrained, isForced } = request
  const resolved = resolveTarget(monitor, request.target)
  if (isDrained && !isForced) {
    await monitor.call(monitor.coordinator(), { kind: 'guarded-drain', target: request.target })
    await waitForGossip(monitor, resolved, true)
  } else await sendDrain(monitor, resolved, isDrained)
  const { target, isTarget } = resolved
  if (isDrained || target === WHOLE_HOST) return listDrains(monitor)
  const host = [...monitor.l4lb.backends.snapshot.rows.values()]
    .filter(isTarget)
    .map((record) => monitor.inventory.nodeRunning(record))
    .find((node) => hasDrain(monitor, node, WHOLE_HOST))
  if (host === undefined) return listDrains(monitor)
  throw new NavstarError('ADMIN_REQUEST_INVALID', {
    attempt: `undrain ${target}`,
    message: `${target} stays drained, because its whole host is`,
    hint: `Run navstar nodes undrain ${monitor.inventory.hostOf(host)}.`,
  })
}

/**
 * Drains a host or backend unless that would leave a service without a working backend. Only the
 * live node with the lowest id runs this function, one call at a time.
 *
 * @throws NavstarError the same codes as {@link requestDrain}
 */
async function drainGuarded(
  monitor: ClusterMonitor,
  target: string,
  origin: RpcSender,
): Promise<void> {
  if (!monitor.peers.records.snapshot.isComplete)
    throw new NavstarError('NOT_READY', { attempt: `drain ${target}` })
  const resolved = resolveTarget(monitor, target)
  assertNoOutage(monitor, target, await excludeOtherMachines(monitor, resolved))
  const requester = origin.node === monitor.peers.self ? undefined : formatSender(origin)
  await sendDrain(monitor, resolved, true, requester)
}

/**
 * Narrows `isTarget` to the backends that a drain really affects. Only a host itself knows whether
 * a backend in its services file is at one of its secondary addresses or on another machine. If it
 * does not answer, all such backends count as its own.
 */
async function excludeOtherMachines(
  monitor: ClusterMonitor,
  { nodes: [node], target, isTarget }: ResolvedTarget,
): Promise<ResolvedTarget['isTarget']> {
  const isUnclear = (record: BackendRecord) =>
    isExternalBackend(record) && monitor.inventory.nodeRunning(record) === undefined
  if (node === undefined || target !== WHOLE_HOST) return isTarget
  if (!listExternalBackends(monitor).some((each) => isTarget(each) && isUnclear(each)))
    return isTarget
  const answer = await monitor
    .call(node, { kind: 'own-addresses' })
    .catch(ignoreError('NODE_TIMEOUT', 'NOT_READY'))
  if (!Array.isArray(answer)) return isTarget
  const own = new Set<unknown>(answer)
  return (record) => isTarget(record) && (!isUnclear(record) || own.has(record.address))
}

async function sendDrain(
  monitor: ClusterMonitor,
  resolved: ResolvedTarget,
  isDrained: boolean,
  requester?: string,
): Promise<void> {
  const { nodes, target } = resolved
  const order = { kind: 'drain', target, isDrained, requester }
  await Promise.all(nodes.map((node) => monitor.call(node, order)))
  await waitForGossip(monitor, resolved, isDrained)
}

function hasDrain(
  { inventory }: ClusterMonitor,
  node: NodeId | undefined,
  target: string,
): boolean {
  if (node === undefined) return false
  return inventory.summaries.get(node)?.drains.some((each) => each.target === target) === true
}

function parseRequest(body: unknown): DrainRequest {
  const result = v.safeParse(requestSchema, body)
  if (result.success) return result.output
  const cause = 'it takes {"target": "10.0.0.8", "isDrained": true}'
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'parse the drain request', cause })
}

function resolveTarget(monitor: ClusterMonitor, text: string): ResolvedTarget {
  const { peers, l4lb } = monitor
  const endpoint = parseEndpoint(text)
  if (endpoint === undefined) {
    const id = monitor.findNode(text)
    return {
      nodes: [id],
      target: WHOLE_HOST,
      // An address that is no member's may be a secondary address of the node that lists it.
      isTarget: (record) =>
        (monitor.inventory.nodeRunning(record) ?? record.node ?? peers.self) === id,
    }
  }
  const target = formatEndpoint(endpoint)
  const records = findBackendsByEndpoint(target, [...l4lb.backends.snapshot.rows.values()])
  const nodes = removeDuplicates(records.map(({ node = peers.self }) => node))
  const keys = new Set(records.map(({ key }) => key))
  if (nodes.length > 0) return { nodes, target, isTarget: ({ key }) => keys.has(key) }
  throw new NavstarError('VIP_UNKNOWN', {
    attempt: `find backend ${text}`,
    message: `no live node has a backend ${text}`,
    hint: 'Give an address that navstar services show NAME lists.',
  })
}

function assertNoOutage(
  monitor: ClusterMonitor,
  target: string,
  isTarget: ResolvedTarget['isTarget'],
): void {
  const { inventory, l4lb, peers } = monitor
  // A node announces a drained backend in two separate gossip updates: one adds the backend to the
  // node's list of drains, and one sets the backend's weight to 0. The list may arrive first, so
  // check it as well as the weight.
  const isDrained = (record: BackendRecord) =>
    hasDrain(monitor, inventory.nodeRunning(record), WHOLE_HOST) ||
    hasDrain(monitor, record.node ?? peers.self, formatEndpoint(record))
  // A node's backends may still be listed shortly after gossip has marked the node as failed, so
  // check the node's membership state too.
  const isNodeAlive = (record: BackendRecord) => {
    const node = inventory.nodeRunning(record) ?? record.node ?? peers.self
    return visibilityOf(peers.members.snapshot.rows.get(node)) === 'shown'
  }
  const isWorking = (record: BackendRecord) =>
    !isDrained(record) &&
    isNodeAlive(record) &&
    record.reachability === undefined &&
    !l4lb.isEjected(`${record.protocol}/${formatEndpoint(record.local ?? record)}`)
  const emptied = [...inventory.services].filter(([, { records }]) => {
    const active = [...records].filter(({ weight }) => weight > 0)
    return active.some(isTarget) && !active.some((each) => !isTarget(each) && isWorking(each))
  })
  if (emptied.length === 0) return
  const cause = formatList(emptied.map(([id]) => id))
  throw new NavstarError('DRAIN_REFUSED', { attempt: `drain ${target}`, cause })
}

/** Waits until gossip shows that the given nodes have applied a drain or undrain, or times out. */
async function waitForGossip(
  monitor: ClusterMonitor,
  { nodes, target }: ResolvedTarget,
  isDrained: boolean,
): Promise<void> {
  const { peers, clock } = monitor
  const name = target === WHOLE_HOST ? monitor.inventory.hostOf(nodes[0]) : target
  const isApplied = () =>
    nodes.every((node) => hasDrain(monitor, node, target) === isDrained) &&
    !(
      isDrained &&
      findListedBackends(monitor, name, listExternalBackends(monitor)).some(takesConnections)
    )
  if (isApplied()) return
  const { promise, resolve } = Promise.withResolvers<void>()
  const stops = [
    peers.records.onChange(() => isApplied() && resolve()),
    monitor.l4lb.backends.onChange(() => isApplied() && resolve()),
    clock.after(GOSSIP_TIMEOUT_MS, resolve),
  ]
  await promise
  for (const stop of stops) stop()
}
