/**
 * Polls the sockets of new tasks until their ports listen. A port that has listened once is soon
 * left alone; from then on, the clients' connections show its health.
 */
import { type Clock, Wakeup } from '../../base/clock.ts'
import { type Log, silentLog } from '../../base/log.ts'
import type { NamespaceListeners } from '../../kernel/namespace-listeners.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, type IpFamily, isIpv4 } from '../../model/ip.ts'
import type { TaskKey } from '../../model/task.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { ListenState, PortSockets } from './readiness.ts'

/** The addresses at which one port of a task is reached. It listens if any of them does. */
export type PortEndpoints = readonly Endpoint[]

interface Watch {
  readonly task: TaskKey
  readonly endpoints: PortEndpoints
  readonly sinceMs: number
  state: ListenState
  /** The address families in which it has listened. */
  families: readonly IpFamily[]
  openedMs?: number
  wasRead?: true
  /** The namespaces that have its addresses. Undefined until they are located. */
  paths?: readonly string[] | undefined
}

const POLL_MS = 40
/** A server that listens in one address family has this long to add the other. */
const SECOND_FAMILY_MS = 30_000
const STALLED_MS = 60_000
/** A port that has been closed for this long is read only every {@link SLOW_POLL_MS}. */
const FAST_POLLING_MS = 180_000
const SLOW_POLL_MS = 2000
/** The maximum fraction of time spent on reads, if many containers start at once. */
const MAX_SHARE = 0.2

export class ListenWatcher {
  /** Receives the tasks for which {@link stateOf} has changed. */
  onChange: ((tasks: ReadonlySet<TaskKey>) => void) | undefined
  readonly #clock: Clock
  readonly #log: Log
  readonly #kernel: Pick<NamespaceListeners, 'locate' | 'read'>
  readonly #watches = new Map<TaskKey, ReadonlyMap<string, Watch>>()
  readonly #pending = new Set<Watch>()
  readonly #wakeup = new Wakeup()

  constructor(
    clock: Clock,
    kernel: Pick<NamespaceListeners, 'locate' | 'read'>,
    log: Log = silentLog,
  ) {
    this.#log = log
    this.#clock = clock
    this.#kernel = kernel
  }

  stateOf(task: TaskKey, endpoints: PortEndpoints): PortSockets | undefined {
    return this.#watches.get(task)?.get(keyOf(endpoints))
  }

  /** Replaces the watched ports of a task. A port that is new has the state `initial` until it is read. */
  watch(task: TaskKey, ports: readonly PortEndpoints[], initial: ListenState): void {
    const before = this.#watches.get(task)
    if (before === undefined && ports.length === 0) return
    const watches = new Map(
      [...new Map(ports.map((each) => [keyOf(each), each]))].map(([key, endpoints]) => [
        key,
        before?.get(key) ?? this.#start(task, endpoints, initial),
      ]),
    )
    for (const [key, watch] of before ?? []) if (!watches.has(key)) this.#pending.delete(watch)
    if (watches.size > 0) this.#watches.set(task, watches)
    else this.#watches.delete(task)
  }

  async run(signal: AbortSignal): Promise<void> {
    const clock = this.#clock
    for (;;) {
      if (this.#pending.size === 0) await this.#wakeup.wait({ signal })
      const readMs = await this.poll()
      const isFast = [...this.#pending].some(
        ({ sinceMs }) => clock.nowMs() - sinceMs < FAST_POLLING_MS,
      )
      const timeoutMs = Math.max(isFast ? POLL_MS : SLOW_POLL_MS, readMs / MAX_SHARE)
      await this.#wakeup.wait({ signal, limit: { clock, timeoutMs } })
    }
  }

  /** Reads the sockets of all pending ports once, and returns the time that the reads took. */
  async poll(): Promise<number> {
    await this.#locate([...this.#pending].filter(({ paths }) => paths === undefined))
    const startMs = this.#clock.nowMs()
    await this.#read([...this.#pending].filter(({ paths }) => paths !== undefined))
    return this.#clock.nowMs() - startMs
  }

  #start(task: TaskKey, endpoints: PortEndpoints, state: ListenState): Watch {
    const watch = { task, endpoints, state, families: [], sinceMs: this.#clock.nowMs() }
    this.#pending.add(watch)
    this.#wakeup.wake()
    return watch
  }

  async #locate(watches: readonly Watch[]): Promise<void> {
    if (watches.length === 0) return
    const addressesOf = ({ endpoints }: Watch) => endpoints.map(({ address }) => address)
    const addresses = new Set(watches.flatMap(addressesOf))
    const found = await this.#kernel.locate(addresses).catch((error: unknown) => {
      this.#log.warn('failed to find the namespaces of new tasks, not waiting for their ports', {
        error,
      })
    })
    for (const watch of watches)
      watch.paths = addressesOf(watch).flatMap((address) => found?.get(address) ?? [])
  }

  async #read(watches: readonly Watch[]): Promise<void> {
    const listeners = new Map<string, ReadonlySet<string> | undefined>()
    for (const path of new Set(watches.flatMap(({ paths = [] }) => paths))) {
      const found = await this.#kernel.read(path)
      listeners.set(path, found && new Set(found.map(formatEndpoint)))
    }
    const changed = new Set<TaskKey>()
    for (const watch of watches) {
      const before = `${watch.state} ${watch.families}`
      const namespaces = watch.paths?.map((path) => listeners.get(path)) ?? []
      if (!advance(watch, namespaces, this.#clock.nowMs())) this.#pending.delete(watch)
      if (`${watch.state} ${watch.families}` !== before) changed.add(watch.task)
    }
    if (changed.size > 0) this.onChange?.(changed)
  }
}

/** Updates a watch from the listeners of its namespaces. Returns true if it must be read again. */
function advance(
  watch: Watch,
  namespaces: readonly (ReadonlySet<string> | undefined)[],
  nowMs: number,
): boolean {
  const open = watch.endpoints.filter((each) => namespaces.some((own) => own && accepts(own, each)))
  const families = open.map(({ address }) => familyOf(address))
  watch.families = [...new Set([...watch.families, ...families])]
  if (watch.families.length > 0) {
    watch.state = 'open'
    watch.openedMs ??= nowMs
    return open.length < watch.endpoints.length && nowMs - watch.openedMs < SECOND_FAMILY_MS
  }
  if (namespaces.length > 0 && !namespaces.includes(undefined)) watch.wasRead = true
  else if (!watch.wasRead) {
    watch.state = undefined
    return false
  } else if (namespaces.length > 0) watch.paths = undefined
  // The namespace of a task that exits disappears before its source reports that. The port stays closed.
  watch.state = nowMs - watch.sinceMs < STALLED_MS ? 'closed' : 'stalled'
  return true
}

/** The IPv6 wildcard usually takes IPv4 connections too. */
function accepts(listeners: ReadonlySet<string>, { address, port }: Endpoint): boolean {
  const bound = [address, '::', ...(isIpv4(address) ? ['0.0.0.0'] : [])] as Ip[]
  return bound.some((each) => listeners.has(formatEndpoint({ address: each, port })))
}

function keyOf(endpoints: PortEndpoints): string {
  return endpoints.map(formatEndpoint).join()
}
