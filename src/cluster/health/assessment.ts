/** How every service and node does at one moment, by what gossip says. */
import type { BackendRecord } from '../../model/backend-record.ts'
import type { Cause, NodeRow, ServiceRow } from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node-id.ts'
import { formatEndpoint, whyDraining } from '../../model/vip.ts'
import { serviceIdBehind } from '../service-id.ts'
import type { Balancing, Peers } from '../sources.ts'
import { causesOf, LOST_MS } from './causes.ts'
import { isDrained } from './events.ts'
import type { Inventory } from './inventory.ts'
import { type JudgedBackend, serviceRowOf } from './service-health.ts'
import { NEARLY_ALL, type Trials } from './trials.ts'

interface Sources {
  readonly inventory: Inventory
  readonly trials: Trials
  readonly peers: Peers
  readonly balancing: Balancing
}

const BETTER = { in: 0, draining: 1, out: 2 }
const WORSE = { down: 0, hurt: 1, healthy: 2 }

/** Made anew when somebody asks after a change. It looks closely only at services with a sign of trouble. */
export class Assessment {
  /** The worst first, then by name. */
  readonly services: readonly ServiceRow[]
  /** Trouble first, then by address. */
  readonly nodes: readonly NodeRow[]
  /** With all their services and hosts. */
  readonly causes: readonly Cause[]
  readonly #sources: Sources
  readonly #nowMs: number
  /** Backends of dead nodes, by service. */
  readonly #lost: ReadonlyMap<string, readonly BackendRecord[]>
  /** Services that answer neither another host nor this one, with the first complaint. */
  readonly #outages: ReadonlyMap<string, { readonly sinceMs: number }>

  constructor(sources: Sources, nowMs: number) {
    const { inventory, peers, balancing } = sources
    this.#sources = sources
    this.#nowMs = nowMs
    const isIsolated = peers.isIsolated()
    const dead = [...inventory.nodes].filter(([, { state }]) => state === 'dead' && !isIsolated)
    this.#lost = Map.groupBy(
      dead.flatMap(([id]) => balancing.statedBy(id)),
      serviceIdBehind,
    )
    const confirmed = inventory.complaints().filter(({ service, host, percent }) => {
      const isOfOther = host !== inventory.hostOf() || inventory.nodes.size === 1
      return isOfOther && percent >= NEARLY_ALL && sources.trials.failed.has(service)
    })
    confirmed.sort((left, right) => right.sinceMs - left.sinceMs)
    this.#outages = new Map(confirmed.map((each) => [each.service, each]))
    const troubled: JudgedBackend[] = []
    this.services = this.#judgeServices(troubled).sort(
      (left, right) => WORSE[left.health] - WORSE[right.health] || (left.id < right.id ? -1 : 1),
    )
    this.nodes = nodeRows(sources)
    this.causes = causesOf({ nowMs, isIsolated, nodes: this.nodes, backends: troubled })
  }

  /** What all nodes state of a service. Dead ones count for a while, or as long as there are no others. */
  recordsOf(id: string): readonly BackendRecord[] {
    const { services, nodes, startMs } = this.#sources.inventory
    const living = [...(services.get(id)?.records ?? [])]
    const lost = (this.#lost.get(id) ?? []).filter(({ node }) => {
      const sinceMs = (node && nodes.get(node)?.sinceMs) ?? startMs
      return living.length === 0 || this.#nowMs - sinceMs < LOST_MS
    })
    return [...living, ...lost]
  }

  /** The backends of a service. Where several nodes state one, the best word counts, as in the data plane. */
  backendsOf(id: string): JudgedBackend[] {
    const all = this.recordsOf(id).map((record) => this.#judge(id, record))
    all.sort((left, right) => BETTER[right.state] - BETTER[left.state])
    return [...new Map(all.map((each) => [each.address, each])).values()]
  }

  /** @param troubled receives all backends of the services that are not healthy */
  #judgeServices(troubled: JudgedBackend[]): ServiceRow[] {
    const { services, doubts } = this.#sources.inventory
    const complaints = Map.groupBy(this.#sources.inventory.complaints(), ({ service }) => service)
    const doubted = new Set([...doubts.keys()].map((key) => parseEndpoint(key.slice(4))?.address))
    const isWell = ({ weight, isDoubted, address, local }: BackendRecord) =>
      weight > 0 && !isDoubted && (doubted.size === 0 || !(local || doubted.has(address)))
    return [...new Set([...services.keys(), ...this.#lost.keys()])].map((id): ServiceRow => {
      const known = services.get(id)
      const records = [...(known?.records ?? [])]
      if (known && !this.#lost.has(id) && !complaints.has(id) && records.every(isWell)) {
        known.endpoints ??= new Set(records.map(formatEndpoint)).size
        return { id, health: 'healthy', backends: { in: known.endpoints, draining: 0, out: 0 } }
      }
      const backends = this.backendsOf(id)
      const row = serviceRowOf(id, backends, complaints.get(id) ?? [])
      if (row.health !== 'healthy') for (const backend of backends) troubled.push(backend)
      return row
    })
  }

  #judge(service: string, record: BackendRecord): JudgedBackend {
    const { taskKey, zone, nodeIp: host } = record
    const { addedMs, changedMs: sinceMs } = this.#sources.inventory.times.get(record) ?? {}
    const task = taskKey.slice(taskKey.indexOf('/') + 1)
    const address = formatEndpoint(record)
    return { service, address, host, zone, task, addedMs, sinceMs, ...this.#verdict(record) }
  }

  #verdict(record: BackendRecord): Verdict {
    const { inventory, peers } = this.#sources
    const { node = peers.self, weight, drainReason } = record
    if (weight === 0 && drainReason === undefined) {
      const drained = isDrained(inventory.summaries.get(node)) ? 'host' : 'backend'
      const why = drained === 'host' ? 'an operator drained its host' : whyDraining(record)
      return { state: 'draining', why, drained }
    }
    const { state = 'alive', sinceMs, host } = inventory.nodes.get(node) ?? {}
    if (state !== 'alive' && !peers.isIsolated()) {
      const why = `its host is ${state === 'dead' ? 'dead' : 'silent'}`
      return { state: 'out', why, sinceMs, fault: 'silent', ...(host && { host }) }
    }
    if (weight > 0) return this.#verdictOfClients(record)
    const why = whyDraining(record)
    if (drainReason === 'unhealthy') return { state: 'out', why, fault: 'unhealthy' }
    return { state: 'draining', why, isLastResort: drainReason === 'killing' }
  }

  /** This node tries every backend that another reports: a second opinion. */
  #verdictOfClients(record: BackendRecord): Verdict {
    const { inventory, balancing } = this.#sources
    const outage = this.#outages.get(serviceIdBehind(record))
    if (outage !== undefined) {
      const why = `its service answers neither its clients nor host ${inventory.hostOf()}`
      return { state: 'out', why, fault: 'unanswered', sinceMs: outage.sinceMs }
    }
    const keys = [record, record.local ?? record].map(
      (each) => `${record.protocol}/${formatEndpoint(each)}`,
    )
    const doubt = keys.map((key) => inventory.doubts.get(key)).find((each) => each !== undefined)
    const isAlive = (node: NodeId) => inventory.nodes.get(node)?.state === 'alive'
    const clients = [...(doubt?.nodes ?? [])].filter(isAlive).map((node) => inventory.hostOf(node))
    if (clients.length === 0) return { state: 'in', why: 'it is healthy' }
    const whom = clients.length === 1 ? `host ${clients[0]}` : `${clients.length} client hosts`
    const found = { fault: 'unanswered', clients, sinceMs: doubt?.sinceMs } as const
    return keys.some((key) => balancing.isEjected(key))
      ? { ...found, state: 'out', why: `it does not answer ${whom}` }
      : { ...found, state: 'in', why: `it answers host ${inventory.hostOf()}, but not ${whom}` }
  }
}

type Verdict = Pick<JudgedBackend, 'state' | 'why'> & Partial<JudgedBackend>

function nodeRows({ inventory, peers, balancing }: Sources): NodeRow[] {
  const rows = [...inventory.nodes].map(([id, node]): NodeRow => {
    const summary = inventory.summaries.get(id)
    const { hostname, zone, version, plane, problems = [] } = summary ?? {}
    return {
      ...{ id, ...node, hostname, zone, version, plane, problems },
      isSelf: id === peers.self,
      isDrained: isDrained(summary),
      backends: balancing.statedBy(id).length,
    }
  })
  const keys = new Map(rows.map((row) => [row, `${rankOf(row)} ${sortable(row.host)}`]))
  return rows.sort((left, right) => ((keys.get(left) ?? '') < (keys.get(right) ?? '') ? -1 : 1))
}

function rankOf({ state, problems }: NodeRow): number {
  if (state === 'alive') return problems.length > 0 ? 1 : 2
  return state === 'left' ? 3 : 0
}

/** A text in which 10.0.0.9 comes before 10.0.0.10. */
export function sortable(address: string): string {
  return address.replaceAll(/\d+/g, (digits) => digits.padStart(5, '0'))
}
