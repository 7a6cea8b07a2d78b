/**
 * Ends the connections through a VIP to a backend that has left its service and answers nothing. It is
 * probed for as long as it has connections. Any response, even a reset, lets them continue.
 */
import { Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { runLoop } from '../base/health.ts'
import type { Table } from '../base/table.ts'
import { type BackendRecord, type BackendRecordKey, isExternalBackend } from '../model/backend.ts'
import type { Ip } from '../model/ip.ts'
import { type Member, type NodeId, visibilityOf } from '../model/node.ts'
import {
  type Backend,
  formatEndpoint,
  hasActiveBackend,
  type Service,
  type ServiceKey,
} from '../model/vip.ts'

interface ServiceBackend {
  readonly key: ServiceKey
  readonly backend: Pick<Backend, 'address' | 'port'>
}

export interface SilenceInputs {
  readonly services: Table<ServiceKey, Service>
  readonly backends: Table<BackendRecordKey, BackendRecord>
  readonly members: Table<NodeId, Member>
  readonly dataplane: {
    connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]>
    terminateConnections(backends: readonly ServiceBackend[]): Promise<void>
  }
  /** Resolves to true on any response from the endpoint, including a refused connection. */
  readonly isReachable: (endpoint: ServiceBackend['backend']) => Promise<boolean>
  /** Runs `terminate`, and tells the peer's host once that answers again. */
  readonly relayResets: (peer: Ip, terminate: () => Promise<void>) => Promise<void>
}

/** Longer than the pause of a virtual machine or the convergence of a network. */
const MAX_SILENCE_MS = 30_000
/** The limit for a backend that has not answered once since its node withdrew it: its container is gone. */
const WITHDRAWN_SILENCE_MS = 1000
const INTERVAL_MS = 1000
/** The interval doubles up to this while a backend responds, or while its service has no other. */
const MAX_INTERVAL_MS = 8000

interface Candidate extends ServiceBackend {
  dueMs: number
  intervalMs: number
  silentSinceMs?: number | undefined
}

type Context = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>

export class SilentBackends {
  readonly #ctx: Context
  readonly #inputs: SilenceInputs
  readonly #candidates = new Map<string, Candidate>()
  /** The records that their nodes have withdrawn, by endpoint, until that endpoint answers a probe. */
  readonly #withdrawn = new Map<string, BackendRecord>()
  readonly #wakeup = new Wakeup()

  /** Runs until the scope closes. */
  constructor(ctx: Context, inputs: SilenceInputs) {
    this.#ctx = ctx
    this.#inputs = inputs
    ctx.scope.defer(
      inputs.services.onChange(({ keys, before, snapshot }) => {
        for (const key of keys)
          if (key.startsWith('tcp')) this.#compare(key, before.get(key), snapshot.rows.get(key))
      }),
    )
    ctx.scope.defer(
      inputs.backends.onChange(({ before, snapshot }) => {
        for (const [key, record] of before)
          if (!snapshot.rows.has(key) && !isExternalBackend(record))
            this.#withdrawn.set(formatEndpoint(record.local ?? record), record)
        if (this.#withdrawn.size > 0) this.#wakeup.wake()
      }),
    )
    const pause = async (signal: AbortSignal, failures: number) => {
      if (this.#candidates.size + this.#withdrawn.size + failures === 0)
        await this.#wakeup.wait({ signal })
      await ctx.clock.sleep(INTERVAL_MS, { signal })
    }
    runLoop(ctx, { code: 'CONNECTION_CHECK_FAILED', subject: 'backends', pause }, () =>
      this.#check(),
    )
  }

  #compare(key: ServiceKey, before: Service | undefined, after: Service | undefined): void {
    if (before === undefined && this.#candidates.size === 0) return
    const trusted = after?.backends.filter(({ drainReason }) => drainReason !== 'suspect')
    const present = new Set(trusted?.map(formatEndpoint))
    for (const endpoint of present) this.#candidates.delete(`${key} ${endpoint}`)
    for (const { address, port } of before?.backends ?? []) {
      const candidate = { key, backend: { address, port }, dueMs: 0, intervalMs: INTERVAL_MS }
      if (present.has(formatEndpoint(candidate.backend)) || this.#candidates.has(nameOf(candidate)))
        continue
      this.#candidates.set(nameOf(candidate), candidate)
      this.#wakeup.wake()
    }
  }

  /** All due backends share one dump of the connections. */
  async #check(): Promise<void> {
    const nowMs = this.#ctx.clock.nowMs()
    const all = [...this.#candidates.values()]
    const endpoints = new Set(all.map(({ backend }) => formatEndpoint(backend)))
    for (const endpoint of this.#withdrawn.keys())
      if (!endpoints.has(endpoint)) this.#withdrawn.delete(endpoint)
    const due = all.filter(({ dueMs }) => dueMs <= nowMs)
    if (due.length === 0) return
    const connected = new Set((await this.#inputs.dataplane.connectedBackends(due)).map(nameOf))
    for (const name of due.map(nameOf)) if (!connected.has(name)) this.#candidates.delete(name)
    const byAddress = Map.groupBy(
      due.filter((each) => connected.has(nameOf(each))),
      ({ backend }) => backend.address,
    )
    await Promise.all([...byAddress.values()].map((candidates) => this.#probe(candidates)))
  }

  /** Probes the address that these backends share. */
  async #probe(candidates: readonly Candidate[]): Promise<void> {
    const backend = candidates[0]?.backend
    if (backend === undefined) return
    const startMs = this.#ctx.clock.nowMs()
    const isResponding = await this.#inputs.isReachable(backend)
    const dead = candidates.filter((each) => {
      each.silentSinceMs = isResponding ? undefined : (each.silentSinceMs ?? startMs)
      if (isResponding) this.#withdrawn.delete(formatEndpoint(each.backend))
      const remainingMs = (each.silentSinceMs ?? startMs) + this.#findSilenceLimitMs(each) - startMs
      each.dueMs = startMs + Math.min(each.intervalMs, remainingMs)
      each.intervalMs = Math.min(2 * each.intervalMs, MAX_INTERVAL_MS)
      // The backend may have returned to its service during the probe.
      return remainingMs <= 0 && this.#candidates.get(nameOf(each)) === each
    })
    if (dead.length === 0) return
    const { dataplane, relayResets } = this.#inputs
    await relayResets(backend.address, () => dataplane.terminateConnections(dead))
    for (const each of dead) this.#candidates.delete(nameOf(each))
    const fields = { address: backend.address, backends: dead.length }
    this.#ctx.log.warn('terminated connections to unreachable backends', fields)
  }

  #findSilenceLimitMs({ key, backend }: Candidate): number {
    const { services, members } = this.#inputs
    const record = this.#withdrawn.get(formatEndpoint(backend))
    const host = record?.node && visibilityOf(members.snapshot.rows.get(record.node))
    if (record && host !== 'suspect' && host !== 'dead') return WITHDRAWN_SILENCE_MS
    const service = services.snapshot.rows.get(key)
    return service && hasActiveBackend(service) ? MAX_SILENCE_MS : Number.POSITIVE_INFINITY
  }
}

function nameOf({ key, backend }: ServiceBackend): string {
  return `${key} ${formatEndpoint(backend)}`
}
