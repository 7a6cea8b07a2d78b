/**
 * Checks the paths to the hosts of the UDP backends that this node's clients use. A TCP backend
 * that this node cannot reach shows up as unanswered handshakes, but UDP gives no such signal. In a
 * large cluster, gossip would also take long to ping that particular host by chance.
 */
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { Table } from '../../base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import type { NodeId } from '../../model/node.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import type { Dataplane } from '../dataplane/dataplane.ts'

export interface UdpPathInputs {
  readonly services: Table<ServiceKey, Service>
  /** The backends of all nodes. */
  readonly records: Table<BackendRecordKey, BackendRecord>
  readonly dataplane: Pick<Dataplane, 'statistics'>
  /** Pings a node. Gossip avoids the node's backends if it finds the node unreachable. */
  readonly ping: (node: NodeId) => void
}

const INTERVAL_MS = 2000
const HOSTS_PER_INTERVAL = 8
/**
 * Finding the UDP backends in use reads the traffic counters of all backends, so the pause between
 * two searches grows with their number. The duration of a search is no measure of its cost: on a
 * busy host it is mostly waiting.
 */
const PAUSE_PER_BACKEND_MS = 20

/**
 * Pings the hosts of the UDP backends that this node uses, in turn, until the signal aborts. The
 * pings pause while no UDP service has a second backend to fail over to.
 */
export async function pingUdpHosts(
  { clock, health }: Pick<DaemonContext, 'clock' | 'health'>,
  dependencies: UdpPathInputs,
  signal: AbortSignal,
): Promise<void> {
  const { services, records, ping } = dependencies
  const withChoice = new Set<ServiceKey>()
  const wakeup = new Wakeup()
  const follow = (keys: Iterable<ServiceKey>) => {
    for (const key of keys) {
      const service = services.snapshot.rows.get(key)
      if (service?.protocol === 'udp' && service.backends.length > 1) withChoice.add(key)
      else withChoice.delete(key)
    }
    if (withChoice.size > 0) wakeup.wake()
  }
  follow(services.snapshot.rows.keys())
  signal.addEventListener(
    'abort',
    services.onChange(({ keys }) => follow(keys)),
  )
  let [hosts, nextReadMs, turn] = [[] as readonly NodeId[], 0, 0]
  for (;;) {
    if (withChoice.size === 0) health.clear('COUNTER_READ_FAILED', 'UDP backends')
    while (withChoice.size === 0) await wakeup.wait({ signal })
    await clock.sleep(INTERVAL_MS, { signal })
    const startMs = clock.nowMs()
    if (startMs >= nextReadMs) {
      const read = () => findHostsInUse(dependencies, withChoice)
      hosts = (await health.attempt('COUNTER_READ_FAILED', read, 'UDP backends')) ?? hosts
      nextReadMs = startMs + records.snapshot.rows.size * PAUSE_PER_BACKEND_MS
    }
    const due = [...hosts, ...hosts].slice(turn, turn + Math.min(HOSTS_PER_INTERVAL, hosts.length))
    for (const node of due) ping(node)
    turn = (turn + due.length) % (hosts.length || 1)
  }
}

/**
 * Returns the other nodes that host UDP backends which this node has used. Only backends of the
 * given services are considered.
 */
async function findHostsInUse(
  { dataplane, records }: UdpPathInputs,
  services: ReadonlySet<ServiceKey>,
): Promise<readonly NodeId[]> {
  const statistics = await dataplane.statistics()
  const used = [...services].flatMap((key) => statistics.get(key) ?? [])
  const addresses = new Set(used.filter((each) => each.connections).map((each) => each.address))
  const hosts = new Set<NodeId>()
  for (const record of addresses.size > 0 ? records.snapshot.rows.values() : []) {
    const { node, protocol, reachability } = record
    const { address } = record.local ?? record
    if (node && protocol === 'udp' && !reachability && addresses.has(address)) hosts.add(node)
  }
  return [...hosts]
}
