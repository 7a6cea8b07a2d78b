/**
 * Finds this node's UDP backends that refuse their clients' datagrams. No dataplane sees the ICMP
 * errors, but the backend's namespace counts datagrams to closed ports. A backend is reported while
 * that counter rises and no socket is bound to its address. A node without UDP backends reads nothing.
 *
 * **Source:** `udpNoPorts` in RFC 4113; proc_pid_net(5)
 */
import { readFile } from 'node:fs/promises'
import { type Clock, Wakeup } from '../base/clock.ts'
import { ignoreError } from '../base/errors.ts'
import { listListeners } from '../kernel/listeners.ts'
import { PROCESS_UNAVAILABLE } from '../kernel/procfs.ts'
import type { BackendRecord } from '../model/backend.ts'
import { type Ip, isIpv4, isLoopback } from '../model/ip.ts'
import type { LocalWorkloads } from './inputs.ts'
import { findTaskNamespace, type Namespace } from './namespaces.ts'

const SAMPLE_MS = 2000
/** Further backends take turns, so their faults take longer to find. */
const BACKENDS_PER_SAMPLE = 8
/** Fewer refusals can happen while a task starts or stops. */
const MIN_REFUSALS = 3
/** A report ends after this long without a refusal. */
const HOLD_MS = 20_000
/** The search for a namespace reads all processes, so a failed one is repeated ever more rarely. */
const MAX_SEARCH_PAUSE_MS = 60_000

interface Watch {
  readonly backend: BackendRecord
  namespace?: Namespace | undefined
  searchPauseMs: number
  nextSearchMs: number
  /** The namespace's counter at the previous sample. */
  total?: number
  refusals: number
  lastRefusalMs: number
}

/** Watches the UDP backends of this node's tasks. */
export class RefusalWatcher {
  readonly #clock: Clock
  readonly #local: LocalWorkloads
  readonly #wakeup = new Wakeup()
  /** In the order in which they are sampled. */
  #watches = new Map<string, Watch>()
  #isStale = true

  constructor(clock: Clock, local: LocalWorkloads) {
    this.#clock = clock
    this.#local = local
  }

  /** The backends that refuse datagrams. */
  get refusing(): BackendRecord[] {
    const all = [...this.#watches.values()].filter(({ refusals }) => refusals >= MIN_REFUSALS)
    return all.map(({ backend }) => backend).sort((left, right) => (left.key < right.key ? -1 : 1))
  }

  /** Call it when the local backends have changed. */
  refresh(): void {
    this.#isStale = true
    this.#wakeup.wake()
  }

  /** Runs until the signal aborts, and calls `onChange` when {@link refusing} changes. */
  async run(onChange: () => void, signal: AbortSignal): Promise<void> {
    const listKeys = () => this.refusing.map(({ key }) => key).join()
    for (;;) {
      const before = listKeys()
      if (this.#isStale) this.#followBackends()
      for (const [key, watch] of [...this.#watches].slice(0, BACKENDS_PER_SAMPLE)) {
        this.#watches.delete(key)
        this.#watches.set(key, watch)
        if (this.#clock.nowMs() - watch.lastRefusalMs > HOLD_MS) watch.refusals = 0
        // A read fails if the process has ended, and the task may have another one.
        await this.#sample(watch).catch(() => {
          watch.namespace = undefined
        })
      }
      if (listKeys() !== before) onChange()
      if (this.#watches.size > 0) await this.#clock.sleep(SAMPLE_MS, { signal })
      else await this.#wakeup.wait({ signal })
    }
  }

  #followBackends(): void {
    this.#isStale = false
    const active = [...this.#local.backends()].filter(
      ({ protocol, weight, taskKey }) =>
        protocol === 'udp' && weight > 0 && !taskKey.startsWith('services/'),
    )
    const fresh = { searchPauseMs: 0, nextSearchMs: 0, refusals: 0, lastRefusalMs: 0 }
    this.#watches = new Map(
      active.map((backend) => [
        backend.key,
        { ...fresh, ...this.#watches.get(backend.key), backend },
      ]),
    )
  }

  async #sample(watch: Watch): Promise<void> {
    const { backend } = watch
    const total = await this.#readCounter(watch)
    if (total === undefined) return
    const increase = total - (watch.total ?? total)
    watch.total = total
    if (increase <= 0 && watch.refusals === 0) return
    const { path, pid } = watch.namespace ?? {}
    const ports = this.#taskOf(backend)?.ports ?? []
    const mapped = ports.filter(({ hostPort }) => path !== undefined && hostPort === backend.port)
    const ownPorts: (number | undefined)[] = [
      backend.port,
      ...mapped.map(({ port, localPort }) => localPort ?? port),
    ]
    const sockets = await listListeners('udp', pid)
    if (
      sockets.some(
        ({ address, port }) => ownPorts.includes(port) && isReached(address, backend.address),
      )
    ) {
      watch.refusals = 0
    } else if (increase > 0) {
      watch.refusals += increase
      watch.lastRefusalMs = this.#clock.nowMs()
    }
  }

  /** Returns undefined if no process of the task is known. */
  async #readCounter(watch: Watch): Promise<number | undefined> {
    const read = async () => watch.namespace && readNoPorts(watch.namespace, watch.backend)
    const total = await read().catch(ignoreError(...PROCESS_UNAVAILABLE))
    const nowMs = this.#clock.nowMs()
    if (total !== undefined) watch.searchPauseMs = 0
    if (total !== undefined || nowMs < watch.nextSearchMs) return total
    watch.nextSearchMs = nowMs + watch.searchPauseMs
    watch.searchPauseMs = Math.min(2 * watch.searchPauseMs + SAMPLE_MS, MAX_SEARCH_PAUSE_MS)
    const task = this.#taskOf(watch.backend)
    const found = task && (await findTaskNamespace(this.#local, task))
    watch.namespace = found?.path !== undefined && found.pid === undefined ? undefined : found
    return read()
  }

  #taskOf({ taskKey }: BackendRecord) {
    return [...this.#local.tasks()].find(({ key }) => key === taskKey)
  }
}

/** True if a socket with this local address can receive a backend's datagrams. */
export function isReached(bound: Ip, address: Ip): boolean {
  return !isLoopback(bound) && (bound === '::' || isIpv4(bound) === isIpv4(address))
}

/** Reads how many datagrams of the backend's address family have found no socket in a namespace. */
async function readNoPorts({ pid }: Namespace, { address }: BackendRecord): Promise<number> {
  const [file, pattern] = isIpv4(address)
    ? ['snmp', /^Udp: \d+ (\d+)/m]
    : ['snmp6', /^Udp6NoPorts\s+(\d+)/m]
  const text = await readFile(`/proc/${pid ?? 'self'}/net/${file}`, 'latin1')
  return Number(pattern.exec(text)?.[1] ?? 0)
}
