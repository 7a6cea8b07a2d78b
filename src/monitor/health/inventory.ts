/**
 * Indexes the gossiped data from which cluster health is computed: the nodes, their status, their
 * backends, and their reports of failing backends. Gossip carries only current state, so this node
 * timestamps each change as it arrives and records it in a timeline of events. The index is updated
 * incrementally.
 */

import type { Clock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { TableChange } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import {
  type BackendRecord,
  type BackendRecordKey,
  backendHostOf,
  isExternalBackend,
} from '../../model/backend.ts'
import type { ClusterEvent } from '../../model/cluster-view.ts'
import { parseTransportEndpoint } from '../../model/endpoint.ts'
import type { MemberState, NodeId } from '../../model/node.ts'
import { type GossipRecordId, parseRecordId, RECORD_KINDS } from '../../model/record.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { MonitorGossip, MonitorL4lb } from '../inputs.ts'
import { decodeSummary, type NodeSummary } from '../node-summary.ts'
import { serviceIdOfBackend } from '../service-id.ts'
import { LostServices } from './lost-services.ts'
import type { FailureReport } from './service-health.ts'
import {
  backendEvent,
  describeRecovery,
  exitEvents,
  memberEvent,
  statusEvents,
  Timeline,
} from './timeline.ts'

/** A gossip member's address and state. */
export interface KnownNode {
  readonly host: string
  readonly state: MemberState
  /**
   * When the node became suspect or dead, or left. Undefined if it is alive, or if the change
   * happened before this daemon started.
   */
  readonly sinceMs: number | undefined
}

/** The backends of one service, excluding those on dead nodes. */
export interface ServiceBackendSet {
  readonly records: Set<BackendRecord>
  /**
   * Caches the number of distinct `address:port` pairs among the service's backends. It is set only
   * while all backends are healthy, and is cleared when one of them changes.
   */
  healthyEndpoints?: number | undefined
}

/**
 * One batch of backend changes adds at most this many events to the cluster's event history. The
 * history has a fixed size, so a node joining with many backends could otherwise evict all older
 * events.
 */
const MAX_EVENTS_AT_ONCE = 200
/** A backend that fails again within this time has not recovered, and the timeline shows one failure. */
const FLAP_MS = 10_000
const MAX_BYPASSES = 5

/** Keeps an up-to-date index of the cluster's nodes, services and reported backend failures. */
export class Inventory {
  readonly nodes: Map<NodeId, KnownNode> = new Map()
  readonly summaries: Map<NodeId, NodeSummary> = new Map()
  readonly services: Map<string, ServiceBackendSet> = new Map()
  /**
   * The backends that nodes report as failing, keyed as in `tcp/10.0.0.1:8080`. Each value has the
   * reporting nodes and the time of the first report.
   */
  readonly failureReports: Map<
    string,
    { readonly nodes: Set<NodeId>; readonly sinceMs: number | undefined }
  > = new Map()
  /**
   * The times at which each backend was added and last changed. Only additions and changes since
   * this daemon started are recorded.
   */
  readonly times: WeakMap<
    BackendRecord,
    { readonly addedMs: number | undefined; readonly changedMs: number }
  > = new WeakMap()
  readonly timeline: Timeline = new Timeline()
  readonly lost: LostServices = new LostServices()
  readonly startMs: number
  readonly #peers: MonitorGossip
  readonly #registry: MonitorL4lb['registry']
  readonly #clock: Clock
  /** Caches {@link countBackendsOf}, together with the number of records that were counted. */
  readonly #backendCounts = new Map<NodeId, readonly [records: number, backends: number]>()
  readonly #guard: RecordGuard
  readonly #unsubscribers: readonly (() => void)[]
  /**
   * False until the cluster's state has been loaded at start-up. Until then, changes are neither
   * timestamped nor added to the event timeline.
   */
  #isComplete = false
  /** The members by address. The index is built on demand, and only the services file needs it. */
  #nodesByAddress: Map<string, NodeId> | undefined

  constructor(
    peers: MonitorGossip,
    { backends, registry, services }: Pick<MonitorL4lb, 'backends' | 'registry' | 'services'>,
    { clock, log }: Pick<DaemonContext, 'clock' | 'log'>,
  ) {
    this.#guard = RecordGuard.logging(log)
    this.#registry = registry
    this.#peers = peers
    this.#clock = clock
    this.startMs = clock.wallMs()
    const { snapshot } = backends
    this.#onMembersChanged(peers.members.snapshot.rows.keys())
    this.#onRecordsChanged(peers.records.snapshot.rows.keys())
    this.#onBackendsChanged({ snapshot, keys: new Set(snapshot.rows.keys()), before: new Map() })
    this.#unsubscribers = [
      peers.members.onChange(({ keys }) => this.#onMembersChanged(keys)),
      peers.records.onChange(({ keys }) => this.#onRecordsChanged(keys)),
      services.onChange((change) => this.lost.followAddresses(change)),
      backends.onChange((change) => this.#onBackendsChanged(change)),
    ]
  }

  /**
   * Returns a node's IP address, or its id if the node is unknown. `node` defaults to this node.
   */
  hostOf(node: NodeId = this.#peers.self): string {
    return this.nodes.get(node)?.host ?? node
  }

  /**
   * Returns the member that runs a backend, which need not be the one that publishes it. Returns
   * undefined for a backend from the services file whose address is not a member's.
   */
  nodeRunning(record: BackendRecord): NodeId | undefined {
    if (!isExternalBackend(record)) return record.node ?? this.#peers.self
    if (this.#nodesByAddress === undefined) {
      this.#nodesByAddress = new Map()
      for (const [id, { host, state }] of this.nodes) {
        if (state === 'alive' || (state !== 'left' && !this.#nodesByAddress.has(host)))
          this.#nodesByAddress.set(host, id)
      }
    }
    return this.#nodesByAddress.get(record.address)
  }

  /**
   * Returns the reports in which live nodes state that their connections to a service are failing.
   */
  serviceReports(): FailureReport[] {
    return [...this.nodes].flatMap(([id, { host, state }]) => {
      const failing = state === 'alive' ? this.summaries.get(id)?.failing : undefined
      return failing?.map((each) => ({ ...each, host })) ?? []
    })
  }

  /** Describes the hosts of these backends on which Docker answers the short name of their VIP. */
  listBypasses(records: readonly BackendRecord[]): string[] {
    const texts = records.flatMap(({ vip, node = this.#peers.self }) => {
      const { hostname = this.hostOf(node), shadowedVips } = this.summaries.get(node) ?? {}
      if (vip.kind !== 'named' || !shadowedVips?.includes(vip.name)) return []
      return `On ${hostname}, Docker resolves ${vip.label} to the local container for clients on its Docker network, even if it is unhealthy or drained.`
    })
    return [...new Set(texts)].slice(0, MAX_BYPASSES)
  }

  /** Counts the backends that a node publishes. Both addresses of a dual-stack task count as one. */
  countBackendsOf(node: NodeId): number {
    const records = this.#registry.countPublishedBy(node)
    const [counted, known = 0] = this.#backendCounts.get(node) ?? [0]
    if (counted === records) return known
    const keyOf = (each: BackendRecord) =>
      `${serviceIdOfBackend(each)} ${backendHostOf(each)} ${each.taskKey} ${each.port}`
    const { size } = new Set(this.#registry.publishedBy(node).map(keyOf))
    this.#backendCounts.set(node, [records, size])
    return size
  }

  close(): void {
    for (const stop of this.#unsubscribers) stop()
  }

  #addEvent(event: Omit<ClusterEvent, 'atMs'> | undefined): void {
    if (event && this.#isComplete) this.timeline.add({ ...event, atMs: this.#clock.wallMs() })
  }

  #onMembersChanged(ids: Iterable<NodeId>): void {
    this.#nodesByAddress = undefined
    for (const id of ids) {
      const before = this.nodes.get(id)
      const member = this.#peers.members.snapshot.rows.get(id)
      if (member === undefined) {
        this.nodes.delete(id)
        this.#backendCounts.delete(id)
        continue
      }
      const { state, endpoint } = member
      const isObservedChange = before?.state === 'alive' && this.#isComplete
      const sinceMs = isObservedChange ? this.#clock.wallMs() : before?.sinceMs
      const host = endpoint.address
      this.nodes.set(id, { host, state, sinceMs: state === 'alive' ? undefined : sinceMs })
      if (state !== before?.state) this.#addEvent(memberEvent(host, before?.state, state))
    }
  }

  #onRecordsChanged(ids: Iterable<GossipRecordId>): void {
    for (const id of ids) {
      const { node, kind, key } = parseRecordId(id)
      const record = this.#peers.records.snapshot.rows.get(id)
      if (kind === RECORD_KINDS.failureReport && parseTransportEndpoint(key) !== undefined)
        this.#updateFailureReport(key, node, record !== undefined)
      if (kind !== RECORD_KINDS.summary || key !== '') continue
      const nowMs = this.#clock.wallMs()
      const summary = this.#guard.decode(id, record, (each) => decodeSummary(each, nowMs))
      this.#updateSummary(node, summary)
    }
  }

  #updateSummary(node: NodeId, summary: NodeSummary | undefined): void {
    const before = this.summaries.get(node)
    if (summary === undefined) this.summaries.delete(node)
    else this.summaries.set(node, summary)
    if (before === undefined || summary === undefined) return
    for (const event of statusEvents(this.hostOf(node), before, summary)) this.#addEvent(event)
    for (const { key, event } of exitEvents(this.hostOf(node), before, summary)) {
      this.#addEvent(event)
      this.lost.addExit(key, event.text, this.#clock.wallMs())
    }
  }

  #updateFailureReport(key: string, node: NodeId, isReported: boolean): void {
    const known = this.failureReports.get(key)
    const backend = key.slice(key.indexOf('/') + 1)
    if (isReported && known === undefined) {
      const sinceMs = this.#isComplete ? this.#clock.wallMs() : undefined
      this.failureReports.set(key, { nodes: new Set([node]), sinceMs })
      const text = `backend ${backend} does not answer host ${this.hostOf(node)}`
      if (!this.timeline.retractRecovery(backend, this.#clock.wallMs() - FLAP_MS))
        this.#addEvent({ text, backend, isWarning: true })
    } else if (isReported) known?.nodes.add(node)
    else if (known?.nodes.delete(node) && known.nodes.size === 0) {
      this.failureReports.delete(key)
      // A report is also withdrawn when its backend is removed or its host dies.
      if (this.#isInService(backend))
        this.#addEvent({
          text: describeRecovery(backend),
          backend,
          isWarning: false,
        })
    }
  }

  #isInService(backend: string): boolean {
    const port = Number(backend.slice(backend.lastIndexOf(':') + 1))
    const isUsable = (each: BackendRecord) =>
      each.port === port &&
      each.weight > 0 &&
      !each.reachability &&
      formatEndpoint(each) === backend
    for (const { records } of this.services.values()) {
      for (const record of records) if (isUsable(record)) return true
    }
    return false
  }

  #onBackendsChanged({
    snapshot,
    keys,
    before,
  }: TableChange<BackendRecordKey, BackendRecord>): void {
    let eventBudget = this.#isComplete ? MAX_EVENTS_AT_ONCE : 0
    const changedServices = new Set<string>()
    for (const key of keys) {
      const [old, now] = [before.get(key), snapshot.rows.get(key)]
      const record = now ?? old
      if (record === undefined) continue
      this.#backendCounts.delete(record.node ?? this.#peers.self)
      const service = serviceIdOfBackend(record)
      this.#replaceBackend(service, old, now)
      const event =
        eventBudget > 0 && !this.#isCausedByNodeState(record) ? backendEvent(old, now) : undefined
      this.#updateTimes(old, now, event !== undefined)
      if (event === undefined) continue
      eventBudget--
      this.#addEvent({
        ...event,
        service,
        host: backendHostOf(record),
        backend: formatEndpoint(record),
      })
      changedServices.add(service)
    }
    for (const service of changedServices) {
      if (!this.services.has(service))
        this.#addEvent({ text: 'the service has no tasks any more', service, isWarning: false })
    }
    this.#isComplete = snapshot.isComplete
  }

  #replaceBackend(
    id: string,
    old: BackendRecord | undefined,
    now: BackendRecord | undefined,
  ): void {
    const service = this.services.get(id) ?? { records: new Set() }
    if (old !== undefined) service.records.delete(old)
    if (now !== undefined) service.records.add(now)
    service.healthyEndpoints = undefined
    if (service.records.size > 0) this.services.set(id, service)
    else this.services.delete(id)
    if (now !== undefined) this.lost.restore(id)
    else if (old !== undefined)
      this.lost.removeBackend(id, old, service.records.size === 0, this.#clock.wallMs())
  }

  #updateTimes(
    old: BackendRecord | undefined,
    now: BackendRecord | undefined,
    isObservedChange: boolean,
  ): void {
    if (now === undefined) return
    const times = old && this.times.get(old)
    if (isObservedChange) {
      const changedMs = this.#clock.wallMs()
      this.times.set(now, { addedMs: old ? times?.addedMs : changedMs, changedMs })
    } else if (times !== undefined) this.times.set(now, times)
  }

  /**
   * True if a backend changed only because its node failed or recovered. The event timeline then
   * shows one event for the node, instead of one for each of its backends.
   */
  #isCausedByNodeState({ node }: BackendRecord): boolean {
    if (node === undefined) return false
    const state = this.#peers.members.snapshot.rows.get(node)?.state
    return state !== 'alive' || this.#registry.isStateChanging(node)
  }
}
