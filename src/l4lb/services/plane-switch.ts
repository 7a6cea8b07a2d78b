/** Which plane serves, and the change to another one while the daemon runs. */
import type { Registry } from 'prom-client'
import type { Clock } from '../../base/clock.ts'
import { messageOf, NavstarError } from '../../base/error.ts'
import type { Log } from '../../base/log.ts'
import { Serial } from '../../base/serial.ts'
import type { StateWriter } from '../../base/state-writer.ts'
import type { Ip } from '../../model/ip.ts'
import type { Service } from '../../model/vip.ts'
import type { L4lbOptions } from '../config.ts'
import { l4lbMetrics } from '../metrics.ts'
import type { PlaneKind } from '../plane.ts'
import { Leftovers } from '../planes/leftovers.ts'
import { openPlane, openRemains, probePlanes } from '../planes/open.ts'
import { choosePlane, type PlaneChoice } from '../planes/probe.ts'
import type { PlaneSelection } from '../planes/select.ts'
import type { SwitchablePlane } from '../planes/switchable.ts'
import { trackOpen } from '../planes/track-open.ts'
import type { Balancer } from './balancer.ts'

/** What a {@link PlaneSwitch} works with. */
export interface PlaneSwitchParts {
  readonly plane: SwitchablePlane
  readonly selection: PlaneSelection
  readonly options: L4lbOptions
  readonly nodeIp: () => Ip | undefined
  readonly l4lb: Pick<Balancer, 'services' | 'status'>
  readonly clock: Clock
  readonly state: StateWriter
  readonly log: Log
  readonly registry: Registry
  readonly signal: AbortSignal
}

/** What a switch did. */
export interface PlaneSwitched {
  readonly kind: PlaneKind
  /** The plane before; the same when there was nothing to do. */
  readonly before: PlaneKind
  /** What to know about the next start, or about what is left to do. */
  readonly note?: string
}

/** Switches planes, one switch after another, and takes away what is left of those before. */
export class PlaneSwitch {
  readonly #parts: PlaneSwitchParts
  readonly #log: Log
  readonly #leftovers: Leftovers
  readonly #serial = new Serial()
  #choice: PlaneChoice

  constructor(parts: PlaneSwitchParts) {
    const { plane, selection, options, l4lb, clock } = parts
    const services = () => this.#services()
    const beforeDetaching = () => this.#trackOpen()
    this.#parts = parts
    this.#choice = selection.choice
    this.#log = parts.log.child('l4lb')
    this.#leftovers = new Leftovers({
      active: () => plane.kind,
      isReady: () => l4lb.status().isInSync && l4lb.services.snapshot.isComplete,
      kinds: selection.probes.filter(({ isUsable }) => isUsable).map(({ kind }) => kind),
      open: (kind) => openRemains(kind, { options, beforeDetaching, services }),
      ...{ clock, log: this.#log },
    })
    plane.onEnding = () => {
      if (this.retired.includes('ebpf')) this.#leftovers.wake()
    }
  }

  /** The plane that serves now, and why. */
  get choice(): PlaneChoice {
    return this.#choice
  }

  /** Planes that take no new connections, of which something is left in the kernel. */
  get retired(): readonly PlaneKind[] {
    return this.#leftovers.kinds
  }

  /** Takes away what is left of other planes until the signal aborts. */
  run(signal: AbortSignal): Promise<void> {
    return this.#leftovers.run(signal, (look) => this.#serial.run(look))
  }

  /**
   * Serves by another plane from now on, also after the next start unless it is configured
   * otherwise. `auto` takes the first that works, and forgets what was asked for before.
   *
   * @throws NavstarError `PLANE_UNAVAILABLE`, `PLANE_SWITCH_FAILED`: the plane before serves on
   */
  switchTo(wanted: 'auto' | PlaneKind): Promise<PlaneSwitched> {
    return this.#serial.run(() => this.#switchTo(wanted))
  }

  async #switchTo(wanted: 'auto' | PlaneKind): Promise<PlaneSwitched> {
    const { plane, options, selection, state, registry } = this.#parts
    const before = plane.kind
    const wish = wanted === 'auto' ? undefined : wanted
    const choice = choosePlane(await probePlanes(options), { configured: wanted })
    const { kind, reason } = choice
    const notes: string[] = []
    if (kind !== before) {
      const metrics = l4lbMetrics(registry)
      try {
        notes.push(...(await this.#exchange(kind)))
      } catch (error) {
        metrics.switches.inc({ plane: kind, result: 'failed' })
        this.#log.warn('another plane could not take over', { plane: kind, before, error })
        throw error
      } finally {
        this.#leftovers.wake()
      }
      metrics.switches.inc({ plane: kind, result: 'done' })
      metrics.plane.reset()
      metrics.plane.set({ plane: kind }, 1)
      this.#log.info('switched to another plane', { plane: kind, before, reason })
    }
    const why = wish === undefined ? choice.why : 'navstar plane switch asked for it'
    this.#choice = { kind, isUsable: true, reason, why }
    if (!(await state.write('plane.json', () => selection.wishes.write(wish))))
      notes.push('the next start knows of it only if the state directory can be written until then')
    const { plane: configured } = options
    if (configured !== 'auto' && configured !== kind) {
      notes.push(`the next start serves by ${configured} again, since --plane ${configured} is set`)
    }
    return { kind, before, ...(notes.length > 0 && { note: notes.join('; ') }) }
  }

  #services(): Iterable<Service> {
    return this.#parts.l4lb.services.snapshot.rows.values()
  }

  /** Without it only those that meet the port of an open connection would fail: it goes on then. */
  async #trackOpen(): Promise<void> {
    try {
      await trackOpen(this.#services())
    } catch (error) {
      this.#log.warn('open connections are not tracked; new ones may meet their ports', { error })
    }
  }

  /** What left while the plane was retired; from now on it is told. */
  async #endStrays(): Promise<void> {
    const datagrams = [...this.#services()].filter(({ protocol }) => protocol === 'udp')
    try {
      await this.#parts.plane.endStrays(datagrams)
    } catch (error) {
      this.#log.warn('flows to backends that left stay until they are silent', { error })
    }
  }

  /** @returns what was left undone */
  async #exchange(kind: PlaneKind): Promise<readonly string[]> {
    const { plane, l4lb, signal } = this.#parts
    const before = plane.kind
    const next = await openPlane(kind, this.#parts).catch((cause: unknown) => {
      throw new NavstarError('PLANE_SWITCH_FAILED', { attempt: `open plane ${kind}`, cause })
    })
    try {
      const retire = (old: PlaneKind) => this.#leftovers.retire(old)
      await plane.switchTo({ next, desired: () => l4lb.services.snapshot, retire, signal })
      await this.#endStrays()
      return []
    } catch (error) {
      if (plane.kind !== kind) throw error
      return [`${before} takes connections still, which is tried again: ${messageOf(error)}`]
    }
  }
}
