/**
 * Keeps the CNI configurations of Mesos and Nomad current (ADR 53).
 *
 * The daemon's sandbox cannot write to their directories. The daemon therefore only compares, and
 * creates a file for which systemd runs `navstar host cni sync`. It also does so when a runtime has
 * started, because that runtime may be new or have other directories.
 */
import { writeFileSync } from 'node:fs'
import { timeToNextPeriodMs, Wakeup, withDeadline } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { runLoop } from '../base/health.ts'
import type { Table } from '../base/table.ts'
import { formatList } from '../base/text.ts'
import type { Network, NetworkName } from '../model/network.ts'
import type { CniOptions } from './config.ts'
import { type CniTarget, type FilePlan, planFiles, readTargets } from './runtime-files.ts'

/** **Source:** `packaging/units/navstar-cni.path` */
const REQUEST_PATH = '/run/navstar/cni-request'
const POLL_MS = 3000
/** A request that has had no effect for this long is reported and repeated. */
const REQUEST_TIMEOUT_MS = 20_000
const QUERY_TIMEOUT_MS = 2000

/** The local Mesos agent or Nomad client. */
export interface CniRuntime {
  readonly status: { readonly state: string }
  /** Grows with each start of the runtime. */
  readonly connectCount: number
  /** Returns true if the running process can use these networks once their files exist. */
  hasCniNetworks(names: readonly string[], signal: AbortSignal): Promise<boolean>
}

/** The response of `/v1/navstar/cni`. */
export interface CniFilesView {
  /** One entry for each directory that navstar maintains. */
  readonly runtimes: readonly {
    readonly runtime: CniTarget['runtime']
    /** The network names that it gets. */
    readonly names: readonly string[]
    /** The files that have yet to be written or deleted. */
    readonly outdated: readonly string[]
    /** What the operator must do before the running process can use the files. */
    readonly advice?: string | undefined
  }[]
}

interface WatcherInputs {
  readonly networks: Table<NetworkName, Network>
  readonly runtimes: Readonly<Record<CniTarget['runtime'], CniRuntime>>
  /** Tests use other paths. */
  readonly paths?: { readonly targets: string; readonly request: string }
}

type WatcherContext = Pick<DaemonContext, 'clock' | 'health' | 'scope'>

/** Watches until `ctx.scope` closes. */
export class CniFileWatcher {
  readonly #ctx: WatcherContext
  readonly #options: CniOptions
  readonly #inputs: WatcherInputs
  /** For each runtime, the start and the networks about which it need not be asked again. */
  readonly #settled = new Map<CniRuntime, string>()
  #startCount = 0
  /** The outdated paths of the latest request, and when it was first and last made. */
  #request = { paths: '', firstMs: 0, lastMs: 0 }

  constructor(ctx: WatcherContext, options: CniOptions, inputs: WatcherInputs) {
    const { clock, health, scope } = ctx
    this.#ctx = ctx
    this.#options = options
    this.#inputs = inputs
    const changed = new Wakeup()
    scope.defer(inputs.networks.onChange(() => changed.wake()))
    const pause = async (signal: AbortSignal) => {
      await changed.wait({
        signal,
        limit: { clock, timeoutMs: timeToNextPeriodMs(clock, POLL_MS) },
      })
    }
    runLoop(ctx, { code: 'CNI_FILES_OUTDATED', pause }, () => this.#compare())
    health.watch('AGENT_RESTART_NEEDED', async () => [
      ...new Set((await this.describe()).runtimes.map(({ advice }) => advice)),
    ])
  }

  /** @throws NavstarError `CNI_INSTALL_FAILED` */
  async describe(): Promise<CniFilesView> {
    const runtimes = (this.#plan() ?? []).map(async ({ target, plan }) => {
      const outdated = listOutdatedPaths(plan)
      const needsRestart = outdated.length === 0 && !(await this.#isLoaded(target, plan))
      return {
        runtime: target.runtime,
        names: plan.names,
        outdated,
        advice: needsRestart ? describeRestart(target) : undefined,
      }
    })
    return { runtimes: await Promise.all(runtimes) }
  }

  /** Returns undefined before `navstar setup`, and until the networks have been read. */
  #plan(): readonly { target: CniTarget; plan: FilePlan }[] | undefined {
    const { rows, isComplete } = this.#inputs.networks.snapshot
    if (!isComplete) return undefined
    return readTargets(this.#inputs.paths?.targets)?.map((target) => {
      const names = [...rows.values()].flatMap(({ name, project }) => (project ? [] : name))
      return { target, plan: planFiles(target, names, this.#options) }
    })
  }

  #compare(): void {
    const plans = this.#plan()?.map(({ plan }) => plan)
    if (plans === undefined) return
    const { mesos, nomad } = this.#inputs.runtimes
    const startCount = mesos.connectCount + nomad.connectCount
    const nowMs = this.#ctx.clock.nowMs()
    const outdated = plans.flatMap(listOutdatedPaths)
    if (outdated.join() !== this.#request.paths)
      this.#request = { paths: outdated.join(), firstMs: nowMs, lastMs: -Infinity }
    const isOverdue = (sinceMs: number) =>
      outdated.length > 0 && nowMs - sinceMs >= REQUEST_TIMEOUT_MS
    if (startCount !== this.#startCount || isOverdue(this.#request.lastMs)) {
      this.#startCount = startCount
      this.#request.lastMs = nowMs
      writeFileSync(this.#inputs.paths?.request ?? REQUEST_PATH, '')
    }
    if (isOverdue(this.#request.firstMs)) throw new Error(formatList(outdated))
    const [conflict] = plans.flatMap(({ conflicts }) => conflicts)
    if (conflict !== undefined) throw new Error(conflict)
  }

  /** A runtime that does not answer counts as loaded, because its task source reports that fault. */
  async #isLoaded(target: CniTarget, { names }: FilePlan): Promise<boolean> {
    const runtime = this.#inputs.runtimes[target.runtime]
    const state = `${runtime.connectCount} ${names}`
    if (runtime.status.state !== 'current' || this.#settled.get(runtime) === state) return true
    const { clock, scope } = this.#ctx
    const deadline = { clock, timeoutMs: QUERY_TIMEOUT_MS, signal: scope.signal }
    try {
      if (!(await withDeadline(deadline, (signal) => runtime.hasCniNetworks(names, signal))))
        return false
      this.#settled.set(runtime, state)
    } catch (error) {
      const isDenied = error instanceof NavstarError && error.code === 'MESOS_FORBIDDEN'
      if (isDenied) this.#settled.set(runtime, state)
    }
    return true
  }
}

function listOutdatedPaths({ writes, removals, missingLink }: FilePlan): readonly string[] {
  return [...writes.keys(), ...removals, ...(missingLink ? [missingLink] : [])]
}

function describeRestart({ runtime, unit }: CniTarget): string {
  if (runtime === 'nomad') return 'Nomad has not loaded all networks; run `systemctl reload nomad`'
  const remedy = unit ? `run \`systemctl restart ${unit}\`` : 'set them, and restart it'
  return `the Mesos agent runs without CNI directories; ${remedy}`
}
