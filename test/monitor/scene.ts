/**
 * A simulated cluster as its first node sees it, with fake gossip and kernel. Host n is 10.0.0.n.
 */

import type { Clock } from '../../src/base/clock.ts'
import { withHealth } from '../../src/base/health.ts'
import { silentLog } from '../../src/base/log.ts'
import { seededRandom } from '../../src/base/random.ts'
import { Table } from '../../src/base/table.ts'
import type { BackendRecord } from '../../src/model/backend.ts'
import type { MemberState, NodeId } from '../../src/model/node.ts'
import { type LocalRecord, localIdOf, RECORD_KINDS, toRecordId } from '../../src/model/record.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { formatEndpoint } from '../../src/model/vip.ts'
import { ClusterMonitor } from '../../src/monitor/collector.ts'
import { serveDrains } from '../../src/monitor/drain-requests.ts'
import type { MonitorGossip, MonitorL4lb } from '../../src/monitor/inputs.ts'
import { encodeSummary, type NodeSummary, StatusPublisher } from '../../src/monitor/node-summary.ts'
import { localRpc } from '../gossip/local-rpc.ts'
import { ip, nodeId, port, record, vip } from '../l4lb/records.ts'

const hostIp = (host: number) => ip(`10.0.${host >> 8}.${host & 255}`)

/** Hosts 1 to 3 are in zone `a`, 4 to 6 in `b`, 7 to 9 in `c`, and so on in rotation. */
export class Scene {
  readonly monitor: ClusterMonitor
  /** The backends that the first node has ejected. */
  readonly ejected: Set<string> = new Set()
  readonly taskNames: Map<NodeId, readonly string[]> = new Map()
  isIsolated = false
  /** The result of the first node's probes. */
  isAccepted = true
  readonly #members: MonitorGossip['members'] = new Table()
  readonly #records: MonitorGossip['records'] = new Table()
  readonly #backends: MonitorL4lb['backends'] = new Table()
  readonly #published = new Map<NodeId | undefined, Map<string, BackendRecord>>()
  #tasks = 0
  #turning: NodeId | undefined

  constructor(hosts: number, clock: Clock) {
    for (let host = 1; host <= hosts; host++) {
      this.turn(host, 'alive')
      this.publishSummary(host, {})
    }
    this.monitor = new ClusterMonitor(
      withHealth({ clock, log: silentLog, random: seededRandom(1) }),
      {
        summary: new StatusPublisher(),
        facts: () => ({}),
        listTaskNames: (node) => this.taskNames.get(node) ?? [],
        peers: {
          self: nodeId(1),
          clusterId: 'blue',
          members: this.#members,
          records: this.#records,
          isIsolated: () => this.isIsolated,
          isHostBusy: () => false,
          rpc: localRpc(nodeId(1), async () => ({})),
        },
        l4lb: {
          backends: this.#backends,
          services: new Table(),
          isInSync: () => true,
          registry: {
            publishedBy: (node) => [...(this.#published.get(node)?.values() ?? [])],
            countPublishedBy: (node) => this.#published.get(node)?.size ?? 0,
            isStateChanging: (node) => node === this.#turning,
          },
          isAccepting: async () => this.isAccepted,
          isEjected: (key) => this.ejected.has(key),
          dataplane: { statistics: async () => new Map(), openConnections: async () => [] },
        },
      },
    )
    serveDrains(this.monitor, {
      listOwnListedAddresses: () => [],
      set: async (target, isDrained) =>
        this.publishSummary(1, { drains: isDrained ? [{ target, sinceMs: 1 }] : [] }),
    })
  }

  /** Completes the initial sync. Earlier changes count as predating the daemon. */
  begin(): void {
    this.#records.update([], true)
    this.#backends.update([], true)
  }

  /** Starts a task of the service on each of the hosts. */
  launch(name: string, hosts: readonly number[]): BackendRecord[] {
    const ofService = vip(`/${name}`)
    return hosts.map((host) => {
      const task = ++this.#tasks
      const where = { node: nodeId(host), nodeIp: hostIp(host), address: hostIp(host) }
      const what = {
        port: port(1000 + (task % 60_000)),
        taskKey: taskKeyOf('f', `${name}.${task}`),
      }
      return this.state(record({ ...where, ...what, vip: ofService }))
    })
  }

  /** Publishes a backend record on behalf of its node. */
  state(backend: BackendRecord): BackendRecord {
    const published = this.#published.get(backend.node) ?? new Map()
    this.#published.set(backend.node, published.set(backend.key, backend))
    this.#backends.update([[backend.key, backend]])
    return backend
  }

  withdrawFailure(backend: BackendRecord, host: number): void {
    const key = `tcp/${formatEndpoint(backend)}`
    const id = localIdOf({ kind: RECORD_KINDS.failureReport, key })
    this.#records.update([[toRecordId(nodeId(host), id), undefined]])
  }

  /** Publishes failure reports for a backend from these hosts. */
  reportFailure(backend: BackendRecord, hosts: readonly number[]): void {
    const key = `tcp/${formatEndpoint(backend)}`
    if (hosts.includes(1)) this.ejected.add(key)
    const doubt = {
      kind: RECORD_KINDS.failureReport,
      schema: 1,
      key,
      value: new Uint8Array(),
    }
    for (const host of hosts) this.publish(host, doubt)
  }

  withdrawFailureReports(): void {
    const { rows } = this.#records.snapshot
    this.#records.replace(
      new Map([...rows].filter(([, { kind }]) => kind !== RECORD_KINDS.failureReport)),
    )
  }

  turn(host: number, state: MemberState): void {
    const id = nodeId(host)
    const counts = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
    const endpoint = { address: hostIp(host), port: 62_501 }
    this.#members.update([[id, { id, state, endpoint, isSelf: host === 1, ...counts }]])
    this.#turning = id
    for (const each of this.#published.get(id)?.values() ?? []) {
      const isAvoided = state === 'suspect' || state === 'dead'
      this.#backends.update([[each.key, isAvoided ? { ...each, reachability: state } : each]])
    }
    this.#turning = undefined
  }

  publishSummary(host: number, summary: Partial<NodeSummary>): void {
    const zone = 'abc'[Math.floor((host - 1) / 3) % 3]
    this.publish(host, encodeSummary({ zone, problems: [], failing: [], drains: [], ...summary }))
  }

  publish(host: number, own: LocalRecord): void {
    const node = nodeId(host)
    this.#records.update([[toRecordId(node, localIdOf(own)), { ...own, node, version: 1 }]])
  }
}
