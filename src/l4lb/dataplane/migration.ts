/**
 * Replaces the active dataplane (eBPF, nftables or IPVS) while the daemon runs.
 *
 * {@link DataplaneSwitcher} handles `navstar host dataplane switch`: it opens the requested dataplane,
 * programs the services into it and saves the choice for the next start. {@link
 * RetiredDataplanes} stops the replaced dataplane from taking new connections. It removes
 * that dataplane's kernel state after an hour, or later if open connections still need it.
 */
import { type Clock, pollUntil, Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import type { Log } from '../../base/log.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import type { Ip } from '../../model/ip.ts'
import { isPassivePhase } from '../../model/migration.ts'
import type { Service } from '../../model/vip.ts'
import type { Balancer } from '../balancer/balancer.ts'
import type { L4lbOptions } from '../config.ts'
import { l4lbMetrics } from '../metrics.ts'
import { trackSockets } from './conntrack.ts'
import { type DataplaneKind, type DrainingDataplane, listManagedMechanisms } from './dataplane.ts'
import {
  chooseDataplane,
  countConnections,
  type DataplaneChoice,
  openDataplane,
  openDraining,
  probeDataplanes,
} from './open.ts'
import type { StartupChoice } from './select.ts'
import { deleteStaleUdpFlows } from './standby.ts'
import type { SwitchableDataplane } from './switch.ts'

const SERVICES_TIMEOUT_MS = 5000

type SwitcherContext = Pick<
  DaemonContext,
  'clock' | 'log' | 'health' | 'registry' | 'scope' | 'state'
>

/**
 * The components and data that a {@link DataplaneSwitcher} needs to switch between eBPF, nftables
 * and IPVS.
 */
export interface SwitcherInputs {
  readonly dataplane: SwitchableDataplane
  readonly selection: StartupChoice
  readonly nodeIp: () => Ip | undefined
  readonly balancer: Pick<Balancer, 'services' | 'applied'>
}

export interface SwitchResult {
  readonly kind: DataplaneKind
  /** The dataplane that was active before the switch. It equals `kind` if nothing had to change. */
  readonly before: DataplaneKind
  /** A warning for the operator, for example that the replaced dataplane could not be stopped. */
  readonly reason?: string
}

/**
 * Switches between dataplanes, one switch at a time, and cleans up the dataplanes that it replaced.
 */
export class DataplaneSwitcher {
  readonly #ctx: SwitcherContext
  readonly #options: L4lbOptions
  readonly #dependencies: SwitcherInputs
  readonly #log: Log
  readonly #retired: RetiredDataplanes
  readonly #serial = new SerialQueue()
  #choice: DataplaneChoice

  constructor(ctx: SwitcherContext, options: L4lbOptions, dependencies: SwitcherInputs) {
    const { dataplane, selection, balancer } = dependencies
    const services = () => this.#services()
    const beforeDetaching = () => this.#trackOpenConnections()
    const isStandby = isPassivePhase(options.migration)
    this.#ctx = ctx
    this.#options = options
    this.#dependencies = dependencies
    this.#choice = selection.choice
    this.#log = ctx.log.child('l4lb')
    this.#retired = new RetiredDataplanes(
      { ...ctx, log: this.#log },
      {
        active: () => (isStandby ? undefined : dataplane.kind),
        isReady: async () => isStandby || hasProgrammedAllServices(balancer),
        kinds: selection.probes.filter(({ isUsable }) => isUsable).map(({ kind }) => kind),
        open: async (kind) => {
          const retired = await openDraining(kind, { options, beforeDetaching, services })
          // On standby, no active dataplane ends the UDP flows of the retired table.
          if (isStandby && this.retired.includes(kind))
            retired.handOverStaleFlows ??= () => deleteStaleUdpFlows(balancer.services.snapshot)
          return retired
        },
        onRetired: (kind) => {
          if (kind === 'ebpf') this.#recordBpfPrograms(false)
        },
      },
    )
    if (dataplane.kind === 'ebpf' && !isStandby) this.#recordBpfPrograms(true)
    dataplane.countAfterSwitch = (backends) =>
      this.retired.length === 0
        ? undefined
        : countConnections([dataplane.kind, ...this.retired], backends, options)
    dataplane.onUdpTermination = () => {
      if (this.retired.some((kind) => isStandby || kind === 'ebpf')) this.#retired.wake()
    }
  }

  /** The active dataplane and the reason why it was chosen. */
  get choice(): DataplaneChoice {
    return this.#choice
  }

  /** The dataplanes that take no new connections but still have state in the kernel. */
  get retired(): readonly DataplaneKind[] {
    return this.#retired.kinds
  }

  /**
   * Removes the kernel state of previously used dataplanes in the background, until `signal`
   * aborts.
   */
  async run(signal: AbortSignal): Promise<void> {
    if (this.#options.migration === 'blocked') return
    await this.#retired.run(signal, (pass) => this.#serial.run(pass))
  }

  /**
   * Switches to another dataplane. The choice is saved and survives a restart, unless the
   * configuration names a dataplane. `auto` selects the first usable dataplane and deletes the
   * saved choice.
   *
   * @throws NavstarError `DATAPLANE_UNAVAILABLE`, `DATAPLANE_SWITCH_FAILED`; the previous dataplane
   *   stays active
   */
  switchTo(wanted: 'auto' | DataplaneKind): Promise<SwitchResult> {
    return this.#serial.run(() => this.#switchTo(wanted))
  }

  async #switchTo(wanted: 'auto' | DataplaneKind): Promise<SwitchResult> {
    const { dataplane, selection } = this.#dependencies
    const { registry } = this.#ctx
    const options = this.#options
    if (options.migration !== undefined) {
      throw new NavstarError('DATAPLANE_SWITCH_FAILED', {
        attempt: `switch to ${wanted}`,
        cause: 'this daemon started next to the IPVS services of dcos-net',
        hint: 'Once navstar migrate status shows that they are removed, run: systemctl reload navstar',
      })
    }
    const before = dataplane.kind
    const override = wanted === 'auto' ? undefined : wanted
    const choice = chooseDataplane(await probeDataplanes(options), { configured: wanted })
    const { kind, reason } = choice
    const notes: string[] = []
    if (kind !== before) {
      const metrics = l4lbMetrics(registry)
      try {
        notes.push(...(await this.#handOver(kind)))
      } catch (error) {
        metrics.switches.inc({ dataplane: kind, result: 'failed' })
        this.#log.warn('dataplane switch failed', { dataplane: kind, before, error })
        throw error
      } finally {
        this.#retired.wake()
      }
      metrics.switches.inc({ dataplane: kind, result: 'done' })
      metrics.dataplane.reset()
      metrics.dataplane.set({ dataplane: kind }, 1)
      this.#log.info('switched dataplane', { dataplane: kind, before, reason })
    }
    const selectionReason =
      override === undefined ? choice.selectionReason : 'selected by navstar host dataplane switch'
    this.#choice = { kind, isUsable: true, reason, selectionReason }
    if (!(await selection.override.save(override)))
      notes.push(
        'the switch is not saved yet and will be lost unless the state directory becomes writable before the next start',
      )
    const { dataplane: configured } = options
    if (configured !== 'auto' && configured !== kind) {
      notes.push(
        `the next start will use ${configured} again, because --dataplane ${configured} is set`,
      )
    }
    return { kind, before, ...(notes.length > 0 && { reason: notes.join('; ') }) }
  }

  #recordBpfPrograms(areAttached: boolean): void {
    this.#dependencies.selection.attachedPrograms.save(areAttached)
  }

  #services(): Iterable<Service> {
    return this.#dependencies.balancer.services.snapshot.rows.values()
  }

  /**
   * Before a switch from eBPF to a NAT-based dataplane, adds the open connections to conntrack, so
   * that NAT does not reuse their source ports. A failure is only logged, because it affects only
   * connections whose ports collide.
   */
  async #trackOpenConnections(): Promise<void> {
    try {
      await trackSockets(this.#services())
    } catch (error) {
      this.#log.warn(
        'failed to add open connections to conntrack, new ones may collide with their ports',
        { error },
      )
    }
  }

  /**
   * Ends the UDP flows that still lead to removed backends. It runs after a switch to another
   * dataplane, to cover backends that were removed before the switch.
   */
  async #terminateStaleFlows(): Promise<void> {
    const udpServices = [...this.#services()].filter(({ protocol }) => protocol === 'udp')
    try {
      await this.#dependencies.dataplane.terminateStaleFlows(udpServices)
    } catch (error) {
      this.#log.warn('failed to flush flows to removed backends, they remain until idle', { error })
    }
  }

  /** Gives a daemon that has just started some time to learn all services, which a switch needs. */
  async #waitForServices(): Promise<void> {
    const { clock, scope } = this.#ctx
    const { services } = this.#dependencies.balancer
    const endMs = clock.nowMs() + SERVICES_TIMEOUT_MS
    const isDue = () => services.snapshot.isComplete || clock.nowMs() >= endMs
    if (!isDue()) await pollUntil(isDue, { clock, periodMs: 100, signal: scope.signal })
  }

  /**
   * Opens the dataplane `kind` and makes it active. The previous dataplane stops taking new
   * connections.
   *
   * @returns warnings for the operator if the previous dataplane could not be stopped
   */
  async #handOver(kind: DataplaneKind): Promise<readonly string[]> {
    const { dataplane, balancer, nodeIp } = this.#dependencies
    const {
      log,
      scope: { signal },
    } = this.#ctx
    const before = dataplane.kind
    await this.#waitForServices()
    const next = await openDataplane(kind, { options: this.#options, nodeIp, log }).catch(
      (cause: unknown) => {
        throw new NavstarError('DATAPLANE_SWITCH_FAILED', {
          attempt: `open dataplane ${kind}`,
          cause,
        })
      },
    )
    if (kind === 'ebpf') this.#recordBpfPrograms(true)
    try {
      const retire = (old: DataplaneKind) => this.#retired.retire(old)
      await dataplane.switchTo({ next, desired: () => balancer.services.snapshot, retire, signal })
      await this.#terminateStaleFlows()
      return []
    } catch (error) {
      if (dataplane.kind !== kind) throw error
      return [
        `${before} still takes connections, will retry to retire it: ${errorMessageOf(error)}`,
      ]
    }
  }
}

/**
 * Waits for a reconcile round and returns true if it succeeded with all services known. Sampling
 * the balancer's status would not do, because a busy balancer nearly always has a round pending.
 */
async function hasProgrammedAllServices(balancer: SwitcherInputs['balancer']): Promise<boolean> {
  if (!balancer.services.snapshot.isComplete) return false
  // The reconciler logs its own errors and retries.
  return balancer.applied().then(
    () => true,
    () => false,
  )
}

interface RetiredDataplanesDependencies {
  /** The dataplanes that are usable on this host. Only these can have left state in the kernel. */
  readonly kinds: readonly DataplaneKind[]
  /** Returns undefined if dcos-net takes all new connections. */
  readonly active: () => DataplaneKind | undefined
  /**
   * Returns true once the active dataplane has programmed all services. Until then, a previously
   * used dataplane must keep taking connections, because it may be the only one that works.
   */
  readonly isReady: () => Promise<boolean>
  readonly open: (kind: DataplaneKind) => Promise<DrainingDataplane>
  /** Called whenever a dataplane is confirmed to take no new connections. */
  readonly onRetired?: (kind: DataplaneKind) => void
}

/**
 * After a switch to another dataplane, the old dataplane's kernel state is kept for at least this
 * long. Meanwhile, getpeername() still returns the VIP on sockets that were connected through the
 * old dataplane.
 */
const RETENTION_MS = 3_600_000
const INTERVAL_MS = 60_000
const READY_POLL_MS = 500

/**
 * Drains dataplanes that another dataplane has replaced: stops them from taking new connections,
 * and later removes their kernel state. Its methods must not be called concurrently.
 */
export class RetiredDataplanes {
  readonly #clock: Clock
  readonly #log: Log
  readonly #health: DaemonContext['health']
  readonly #dependencies: RetiredDataplanesDependencies
  /**
   * For each replaced dataplane that still has kernel state, the time at which this daemon first
   * found it draining. The state is removed an hour later at the earliest.
   */
  readonly #retiredAtMs = new Map<DataplaneKind, number>()
  readonly #wakeup = new Wakeup()

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log' | 'health'>,
    dependencies: RetiredDataplanesDependencies,
  ) {
    this.#clock = ctx.clock
    this.#log = ctx.log
    this.#health = ctx.health
    this.#dependencies = dependencies
  }

  /** The previously used dataplanes that still have state in the kernel. */
  get kinds(): readonly DataplaneKind[] {
    return [...this.#retiredAtMs.keys()]
  }

  /**
   * Starts the next clean-up of old dataplanes immediately, for example after a switch from
   * nftables to eBPF.
   */
  wake(): void {
    this.#wakeup.wake()
  }

  /**
   * Stops a dataplane from taking new connections. Its open connections continue.
   *
   * @throws NavstarError if the kernel's state cannot be read or changed
   */
  async retire(kind: DataplaneKind): Promise<void> {
    await this.#open(kind, (retired) => this.#retire(retired))
    this.wake()
  }

  /**
   * Removes the kernel state of dataplanes that are no longer active, until the signal aborts. The
   * clean-up runs after each call of `wake`, and every minute while such state remains.
   *
   * @param exclusively runs the given clean-up function while no dataplane switch is in progress
   */
  async run(
    signal: AbortSignal,
    exclusively: (pass: () => Promise<void>) => Promise<void>,
  ): Promise<void> {
    const { isReady } = this.#dependencies
    const clock = this.#clock
    try {
      while (!(await isReady())) await clock.sleep(READY_POLL_MS, { signal })
      for (;;) {
        await exclusively(() => this.#cleanUp())
        const isIdle = this.#retiredAtMs.size === 0
        const limit = { clock, timeoutMs: INTERVAL_MS }
        await this.#wakeup.wait(isIdle ? { signal } : { signal, limit })
      }
    } catch (error) {
      if (!signal.aborted) throw error
    }
  }

  async #cleanUp(): Promise<void> {
    const { kinds, active } = this.#dependencies
    const [clock, log] = [this.#clock, this.#log]
    const activeKind = active()
    const managed = activeKind === undefined ? [] : listManagedMechanisms(activeKind)
    for (const kind of managed) {
      this.#retiredAtMs.delete(kind)
      this.#health.clear('DATAPLANE_CLEANUP_FAILED', kind)
    }
    for (const kind of kinds.filter((each) => !managed.includes(each))) {
      try {
        await this.#open(kind, async (retired) => {
          await this.#retire(retired)
          await retired.handOverStaleFlows?.()
          const retiredAtMs = this.#retiredAtMs.get(kind)
          if (retiredAtMs === undefined || clock.nowMs() - retiredAtMs < RETENTION_MS) return
          if (await retired.isCountingConnections?.()) return
          if (!(await retired.sweep())) return
          this.#retiredAtMs.delete(kind)
          log.info('removed kernel state of retired dataplane', { dataplane: kind })
        })
        this.#health.clear('DATAPLANE_CLEANUP_FAILED', kind)
      } catch (error) {
        // Removing the kernel state of the previously used load balancer (eBPF, nftables or IPVS)
        // failed. Keep that load balancer in `#retiredAtMs`, so that the removal is retried.
        if (!this.#retiredAtMs.has(kind)) this.#retiredAtMs.set(kind, clock.nowMs())
        this.#health.set('DATAPLANE_CLEANUP_FAILED', error, { subject: kind })
      }
    }
  }

  async #retire(retired: DrainingDataplane): Promise<void> {
    const hasState = await retired.retire()
    this.#dependencies.onRetired?.(retired.kind)
    if (!hasState) this.#retiredAtMs.delete(retired.kind)
    else if (!this.#retiredAtMs.has(retired.kind)) {
      this.#retiredAtMs.set(retired.kind, this.#clock.nowMs())
      this.#log.info('retired dataplane, open connections continue', { dataplane: retired.kind })
    }
  }

  async #open(
    kind: DataplaneKind,
    use: (retired: DrainingDataplane) => Promise<void>,
  ): Promise<void> {
    const retired = await this.#dependencies.open(kind)
    try {
      await use(retired)
    } finally {
      retired.close()
    }
  }
}
