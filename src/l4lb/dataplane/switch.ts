/**
 * A dataplane wrapper whose implementation can be replaced without interrupting traffic.
 *
 * The switch is make-before-break: the new dataplane is fully programmed before the old one is
 * stopped. While both are active, each connection is still translated only once, because a
 * translated destination is no longer a VIP for the other dataplane. See
 * `docs/design/adr/0009-dataplane-switch.md`.
 */

import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import type { TableSnapshot } from '../../base/table.ts'
import type { CallerCounters } from '../../model/caller.ts'
import type { RejectedDestination, Service, ServiceKey } from '../../model/vip.ts'
import {
  type ApplyOutcome,
  type Dataplane,
  type DataplaneKind,
  type DataplaneOperation,
  type KernelDrift,
  listManagedMechanisms,
  type ObservedServices,
  type ServiceBackend,
  type ServiceStats,
  type UnsupportedVipOption,
} from './dataplane.ts'
import { diffServices } from './diff.ts'

/** The arguments of {@link SwitchableDataplane.switchTo}. */
export interface SwitchRequest {
  /** The dataplane to switch to, already opened. It is closed if the switch fails. */
  readonly next: Dataplane
  /**
   * Returns the services to program into the dataplane being switched to. It is called after all
   * queued kernel writes have finished.
   */
  readonly desired: () => TableSnapshot<ServiceKey, Service>
  /** Stops a dataplane from taking new connections. */
  readonly retire: (kind: DataplaneKind) => Promise<unknown>
  /**
   * Aborts the dataplane switch when the daemon shuts down. After an abort, both the old and the
   * new dataplane may accept connections until the daemon starts again.
   */
  readonly signal: AbortSignal
}

/**
 * How long a dataplane switch waits for in-flight packets before it stops the replaced dataplane.
 */
const SETTLE_MS = 250

/**
 * The maximum number of attempts to program the target of a dataplane switch. One is enough unless
 * another program writes to the kernel concurrently.
 */
const MAX_ROUNDS = 3

/** Delegates every call to the active dataplane, and blocks writes while it is being replaced. */
export class SwitchableDataplane implements Dataplane {
  /**
   * Called when UDP flows to removed backends are terminated. After a dataplane switch, the old
   * dataplane may still carry some of those flows, and the callback lets it end them too.
   */
  onUdpTermination: (() => void) | undefined
  /**
   * Counts the open connections of the active and the replaced dataplanes together. It returns
   * undefined if no replaced dataplane has kernel state.
   */
  countAfterSwitch:
    | ((backends: readonly ServiceBackend[]) => Promise<readonly number[]> | undefined)
    | undefined
  #active: Dataplane
  readonly #clock: Clock
  /**
   * Runs kernel writes and dataplane switches one at a time, so that no switch happens mid-write.
   */
  readonly #changes = new SerialQueue()
  readonly #switches = new SerialQueue()
  #listener: ((change: KernelDrift) => void) | undefined
  #onTraffic: (() => void) | undefined

  constructor(dataplane: Dataplane, clock: Clock) {
    this.#active = dataplane
    this.#clock = clock
  }

  get kind(): DataplaneKind {
    return this.#active.kind
  }

  get programmed(): ObservedServices {
    return this.#active.programmed
  }

  unsupported(service: Service): readonly UnsupportedVipOption[] {
    return this.#active.unsupported(service)
  }

  problems(): readonly NavstarError[] {
    return this.#active.problems?.() ?? []
  }

  get isScanningConntrack(): boolean {
    return this.#active.isScanningConntrack === true
  }

  statistics(): Promise<ServiceStats> {
    return this.#active.statistics()
  }

  rejections(): Promise<readonly RejectedDestination[]> {
    return this.#active.rejections()
  }

  healthCounters(): Promise<ServiceStats> {
    return this.#active.healthCounters()
  }

  async callers(nowMs: number): Promise<readonly CallerCounters[]> {
    return (await this.#active.callers?.(nowMs)) ?? []
  }

  observe(): Promise<readonly string[]> {
    return this.#changes.run(() => this.#active.observe())
  }

  apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    return this.#changes.run(() => this.#active.apply(operations))
  }

  openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    return this.countAfterSwitch?.(backends) ?? this.#active.openConnections(backends)
  }

  connectedBackends(backends: readonly ServiceBackend[]): Promise<readonly ServiceBackend[]> {
    return this.#active.connectedBackends(backends)
  }

  terminateConnections(backends: readonly ServiceBackend[]): Promise<void> {
    if (backends.some(({ key }) => key.startsWith('udp'))) this.onUdpTermination?.()
    return this.#changes.run(() => this.#active.terminateConnections(backends))
  }

  terminateStaleFlows(services: readonly Service[]): Promise<void> {
    if (services.some(({ protocol }) => protocol === 'udp')) this.onUdpTermination?.()
    return this.#changes.run(() => this.#active.terminateStaleFlows(services))
  }

  get isAuditConcurrent(): boolean {
    return this.#active.isAuditConcurrent === true
  }

  get isAuditRare(): boolean {
    return this.#active.isAuditRare === true
  }

  audit(): Promise<boolean> {
    const dataplane = this.#active
    if (!dataplane.isAuditConcurrent) return this.#changes.run(() => this.#active.audit())
    // Wait for any dataplane switch to finish before checking for changes by other programs. The
    // check would otherwise mistake the shutdown of the old dataplane for such a change.
    return this.#switches.run(async () => dataplane !== this.#active || dataplane.audit())
  }

  onChange(listener: (change: KernelDrift) => void): void {
    this.#listener = listener
    this.#listenTo(this.#active)
  }

  async onTraffic(listener: () => void): Promise<void> {
    this.#onTraffic = listener
    await this.#active.onTraffic?.(listener)
  }

  close(): Promise<void> {
    return this.#switches.run(() => this.#active.close())
  }

  /**
   * Switches to the dataplane `request.next`. It programs all services into the new dataplane,
   * activates it, and then stops the old dataplane from taking new connections. Change listeners
   * are notified as for an ordinary change on the host (`isOwn: false`), so the switch is not
   * reported as tampering by another program.
   *
   * @throws NavstarError `DATAPLANE_SWITCH_FAILED`, in which case the old dataplane stays active.
   * If stopping the old dataplane fails, that error is rethrown, and both dataplanes take
   * connections.
   */
  switchTo(request: SwitchRequest): Promise<void> {
    return this.#switches.run(async () => {
      const old = await this.#changes.run(() => this.#handOver(request))
      try {
        await this.#clock.sleep(SETTLE_MS, { signal: request.signal })
        for (const kind of listUnusedMechanisms(old, request.next)) await request.retire(kind)
      } finally {
        await old.close()
      }
    })
  }

  /**
   * Programs and activates the dataplane `next`, and returns the dataplane that was active before.
   */
  async #handOver({ next, desired, retire }: SwitchRequest): Promise<Dataplane> {
    const old = this.#active
    this.#listenTo(next)
    try {
      if (this.#onTraffic !== undefined) await next.onTraffic?.(this.#onTraffic)
      await programAndVerify(next, desired())
    } catch (cause) {
      const attempt = `switch the dataplane from ${old.kind} to ${next.kind}`
      // Ignore an error while undoing the failed switch, so that the switch's own error is
      // reported.
      for (const kind of listUnusedMechanisms(next, old)) await retire(kind).catch(() => undefined)
      await next.close()
      throw new NavstarError('DATAPLANE_SWITCH_FAILED', { attempt, cause })
    }
    this.#active = next
    // Make the health monitor poll the new dataplane, by calling the listener for new traffic once.
    // This is needed because the IPVS dataplane cannot detect new traffic and never calls that
    // listener itself.
    this.#onTraffic?.()
    this.#listener?.({ subject: `dataplane ${next.kind}`, isOwn: false })
    return old
  }

  /** Subscribes to a dataplane's changes, but forwards them only while it is the active one. */
  #listenTo(dataplane: Dataplane): void {
    dataplane.onChange((change) => {
      if (dataplane === this.#active) this.#listener?.(change)
    })
  }
}

/** Lists the mechanisms of `inactive` that `active` does not use. Two of them share nftables. */
function listUnusedMechanisms(inactive: Dataplane, active: Dataplane): readonly DataplaneKind[] {
  const used = listManagedMechanisms(active.kind)
  return listManagedMechanisms(inactive.kind).filter((kind) => !used.includes(kind))
}

/** Programs the desired services, and reads them back to verify that no difference remains. */
async function programAndVerify(
  dataplane: Dataplane,
  { rows, isComplete }: TableSnapshot<ServiceKey, Service>,
): Promise<void> {
  if (!isComplete) throw new Error('the desired services are not completely known yet')
  for (let round = 0; ; round++) {
    const defects = await dataplane.observe()
    const operations = diffServices({
      desired: rows,
      programmed: dataplane.programmed,
      defects,
      mayPrune: true,
    })
    if (operations.length === 0) return
    if (round === MAX_ROUNDS) throw new Error(`${operations.length} operations are still pending`)
    for (const { error } of await dataplane.apply(operations)) if (error !== undefined) throw error
  }
}
