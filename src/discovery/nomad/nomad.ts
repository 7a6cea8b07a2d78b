/**
 * Follows the allocations of the local Nomad client (ADR 34).
 *
 * A blocking query returns the node's allocations whenever one changes. The client forwards it to
 * the Nomad servers. Check results exist only on the client and have no blocking query, so they are
 * polled, also while the servers are down. Whatever fails, the last known tasks stay in service.
 *
 * **Source:** Nomad HTTP API (`/v1/node/:id/allocations`, `/v1/client/allocation/:id/checks`)
 */
import { existsSync } from 'node:fs'
import * as v from 'valibot'
import { pollUntil, sleepUntilNextPeriod, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import { UntrustedListenerError } from '../../kernel/listeners.ts'
import type { ReportedTask } from '../../model/task.ts'
import type { NomadOptions } from '../config.ts'
import { type SourcePast, TaskSource } from '../source.ts'
import {
  type Allocation,
  allocationToTasks,
  type CheckResult,
  checkIntervalMsOf,
  parseAllocation,
} from './allocation.ts'
import { listNomadUrls, NomadApi } from './api.ts'

const RETRY_MS = 2000
const SEARCH_MS = 3000
/** The interval of the search on a host that shows no sign of Nomad. */
const IDLE_SEARCH_MS = 15_000
/** The interval while another program, such as a Nomad server, has the port. Checking its owner is costly. */
const OCCUPIED_SEARCH_MS = 30_000
/** Nomad's package creates the first path. Each client creates one of the cgroups when it starts. */
const SIGNS_OF_NOMAD = [
  '/etc/nomad.d',
  '/sys/fs/cgroup/nomad.slice',
  '/sys/fs/cgroup/freezer/nomad',
]
const WAIT_MS = 20_000
/** The pause between two blocking queries, which merges a burst of changes into one response. */
const PAUSE_MS = 25
const CHECK_TICK_MS = 500
const MAX_CHECK_PERIOD_MS = 5000

const listSchema = v.array(v.looseObject({ ID: v.string(), ClientStatus: v.string() }))
const namespacesSchema = v.array(v.object({ Name: v.string() }))
const nodeSchema = v.object({
  NodeResources: v.object({ Networks: v.nullish(v.array(v.object({ Mode: v.string() })), []) }),
})
const ENDED = ['complete', 'failed', 'lost']

const checksSchema = v.nullable(
  v.record(
    v.string(),
    v.object({
      Service: v.string(),
      Check: v.optional(v.string()),
      Task: v.optional(v.string()),
      Status: v.string(),
      Timestamp: v.number(),
    }),
  ),
)

type NomadContext = Pick<DaemonContext, 'clock' | 'log' | 'scope'>

interface PolledChecks {
  readonly results: readonly CheckResult[]
  /** True if the client has deleted the results, as it does when the allocation stops or fails. */
  readonly isDeleted: boolean
  readonly dueMs: number
}

/** The tasks of the local Nomad client. They are kept up to date until `ctx.scope` closes. */
export class NomadSource extends TaskSource {
  readonly #ctx: NomadContext
  readonly #options: NomadOptions
  #api: NomadApi | undefined
  #nodePath = ''
  #allocations: readonly Allocation[] = []
  /** The allocations that still exist but cannot be read. Their tasks stay as they are. */
  #unreadable: ReadonlyMap<string, NavstarError> = new Map()
  readonly #checks = new Map<string, PolledChecks>()
  readonly #listed = new Wakeup()
  #listError: NavstarError | undefined
  #checkError: NavstarError | undefined
  #ignoredListener = ''

  constructor({ clock, log, scope }: NomadContext, options: NomadOptions, history: SourcePast) {
    super({ clock, log }, 'nomad', options.url)
    this.#ctx = { clock, scope, log: log.child('nomad') }
    this.#options = options
    if (options.url === undefined) {
      this.disable()
      return
    }
    // Saved tasks apply at once, so that a Nomad without a leader does not delay the other sources.
    if (history.savedTasks?.length) this.replace(history.savedTasks)
    scope.defer(() => this.#api?.close())
    scope.run((signal) => this.#followAllocations(signal))
    scope.run((signal) => this.#followChecks(signal))
  }

  /** The URL of the Nomad client that was last tried, or else the value of the option `nomad`. */
  override get origin(): string {
    return this.#api?.url ?? super.origin
  }

  /**
   * Returns true if the servers can place allocations on these CNI networks of the client, which
   * reads its CNI directory only at a start or a reload.
   *
   * @throws NavstarError `NOMAD_FORBIDDEN`, `NOMAD_UNREACHABLE`
   */
  async hasCniNetworks(names: readonly string[], signal: AbortSignal): Promise<boolean> {
    const node = await this.#api?.read(this.#nodePath, nodeSchema, { signal })
    const modes = node?.value?.NodeResources.Networks.map(({ Mode }) => Mode) ?? []
    return names.every((name) => modes.includes(`cni/${name}`))
  }

  async #followAllocations(signal: AbortSignal): Promise<never> {
    const { clock } = this.#ctx
    for (;;) {
      const urls = await listNomadUrls(this.#options)
      const error = await this.#tryUrls(urls, signal)
      if (!this.tasks.snapshot.isComplete) this.replace([])
      const isExpected = this.#options.url !== 'auto' || this.tasks.snapshot.rows.size > 0
      // A local user who listens on Nomad's port must not be able to make this node unhealthy.
      const isFault = isExpected || (error && !(error.cause instanceof UntrustedListenerError))
      if (isFault) {
        const details = { attempt: 'find the Nomad client', cause: 'it is not running' }
        this.#listError = error ?? new NavstarError('NOMAD_UNREACHABLE', details)
        this.fail(this.#listError)
        await clock.sleep(RETRY_MS, { signal })
        continue
      }
      this.#allocations = []
      this.succeed('absent')
      const dueMs = clock.nowMs() + (urls.length === 0 ? IDLE_SEARCH_MS : OCCUPIED_SEARCH_MS)
      const isDue = () =>
        clock.nowMs() >= dueMs ||
        (urls.length === 0 && SIGNS_OF_NOMAD.some((path) => existsSync(path)))
      await pollUntil(isDue, { clock, periodMs: SEARCH_MS, signal })
    }
  }

  /** Follows the first Nomad client among `urls` until it fails. Returns undefined if there is none. */
  async #tryUrls(urls: readonly string[], signal: AbortSignal): Promise<NavstarError | undefined> {
    let untrusted: NavstarError | undefined
    for (const url of urls) {
      if (this.#api?.url !== url) {
        this.#api?.close()
        this.#api = new NomadApi(url, this.#options)
      }
      try {
        const facts = await this.#api.identify(signal)
        if (facts !== undefined) await this.#follow(this.#api, facts.stats.client.node_id, signal)
      } catch (cause) {
        signal.throwIfAborted()
        const error = toNavstarError(cause, 'read Nomad')
        if (!(error.cause instanceof UntrustedListenerError)) return error
        untrusted ??= error
      }
    }
    if (untrusted !== undefined && untrusted.message !== this.#ignoredListener)
      this.#ctx.log.warn('ignoring listener on the nomad port', { error: untrusted })
    this.#ignoredListener = untrusted?.message ?? ''
    return untrusted
  }

  async #follow(api: NomadApi, nodeId: string, signal: AbortSignal): Promise<never> {
    this.#nodePath = `/v1/node/${encodeURIComponent(nodeId)}`
    const path = `${this.#nodePath}/allocations`
    for (let index = '0'; ; ) {
      const waitMs = index === '0' || this.#unreadable.size > 0 ? RETRY_MS : WAIT_MS
      const query = `?index=${index}&wait=${waitMs}ms`
      const listed = await api.read(path + query, listSchema, { signal, waitMs })
      if (listed.value === undefined) throw new Error(`Nomad has no ${path}`)
      if (listed.value.length === 0) await assertReadsJobs(api, signal)
      await this.#accept(api, listed.value, signal)
      index = listed.index
      await this.#ctx.clock.sleep(PAUSE_MS, { signal })
    }
  }

  async #accept(api: NomadApi, list: v.InferOutput<typeof listSchema>, signal: AbortSignal) {
    const unreadable = new Map<string, NavstarError>()
    const allocations = list.flatMap((json) => {
      try {
        return ENDED.includes(json.ClientStatus) ? [] : parseAllocation(json)
      } catch (cause) {
        const attempt = `read allocation ${json.ID}`
        unreadable.set(json.ID, new NavstarError('NOMAD_UNREACHABLE', { attempt, cause }))
        return []
      }
    })
    this.#drainStopped(allocations)
    // Nomad silently omits the allocations of namespaces that the token may not read. The client
    // shows whether an allocation is gone or only hidden.
    const missing = new Set(this.#listTasks().map(({ sandbox }) => sandbox?.id ?? ''))
    for (const { ID } of list) missing.delete(ID)
    for (const id of missing)
      await assertGone(api, id, signal).catch((error) => unreadable.set(id, error))
    await this.#pollChecks(api, allocations, signal)
    this.#allocations = allocations
    this.#unreadable = unreadable
    const live = new Set(allocations.map(({ ID }) => ID))
    for (const id of this.#checks.keys()) if (!live.has(id)) this.#checks.delete(id)
    this.#listError = undefined
    this.hasResponded = true
    this.#publish()
    this.#listed.wake()
  }

  /** Without a `shutdown_delay`, the signal follows within 100 ms, so draining waits for no further request. */
  #drainStopped(listed: readonly Allocation[]): void {
    const ids = new Set(this.#allocations.map(({ ID }) => ID))
    const stopped = listed.filter(({ ID, DesiredStatus }) => DesiredStatus !== 'run' && ids.has(ID))
    if (stopped.length === 0) return
    this.#allocations = this.#allocations.map(
      (known) => stopped.find(({ ID }) => ID === known.ID) ?? known,
    )
    this.#publish()
  }

  async #followChecks(signal: AbortSignal): Promise<never> {
    for (;;) {
      while (!this.#allocations.some((each) => checkIntervalMsOf(each) < Infinity))
        await this.#listed.wait({ signal })
      await sleepUntilNextPeriod(this.#ctx.clock, CHECK_TICK_MS, signal)
      const hasChanged = this.#api && (await this.#pollChecks(this.#api, this.#allocations, signal))
      if (hasChanged && this.#allocations.length > 0) this.#publish()
    }
  }

  /** Reads the check results that are due. Returns true if anything that affects the tasks changed. */
  async #pollChecks(api: NomadApi, allocations: readonly Allocation[], signal: AbortSignal) {
    const { clock } = this.#ctx
    const hadError = this.#checkError !== undefined
    const waiting = new Set(
      this.#listTasks().flatMap((task) => (task.health === 'healthy' ? [] : task.sandbox?.id)),
    )
    let hasChanged = false
    try {
      for (const allocation of allocations) {
        const [{ ID }, intervalMs] = [allocation, checkIntervalMsOf(allocation)]
        const before = this.#checks.get(ID)
        if (intervalMs === Infinity || clock.nowMs() < (before?.dueMs ?? 0)) continue
        const results = (await readChecks(api, ID, signal)) ?? []
        const isPassing = results.length > 0 && results.every(({ Status }) => Status === 'success')
        const periodMs = Math.min(intervalMs / (isPassing ? 4 : 10), MAX_CHECK_PERIOD_MS)
        const isDeleted = results.length === 0 && hasHadResults(before)
        this.#checks.set(ID, { results, isDeleted, dueMs: clock.nowMs() + periodMs })
        hasChanged ||=
          isDeleted || waiting.has(ID) || summarize(results) !== summarize(before?.results ?? [])
      }
      this.#checkError = undefined
    } catch (cause) {
      signal.throwIfAborted()
      this.#checkError = toNavstarError(cause, 'read the checks of Nomad')
    }
    return hasChanged || hadError !== (this.#checkError !== undefined)
  }

  #listTasks(): readonly ReportedTask[] {
    return [...this.tasks.snapshot.rows.values()]
  }

  #publish(): void {
    const { rows } = this.tasks.snapshot
    this.replace([
      ...this.#listTasks().filter((task) => this.#unreadable.has(task.sandbox?.id ?? '')),
      ...this.#allocations.flatMap((allocation) => {
        const { results = [], isDeleted } = this.#checks.get(allocation.ID) ?? {}
        // While the servers are down, deleted results are the only sign that an allocation has ended.
        const hasEnded = isDeleted && this.#listError !== undefined
        const current = hasEnded ? { ...allocation, DesiredStatus: 'stop' } : allocation
        return allocationToTasks(current, results, rows)
      }),
    ])
    const error = this.#listError ?? this.#checkError ?? this.#unreadable.values().next().value
    if (error === undefined) this.succeed('current')
    else this.fail(error)
  }
}

/** Returns undefined for an allocation that the client does not have. */
async function readChecks(api: NomadApi, id: string, signal: AbortSignal) {
  const path = `/v1/client/allocation/${encodeURIComponent(id)}/checks`
  const { value } = await api.read(path, checksSchema, { signal })
  return value === undefined ? undefined : Object.values(value ?? {})
}

/**
 * The client caches ACL policies, so it may still show an allocation that the servers already hide.
 *
 * @throws NavstarError unless the client confirms that it no longer has the allocation
 */
async function assertGone(api: NomadApi, id: string, signal: AbortSignal): Promise<void> {
  if ((await readChecks(api, id, signal)) === undefined) return
  const cause = 'the client runs it, but the servers do not list it'
  throw new NavstarError('NOMAD_FORBIDDEN', { attempt: `read allocation ${id}`, cause })
}

function hasHadResults(checks: PolledChecks | undefined): boolean {
  return checks !== undefined && (checks.isDeleted || checks.results.length > 0)
}

function summarize(results: readonly CheckResult[]): string {
  return results.map(({ Service, Status }) => `${Service} ${Status}`).join()
}

/** @throws NavstarError `NOMAD_FORBIDDEN` if the token hides every allocation */
async function assertReadsJobs(api: NomadApi, signal: AbortSignal): Promise<void> {
  const { value = [] } = await api.read('/v1/namespaces', namespacesSchema, { signal })
  for (const { Name } of value) {
    // Nomad checks the permission before it finds that the job does not exist.
    const path = `/v1/job/navstar-permission-check?namespace=${encodeURIComponent(Name)}`
    const error = await api.read(path, v.unknown(), { signal }).then(
      () => undefined,
      (each) => each,
    )
    if (error === undefined) return
    if (error.code !== 'NOMAD_FORBIDDEN') throw error
  }
  const cause = 'the token lacks read-job in every namespace'
  throw new NavstarError('NOMAD_FORBIDDEN', { attempt: 'list the allocations', cause })
}
