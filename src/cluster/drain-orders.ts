/** Drains from any node: the order goes to the nodes that state the backends. */
import { NavstarError } from '../base/error.ts'
import { Serial } from '../base/serial.ts'
import type { BackendRecord } from '../model/backend-record.ts'
import type { DrainOrder, DrainsView } from '../model/cluster-view.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import type { NodeId } from '../model/node-id.ts'
import { formatEndpoint } from '../model/vip.ts'
import { backendAt } from './drains.ts'
import { distinct, listed } from './health/node-causes.ts'
import { fieldsIn } from './json.ts'
import type { Observer } from './observer.ts'
import { WHOLE_HOST } from './summary.ts'

/** Whom an order goes to, what they call its target, and which backends that means. */
interface Addressed {
  readonly nodes: readonly NodeId[]
  readonly target: string
  readonly isMeant: (record: BackendRecord) => boolean
}

/** How long gossip may take to bring the result back. */
const ECHO_MS = 2_000
/** One at a time: two orders that each leave a backend could leave none together. */
const ORDERS = new Serial()

/** All drains, with the connections that are still open. */
export async function drainsOf(observer: Observer): Promise<DrainsView> {
  const { nodes, summaries } = observer.inventory
  const drains = new Map<string, DrainsView['drains'][number]>()
  for (const [id, { host }] of [...nodes].filter(([, { state }]) => state !== 'left')) {
    for (const { target, sinceMs } of summaries.get(id)?.drains ?? []) {
      if (target === WHOLE_HOST) drains.set(host, { target: host, kind: 'host', sinceMs })
      else drains.set(target, { target, kind: 'backend', sinceMs })
    }
  }
  if (drains.size === 0) return { drains: [], missing: [] }
  const { tally, missing } = await observer.survey('open', [...drains.keys()].join(' '))
  const all = [...drains.values()].sort((left, right) => left.sinceMs - right.sinceMs)
  return {
    drains: all.map((each) => ({ ...each, openConnections: tally.get(each.target)?.open })),
    missing,
  }
}

/**
 * Carries out a {@link DrainOrder}. It may be given again.
 *
 * @throws NavstarError `ADMIN_REQUEST_INVALID`, `DRAIN_REFUSED`, `GOSSIP_MEMBER_UNKNOWN`, `NODE_UNANSWERED`
 */
export async function orderDrain(observer: Observer, body: unknown): Promise<DrainsView> {
  const order = parseOrder(body)
  const { isDrained, isForced } = order
  await ORDERS.run(async () => {
    const { nodes, target, isMeant } = address(observer, order.target)
    if (isDrained && !isForced) refuseOutage(observer, order.target, isMeant)
    await Promise.all(nodes.map((node) => observer.ask(node, { kind: 'drain', target, isDrained })))
    const has = (node: NodeId, meant: string) =>
      observer.inventory.summaries.get(node)?.drains.some((each) => each.target === meant) === true
    await heard(observer, () => nodes.every((node) => has(node, target) === isDrained))
    const host = nodes.find((node) => has(node, WHOLE_HOST))
    if (isDrained || target === WHOLE_HOST || host === undefined) return
    throw new NavstarError('ADMIN_REQUEST_INVALID', {
      attempt: `undrain ${target}`,
      message: `${target} stays drained, because its whole host is`,
      hint: `Run navstar undrain ${observer.inventory.hostOf(host)}.`,
    })
  })
  return drainsOf(observer)
}

function parseOrder(body: unknown): DrainOrder {
  const { target, isDrained, isForced } = fieldsIn(body)
  if (typeof target === 'string' && typeof isDrained === 'boolean')
    return { target, isDrained, isForced: isForced === true }
  const cause = 'it takes {"target": "10.0.0.8", "isDrained": true}'
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'read the order', cause })
}

function address(observer: Observer, text: string): Addressed {
  const { peers, balancing } = observer
  const endpoint = parseEndpoint(text)
  if (endpoint === undefined) {
    const id = observer.nodeNamed(text)
    return { nodes: [id], target: WHOLE_HOST, isMeant: ({ node = peers.self }) => node === id }
  }
  const target = formatEndpoint(endpoint)
  const records = backendAt(target, [...balancing.backends.snapshot.rows.values()])
  const nodes = distinct(records.map(({ node = peers.self }) => node))
  if (nodes.length > 0) return { nodes, target, isMeant: (record) => records.includes(record) }
  throw new NavstarError('VIP_UNKNOWN', {
    attempt: `find backend ${text}`,
    message: `no living node has a backend ${text}`,
    hint: 'Give an address that navstar backends NAME lists.',
  })
}

function refuseOutage(
  { inventory, balancing }: Observer,
  target: string,
  isMeant: Addressed['isMeant'],
): void {
  const isWorking = (record: BackendRecord) =>
    !record.isDoubted &&
    !balancing.isEjected(`${record.protocol}/${formatEndpoint(record.local ?? record)}`)
  const emptied = [...inventory.services].filter(([, { records }]) => {
    const active = [...records].filter(({ weight }) => weight > 0)
    return active.some(isMeant) && !active.some((each) => !isMeant(each) && isWorking(each))
  })
  if (emptied.length === 0) return
  const cause = listed(emptied.map(([id]) => id))
  throw new NavstarError('DRAIN_REFUSED', { attempt: `drain ${target}`, cause })
}

/** Waits until gossip has brought something about, or should have. */
async function heard({ peers, clock }: Observer, isSo: () => boolean): Promise<void> {
  if (isSo()) return
  const { promise, resolve } = Promise.withResolvers<void>()
  const stops = [peers.records.onChange(() => isSo() && resolve()), clock.after(ECHO_MS, resolve)]
  await promise
  for (const stop of stops) stop()
}
