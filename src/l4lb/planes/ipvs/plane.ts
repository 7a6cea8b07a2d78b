/**
 * VIPs by IPVS, the kernel's own load balancer.
 *
 * IPVS tells nobody of changes, so each audit reads it. It also takes away what only waited for
 * its connections to end.
 */
import { setImmediate as endOfTurn } from 'node:timers/promises'
import { systemClock } from '../../../base/clock.ts'
import { Entries } from '../../../base/entries.ts'
import { type NavstarError, toNavstarError } from '../../../base/error.ts'
import { Serial } from '../../../base/serial.ts'
import { eachInTurns } from '../../../base/turns.ts'
import type { IpvsOperation, ObservedIpvsService } from '../../../kernel/ipvs.ts'
import { contains, formatCidr } from '../../../model/cidr.ts'
import type { Ip } from '../../../model/ip.ts'
import { parseServiceKey, type Service, type ServiceKey } from '../../../model/vip.ts'
import {
  isOfService,
  type OperationOutcome,
  type Plane,
  type PlaneChange,
  type PlaneOperation,
  type PlaneStatistics,
  type ServiceMember,
  type ServiceOperation,
  type UnsupportedOption,
} from '../../plane.ts'
import { endStrayFlows } from '../flows.ts'
import { WaitingReader, withWaiting } from '../waiting-connections.ts'
import { unsupportedByIpvs } from './abilities.ts'
import { makeChanges, type PlannedChange } from './changes.ts'
import {
  carryOut,
  countsAmong,
  deletionOf,
  FLUSH_MS,
  returnOf,
  strayDeletions,
} from './connections.ts'
import {
  entriesOf,
  foundIn,
  type IpvsChange,
  observeOwn,
  operationsOf,
  removalOf,
  sweepOperations,
} from './entries.ts'
import { Ground, type GroundPlan, type IpvsKernel, type IpvsPlaneOptions } from './ground.ts'
import { RefusalReader } from './refusals.ts'
import { isAsWanted, isLeavingService, ownKey } from './service-form.ts'
import { statisticsOf } from './statistics.ts'
import { Waiting } from './waiting.ts'

/** The `ipvs` plane. */
export class IpvsPlane implements Plane {
  readonly kind = 'ipvs'
  readonly #kernel: IpvsKernel
  readonly #options: IpvsPlaneOptions
  readonly held: Entries<ServiceKey, Service> = new Entries(entriesOf)
  readonly #serial = new Serial()
  readonly #ground: Ground
  readonly #answers: WaitingReader
  readonly #refusals = new RefusalReader()
  /** Our services in the kernel's order, as far as they were read; also those that only wait. */
  #present = new Set<ServiceKey>()
  /** Those that others deleted, with their place in that order. */
  #lost: ReadonlyMap<ServiceKey, number> = new Map()
  readonly #waiting = new Waiting()
  /** Whether an address is outside of the blocks: asked of every service at each audit. */
  readonly #literals = new Map<Ip, boolean>()

  constructor(kernel: IpvsKernel, options: IpvsPlaneOptions) {
    this.#kernel = kernel
    this.#options = options
    this.#ground = new Ground(kernel, options)
    this.#answers = new WaitingReader(kernel.conntrack)
  }

  unsupported({ options }: Service): readonly UnsupportedOption[] {
    return unsupportedByIpvs(options)
  }

  async statistics(): Promise<PlaneStatistics> {
    return this.#withWaiting(statisticsOf(await this.#kernel.ipvs.observe()))
  }

  async evidence(): Promise<PlaneStatistics> {
    const observed = await this.#kernel.ipvs.observe()
    return this.#refusals.mark(await this.#withWaiting(statisticsOf(observed)), observed)
  }

  async #withWaiting(counted: PlaneStatistics): Promise<PlaneStatistics> {
    if ([...counted.values()].every(({ length }) => length <= 1)) return counted
    // A kernel that has IPVS may not tell of connections; the rest is worth having.
    const waiting = await this.#answers.read().catch(() => undefined)
    const rows = [...counted].map(([key, backends]) => {
      return [key, withWaiting(backends, waiting?.get(key))] as const
    })
    return new Map(rows)
  }

  observe(): Promise<readonly string[]> {
    return this.#serial.run(async () => {
      const observed = await observeOwn(this.#kernel.ipvs)
      const before = [...this.#present]
      this.#note(observed)
      this.#lost = new Map(
        before.filter((key) => !this.#present.has(key)).map((key, at) => [key, at]),
      )
      this.held.read(foundIn(observed))
      return (await this.#inspect()).defects
    })
  }

  apply(operations: readonly PlaneOperation[]): Promise<readonly OperationOutcome[]> {
    return this.#serial.run(() => this.#apply(operations))
  }

  /** Repairs first. A literal VIP has its route before its service, and loses it after. */
  async #apply(operations: readonly PlaneOperation[]): Promise<readonly OperationOutcome[]> {
    const outcomes: OperationOutcome[] = []
    for (const operation of operations) {
      if (operation.kind !== 'repair') continue
      const error = await this.#mend()
      outcomes.push(error === undefined ? { operation } : { operation, error })
    }
    const changes = operations.filter(isOfService)
    const literal = new Set(changes.filter((change) => this.#isLiteral(addressOf(change))))
    const arriving = [...literal].filter(({ kind }) => kind === 'put').map(addressOf)
    const unprepared = arriving.length > 0 ? await this.#mend(arriving) : undefined
    const isStopped = (each: ServiceOperation) => unprepared !== undefined && literal.has(each)
    for (const operation of changes.filter(isStopped)) {
      outcomes.push({ operation, ...(unprepared && { error: unprepared }) })
    }
    outcomes.push(...(await this.#applyServices(changes.filter((each) => !isStopped(each)))))
    if (literal.size > 0) await this.#mend() // what fails here, the next audit finds
    return outcomes
  }

  /** Also of those that left. */
  async connectedMembers(members: readonly ServiceMember[]): Promise<readonly ServiceMember[]> {
    const counts = await this.openConnections(members)
    return members.filter((_, index) => counts[index] !== 0)
  }

  async openConnections(members: readonly ServiceMember[]): Promise<readonly number[]> {
    return countsAmong(members, await observeOwn(this.#kernel.ipvs))
  }

  endConnections(members: readonly ServiceMember[]): Promise<void> {
    return this.#serial.run(async () => {
      const { clock = systemClock } = this.#options
      const draining = members.flatMap((each) => returnOf(each, this.held.get(each.key)))
      try {
        await this.#carryOut(members.map(deletionOf))
      } finally {
        if (draining.length > 0) {
          await new Promise<void>((resolve) => clock.after(FLUSH_MS, resolve))
          await this.#carryOut(draining)
        }
      }
    })
  }

  endStrays(services: readonly Service[]): Promise<void> {
    return this.#serial.run(async () => {
      await this.#carryOut(strayDeletions(services, await observeOwn(this.#kernel.ipvs)))
      await endStrayFlows(this.#kernel.conntrack, services)
    })
  }

  audit(): Promise<boolean> {
    return this.#serial.run(async () => {
      const { ipvs } = this.#kernel
      const observed = await observeOwn(ipvs)
      const isIntact = await this.#isAsHeld(observed)
      const sweep = sweepOperations(observed)
      if (sweep.length > 0) await this.#carryOut(sweep)
      if (isIntact) this.#note(sweep.length > 0 ? await observeOwn(ipvs) : observed)
      if (isIntact && sweep.length > 0) await this.#mend()
      return isIntact && (await this.#inspect()).defects.length === 0
    })
  }

  onChange(listener: (change: PlaneChange) => void): void {
    const blocks = new Set(this.#options.ranges.map(formatCidr))
    this.#kernel.watch(({ kind, subject }) => {
      if (kind === 'nftables' || (kind === 'route' && !blocks.has(subject))) return
      listener({ subject: `${kind} ${subject}`, isOwn: kind === 'route' })
    })
  }

  close(): Promise<void> {
    return this.#serial.run(async () => this.#kernel.close())
  }

  #note(observed: readonly ObservedIpvsService[]): void {
    this.#present = new Set(observed.flatMap((service) => ownKey(service) ?? []))
    this.#waiting.read(observed)
  }

  #carryOut(operations: readonly IpvsOperation[]): Promise<void> {
    for (const operation of operations) this.#waiting.follow(operation)
    return carryOut(this.#kernel.ipvs, operations)
  }

  /** Compares some services in a turn of the event loop. */
  async #isAsHeld(observed: readonly ObservedIpvsService[]): Promise<boolean> {
    let count = 0
    for (const [index, service] of observed.entries()) {
      const key = ownKey(service)
      if (index % SERVICES_PER_TURN === SERVICES_PER_TURN - 1) await endOfTurn()
      if (key === undefined || isLeavingService(service) || this.held.isOpen(key)) continue
      const wanted = this.held.get(key)
      if (wanted === undefined || !isAsWanted(wanted, service)) return false
      count++
    }
    return count === [...this.held.keys()].filter((key) => !this.held.isOpen(key)).length
  }

  #isLiteral(address: Ip): boolean {
    const known = this.#literals.get(address)
    if (known !== undefined) return known
    const isLiteral = !this.#options.ranges.some((range) => contains(range, address))
    if (this.#literals.size >= MOST_ADDRESSES) this.#literals.clear()
    this.#literals.set(address, isLiteral)
    return isLiteral
  }

  /** @param arriving addresses of services that are about to be */
  #inspect(arriving: readonly Ip[] = []): Promise<GroundPlan> {
    const all = [...this.#present, ...this.held.keys()].map((key) => parseServiceKey(key).address)
    const literal = all.filter((address) => this.#isLiteral(address))
    return this.#ground.plan(new Set([...literal, ...arriving]))
  }

  /** @returns why it could not be mended */
  async #mend(arriving: readonly Ip[] = []): Promise<NavstarError | undefined> {
    try {
      await this.#ground.mend(await this.#inspect(arriving))
      return undefined
    } catch (error) {
      return toNavstarError(error, 'mend what IPVS stands on')
    }
  }

  async #applyServices(changes: readonly ServiceOperation[]): Promise<OperationOutcome[]> {
    const planned: PlannedChange[] = []
    await eachInTurns(this.#inOrderOfAddition(changes), (operation) => {
      planned.push({ operation, ...this.#planChange(operation) })
    })
    const errors = await makeChanges(this.#kernel.ipvs, planned)
    return planned.map(({ operation }) => {
      const error = errors.get(operation)
      return { operation, ...(error && { error }) }
    })
  }

  /** From now on it counts as done. */
  #planChange(operation: ServiceOperation): IpvsChange {
    const { key } = operation
    const service = operation.kind === 'put' ? operation.service : undefined
    const change = this.held.change(key, service)
    const planned = service
      ? operationsOf(service, change, this.#waiting)
      : removalOf(key, change, this.#waiting)
    if (planned.first.some(({ kind }) => kind === 'deleteService')) this.#present.delete(key)
    for (const each of [...planned.first, ...planned.destinations]) this.#waiting.follow(each)
    return planned
  }

  /**
   * The order in which the kernel adds these fastest. It keeps deleted destinations for two minutes, the last one
   * first, and looks through them at every addition, until it finds the same one.
   *
   * **Source:** `net/netfilter/ipvs/ip_vs_ctl.c` (`ip_vs_trash_get_dest`)
   */
  #inOrderOfAddition(changes: readonly ServiceOperation[]): readonly ServiceOperation[] {
    if (this.#lost.size === 0) return changes
    const placeOf = ({ key }: ServiceOperation) => this.#lost.get(key) ?? Number.POSITIVE_INFINITY
    return changes.toSorted((left, right) => placeOf(right) - placeOf(left) || 0)
  }
}

/** About a millisecond of work. */
const SERVICES_PER_TURN = 200

const MOST_ADDRESSES = 100_000

function addressOf({ key }: ServiceOperation): Ip {
  return parseServiceKey(key).address
}
