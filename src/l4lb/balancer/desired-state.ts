/**
 * Computes the desired services from the backend records and the addresses allocated to named VIPs.
 * It performs no I/O.
 *
 * `buildServices` computes the services from scratch. `DesiredState`
 * produces the same result incrementally, recomputing only the VIPs that changed. It also resolves
 * collisions between VIPs, and keeps serving a named VIP's old address for a while after its
 * address changes.
 */

import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../../base/errors.ts'
import { Table } from '../../base/table.ts'
import { type BackendRecord, vipKeyOf } from '../../model/backend.ts'
import { isSameEndpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, type IpFamily } from '../../model/ip.ts'
import type { LocalityZone } from '../../model/node.ts'
import {
  type Backend,
  compareEndpoints,
  isUsableLastResort,
  lastResortRankOf,
  type Service,
  type ServiceAddress,
  type ServiceKey,
  serviceKeyOf,
  VIP_OPTION_NAMES,
  type Vip,
  type VipOptionName,
  type VipOptions,
} from '../../model/vip.ts'
import type { BackendChanges } from '../backends/registry.ts'
import { removeServicesInHostNetworks, type VipRules } from '../vips/address-policy.ts'
import type { VipQuarantine } from '../vips/address-quarantine.ts'
import type { VipAllocator } from '../vips/allocator.ts'
import { resolveNameCollision, type VipNameOwners } from '../vips/name-owners.ts'
import { PreviousVips } from '../vips/previous-addresses.ts'

/** Identifies a VIP with all of its ports: `address:10.1.2.3` or `named:web.marathon`. */
type GroupKey = string

interface Group {
  /** The VIP's backend records, without duplicates. */
  records: readonly BackendRecord[]
  services: ReadonlyMap<ServiceKey, Service>
  problems: readonly NavstarError[]
  isContested: boolean
  /** Its entry in `idleAddresses`. */
  idle: readonly Ip[]
}

/**
 * A service (address, port and protocol) together with the VIP that defines it. Two VIPs can end up
 * with the same address, port and protocol; only one of them is then programmed.
 */
interface Candidate {
  readonly group: GroupKey
  readonly service: Service
}

/** Maps the key of each changed service to its new value, or to undefined if it was deleted. */
export type ServiceChanges = ReadonlyMap<ServiceKey, Service | undefined>

/** The inputs for recalculating the desired services, in addition to the changed backends. */
export interface UpdateOptions extends Locality {
  /** The current time on the monotonic clock. */
  readonly nowMs?: number
  /** True once the backends of all nodes are known. */
  readonly isComplete?: boolean
  /** The names of the VIPs whose allocated address or senior label has changed since the last update. */
  readonly moved?: Iterable<string>
  /**
   * Set only if the rules for permitted VIP addresses have changed since the last update. The
   * function returns true if the change may affect `address`. A VIP at that address is then checked
   * again.
   */
  readonly isPolicyChanged?: (address: Ip) => boolean
  readonly isEverythingStale?: boolean
}

/** Keeps the desired services up to date as backends and the addresses of named VIPs change. */
export class DesiredState {
  /** Ranks the labels that map to one DNS name. Without it, the label that sorts first wins. */
  nameOwners: Pick<VipNameOwners, 'labelTimesOf'> | undefined
  /**
   * The addresses of the named VIPs that have lost their last backend, for as long as they are claimed.
   * An entry stays when the backends return, because their services are not programmed at once.
   */
  readonly idleAddresses: Table<string, readonly Ip[]> = new Table()
  readonly #idleChanges = new Map<string, readonly Ip[] | undefined>()
  readonly #allocator: VipAllocator
  readonly #policy: VipRules
  readonly #previous: PreviousVips
  readonly #quarantine: VipQuarantine | undefined
  /**
   * The named VIPs that are waiting for their IP address. The address previously belonged to
   * another VIP name, and cannot be reused while cached DNS answers for that name may still contain
   * it.
   */
  readonly #waiting = new Set<GroupKey>()
  readonly #groups = new Map<GroupKey, Group>()
  /**
   * For each address, port and protocol, the VIPs that want to use it, in order of priority. Only
   * the first is served. Conflicts are rare: for example, a task label may specify an IP address
   * that is already allocated to a named VIP.
   */
  readonly #candidates = new Map<ServiceKey, readonly Candidate[]>()
  #location: Locality = { nodeIp: undefined }

  /**
   * @param drainMs how long a named VIP is still served at its old address after an address change
   * @param quarantine delays the reuse of an address by another VIP; without it, there is no delay
   */
  constructor(
    addresses: VipAllocator,
    rules: VipRules,
    drainMs: number = 0,
    quarantine?: VipQuarantine,
  ) {
    this.#quarantine = quarantine
    this.#allocator = addresses
    this.#policy = rules
    this.#previous = new PreviousVips(drainMs)
  }

  /**
   * Errors for colliding names and addresses, conflicting options, and VIPs without a usable
   * address.
   */
  get problems(): readonly NavstarError[] {
    const problems = [...this.#allocator.problems]
    for (const group of this.#groups.values()) {
      if (group.problems.length > 0) problems.push(...group.problems)
    }
    for (const [key, candidates] of this.#candidates) {
      if (candidates.length > 1) problems.push(...findCollisions(key, candidates))
    }
    return problems
  }

  /**
   * The next time at which the services must be recomputed because a timer expires, or Infinity.
   * There are two kinds of timers. One ends the period in which a named VIP is still served at its
   * old address. The other ends the quarantine during which a released address may not serve
   * another VIP.
   */
  get nextDueMs(): number {
    return Math.min(
      this.#previous.nextDueMs,
      this.#quarantine?.nextDueMs ?? Number.POSITIVE_INFINITY,
    )
  }

  /** True if the backends of a named VIP have different labels. */
  isContested(name: string): boolean {
    return this.#groups.get(`named:${name}`)?.isContested === true
  }

  /**
   * Updates the desired load-balanced services for backends that were added, changed or removed.
   * Returns the services that changed as a result.
   */
  update(
    changes: BackendChanges,
    {
      nodeIp,
      zone,
      hasIpv6 = true,
      nowMs = 0,
      moved = [],
      isPolicyChanged,
      isEverythingStale,
      isComplete = true,
    }: UpdateOptions,
  ): ServiceChanges {
    const isStale = isEverythingStale || nodeIp !== this.#location.nodeIp
    const touched = new Set(isStale ? this.#groups.keys() : [])
    this.#location = { nodeIp, zone, hasIpv6 }
    for (const name of [...moved, ...this.#previous.expire(nowMs)]) touched.add(`named:${name}`)
    // Group the changes by VIP object identity first. That is cheaper than building a string key
    // for each backend, and the backends of one VIP usually share one VIP object.
    const byVip = Map.groupBy(changes, ([{ vip }]) => vip)
    for (const [key, vips] of Map.groupBy(byVip, ([vip]) => groupOf(vip))) {
      const own = vips.flatMap(([, ofVip]) => ofVip)
      this.#put(key, own)
      touched.add(key)
    }
    for (const key of isPolicyChanged ? this.#groups.keys() : []) {
      const address = literalAddressOf(key)
      if (address !== undefined && isPolicyChanged?.(address)) touched.add(key)
    }
    this.#updateAllocation(touched)
    this.#trackPreviousAddresses(touched, nowMs)
    const before = new Map<ServiceKey, Service | undefined>()
    for (const key of [...this.#endQuarantines(nowMs), ...touched]) this.#rebuild(key, before)
    if (isComplete) this.#quarantine?.startPeriods(nowMs)
    this.idleAddresses.update(this.#idleChanges)
    this.#idleChanges.clear()
    const services = new Map<ServiceKey, Service | undefined>()
    for (const [key, previous] of before) {
      const service = this.#candidates.get(key)?.[0]?.service
      if (!isDeepStrictEqual(previous, service)) services.set(key, service)
    }
    return services
  }

  /**
   * Makes released VIP addresses usable again once their quarantine has expired, and returns the
   * VIPs that may be waiting for them. The quarantine keeps cached DNS answers from leading clients
   * to a different service.
   */
  #endQuarantines(nowMs: number): readonly GroupKey[] {
    const free = this.#quarantine?.expire(nowMs) ?? []
    return free.length === 0 ? [] : [...this.#waiting, ...free.map((each) => `address:${each}`)]
  }

  /**
   * Prevents a VIP from using an IP address that still belongs to another VIP name, because clients
   * may have that name's DNS answer cached. The VIP's services at such an address get no backends.
   * A named VIP is recorded as the owner of its other addresses.
   *
   * @returns the addresses that a named VIP uses or has just released
   */
  #applyQuarantine(key: GroupKey, group: Group, services: Map<ServiceKey, Service>): readonly Ip[] {
    const quarantine = this.#quarantine
    if (quarantine === undefined) return []
    const [name] = extractNames([key])
    this.#waiting.delete(key)
    for (const [serviceKey, service] of services) {
      if (quarantine.allows(service.address, name)) continue
      services.set(serviceKey, { ...service, backends: [], isQuarantined: true })
      if (name !== undefined) this.#waiting.add(key)
    }
    if (name === undefined) return []
    const addressesOf = (all: ReadonlyMap<ServiceKey, Service>) =>
      [...all.values()].filter((each) => !each.isQuarantined).map(({ address }) => address)
    const served = [...addressesOf(services), ...group.idle]
    const held = [
      ...addressesOf(group.services),
      ...(this.idleAddresses.snapshot.rows.get(name) ?? []),
    ]
    const released = held.filter((address) => !served.includes(address))
    for (const address of served) quarantine.acquire(address, name)
    for (const address of released) quarantine.release(address)
    return [...served, ...released]
  }

  #put(key: GroupKey, changes: BackendChanges): void {
    const group = this.#groups.get(key) ?? createGroup()
    const records = new Map(group.records.map((record) => [record.key, record]))
    for (const [record, isPresent] of changes) {
      if (isPresent) records.set(record.key, record)
      else records.delete(record.key)
    }
    group.records = [...records.values()]
    this.#groups.set(key, group)
  }

  /**
   * Tells the address allocator which named VIPs have backends and therefore need an IP address.
   * Any VIP whose address changes as a result is added to `touched`, the set of VIPs to rebuild.
   */
  #updateAllocation(touched: Set<GroupKey>): void {
    const changes = extractNames(touched).flatMap((name) => {
      const records = this.#groups.get(`named:${name}`)?.records ?? []
      return [...this.#allocator.families].map((family) => {
        return { name, family, isWanted: records.some((each) => familyOf(each.address) === family) }
      })
    })
    if (changes.length === 0) return
    for (const name of this.#allocator.want(changes)) touched.add(`named:${name}`)
  }

  /**
   * When a named VIP moves to a new IP address, remembers the old address so that it keeps working
   * for a while. The old address is given up early if it is allocated to a VIP that has backends.
   */
  #trackPreviousAddresses(touched: Set<GroupKey>, nowMs: number): void {
    for (const name of extractNames(touched)) {
      const allocated = this.#allocator.addressesOf(name)
      const left = this.#servedAt(name).filter((address) => !allocated.includes(address))
      for (const address of left) this.#previous.add(address, name, nowMs)
      for (const address of allocated.filter((each) => this.#allocator.isNeeded(each))) {
        const previous = this.#previous.delete(address)
        if (previous !== undefined) touched.add(`named:${previous}`)
      }
    }
  }

  /** Returns the current addresses of a named VIP, without previous ones that are still served. */
  #servedAt(name: string): readonly Ip[] {
    const { records, services = NONE } = this.#groups.get(`named:${name}`) ?? {}
    if (!records?.length) return []
    const present = [...services.values()].filter((each) => !each.isPrevious && !each.isQuarantined)
    return present.map(({ address }) => address)
  }

  /**
   * Recomputes the services (one per address, port and protocol) of one VIP. Each affected
   * service's old value is saved in `before`, so that the caller can tell which services changed.
   */
  #rebuild(key: GroupKey, before: Map<ServiceKey, Service | undefined>): void {
    const address = literalAddressOf(key)
    if (address === undefined && !this.#groups.has(key)) this.#put(key, [])
    const group = this.#groups.get(key)
    if (group === undefined) return
    const { records } = group
    if (address === undefined) this.#updateIdleAddresses(key.slice(6), group)
    const { accepted, problems } = address
      ? this.#applyPolicy(address, records)
      : resolveNameCollision(key.slice(6), records, { isGone, owners: this.nameOwners })
    const services = this.#buildServices(key, accepted)
    const conflicts = removeServicesInHostNetworks(services, this.#policy)
    const affected = this.#applyQuarantine(key, group, services)
    for (const each of new Set([...group.services.keys(), ...services.keys()])) {
      if (!before.has(each)) before.set(each, this.#candidates.get(each)?.[0]?.service)
      this.#setCandidate(each, key, services.get(each))
    }
    group.services = services
    group.isContested = address === undefined && accepted.length < records.length
    group.problems = [...problems, ...conflicts, ...findOptionConflicts(accepted)]
    if (address !== undefined && this.#quarantine?.allows(address, undefined) === false) {
      const attempt = `serve ${address}`
      group.problems = [...group.problems, new NavstarError('VIP_ADDRESS_COLLISION', { attempt })]
    }
    if (records.length + group.idle.length === 0) this.#groups.delete(key)
    // A literal VIP at one of these addresses must not receive the connections to this VIP's name.
    for (const each of affected) this.#rebuild(`address:${each}`, before)
  }

  /** A claim without published backends counts only once released, because it may be for one host only. */
  #updateIdleAddresses(name: string, group: Group): void {
    const { records, services, idle: before } = group
    if (records.length > 0 && before.length === 0) return
    const served = [...before, ...Array.from(services.values(), ({ address }) => address)]
    const idle = this.#allocator.addressesOf(name).filter((address) => {
      const vip = { name, family: familyOf(address) }
      if (vip.family === 6 && this.#location.hasIpv6 === false) return false
      if (
        this.#policy.rangeConflictOf?.(address) ||
        this.#quarantine?.allows(address, name) === false
      )
        return false
      return served.includes(address)
        ? this.#allocator.claimOf(vip)
        : this.#allocator.isReleased(vip)
    })
    if (isDeepStrictEqual(idle, before)) return
    group.idle = idle
    this.#idleChanges.set(name, idle.length > 0 ? idle : undefined)
  }

  /**
   * Records that a VIP requests the address, port and protocol in `key` for its service. Several
   * VIPs can compete for the same key. An undefined `service` withdraws this VIP's request.
   */
  #setCandidate(key: ServiceKey, group: GroupKey, service: Service | undefined): void {
    const others = this.#candidates.get(key)?.filter((candidate) => candidate.group !== group) ?? []
    const all = service === undefined ? others : others.concat({ group, service })
    if (all.length === 0) this.#candidates.delete(key)
    else this.#candidates.set(key, all.length === 1 ? all : all.sort(byRank))
  }

  /**
   * Drops a VIP's backends if the VIP's fixed IP address is forbidden, for example because a node
   * or a gateway has that address. This also applies to backends that peers publish, because a peer
   * may not know every address that is forbidden on this node.
   */
  #applyPolicy(address: Ip, records: readonly BackendRecord[]): Accepted {
    const ports = new Set(records.map(({ vipPort }) => vipPort))
    const causes = new Map([...ports].map((port) => [port, this.#policy.refusalOf(address, port)]))
    const attempt = `serve ${address}`
    const problems = [...new Set(causes.values())].flatMap((cause) =>
      cause === undefined ? [] : [new NavstarError('VIP_ADDRESS_REFUSED', { attempt, cause })],
    )
    return {
      accepted: records.filter(({ vipPort }) => causes.get(vipPort) === undefined),
      problems,
    }
  }

  /**
   * Builds the services of one VIP. If the VIP's IP address has recently changed, the services are
   * also built for its old addresses, except those that another VIP now needs.
   */
  #buildServices(key: GroupKey, accepted: readonly BackendRecord[]): Map<ServiceKey, Service> {
    const addressOf: VipLookup = (name, family) => this.#allocator.addressOf(name, family)
    const services = buildServices(accepted, addressOf, this.#location)
    for (const address of extractNames([key]).flatMap((name) => this.#previous.of(name))) {
      if (this.#allocator.isNeeded(address)) continue
      const atPrevious: VipLookup = (_, family) =>
        family === familyOf(address) ? address : undefined
      for (const [each, service] of buildServices(accepted, atPrevious, this.#location)) {
        services.set(each, { ...service, isPrevious: true })
      }
    }
    return services
  }
}

/** One empty map that all VIPs without services share, to save memory. */
const NONE: ReadonlyMap<ServiceKey, Service> = new Map()

const NO_ADDRESSES: readonly Ip[] = []

function createGroup(): Group {
  return { records: [], services: NONE, problems: [], isContested: false, idle: NO_ADDRESSES }
}

/** A VIP's accepted backends, and errors that explain why the rest were rejected. */
interface Accepted {
  readonly accepted: readonly BackendRecord[]
  readonly problems: readonly NavstarError[]
}

function groupOf(vip: Vip): GroupKey {
  return vip.kind === 'named' ? `named:${vip.name}` : `address:${vip.address}`
}

/** Returns the IP address in a key such as `address:10.1.2.3`, or undefined for a named VIP. */
function literalAddressOf(key: GroupKey): Ip | undefined {
  return key.startsWith('address:') ? (key.slice(8) as Ip) : undefined
}

function extractNames(groups: Iterable<GroupKey>): string[] {
  return [...groups].filter((key) => key.startsWith('named:')).map((key) => key.slice(6))
}

/**
 * Sorts VIPs that compete for the same address and port. Only the first VIP is served. A VIP that
 * currently has the address comes before a VIP that has moved to another address and is only
 * draining this one. After that, named VIPs come before VIPs with a fixed IP address, so that a
 * task cannot hijack an allocated address by requesting it in a label.
 */
function byRank(left: Candidate, right: Candidate): number {
  const rankOf = ({ group, service }: Candidate) =>
    `${service.isPrevious ? 1 : 0} ${literalAddressOf(group) ? 1 : 0} ${group}`
  return rankOf(left) < rankOf(right) ? -1 : 1
}

/** Returns an error if several VIPs currently use the same address, port and protocol. */
function findCollisions(key: ServiceKey, candidates: readonly Candidate[]): NavstarError[] {
  const [, ...losers] = candidates.filter(({ service }) => !service.isPrevious)
  if (losers.length === 0) return []
  const names = losers.map(({ group }) => group.slice(group.indexOf(':') + 1))
  return [
    new NavstarError('VIP_ADDRESS_COLLISION', { attempt: `serve ${key} for ${names.join(', ')}` }),
  ]
}

/** This node's address and zone, which determine how close a backend is. */
export interface Locality {
  /** This node's IP address. Backends on this node are reached directly, without port mapping. */
  readonly nodeIp: Ip | undefined
  readonly zone?: LocalityZone | undefined
  /** False on a kernel without IPv6, which gets no IPv6 services and so no AAAA records for VIPs. */
  readonly hasIpv6?: boolean
}

/** Looks up a named VIP's IPv4 or IPv6 address. Returns undefined if none is allocated. */
export type VipLookup = (name: string, family: IpFamily) => Ip | undefined

/**
 * Groups backends into load-balanced services by VIP, port and protocol. Each service's backends
 * are sorted. If two backends have the same address and port, only the one with the higher weight
 * is kept.
 *
 * A backend that is suspected to be down gets weight 0, and a backend on a dead host is left out.
 * Both rules apply only if the service has a healthier backend. A last resort, such as a task that is
 * being killed, gets new connections only if the service has no active backend at all.
 */
export function buildServices(
  records: Iterable<BackendRecord>,
  addressOf: VipLookup,
  location: Locality,
): Map<ServiceKey, Service> {
  const services = new Map<ServiceKey, Service>()
  const byAddress = Map.groupBy(records, ({ vip, address }) =>
    vip.kind === 'address' ? vip.address : addressOf(vip.name, familyOf(address)),
  )
  for (const [address, ofAddress] of byAddress) {
    if (address === undefined || (location.hasIpv6 === false && familyOf(address) === 6)) continue
    for (const [port, ofPort] of Map.groupBy(ofAddress, ({ vipPort }) => vipPort)) {
      for (const [protocol, own] of Map.groupBy(ofPort, (record) => record.protocol)) {
        const where = { address, port, protocol }
        services.set(serviceKeyOf(where), { ...where, ...buildServiceFields(own, location) })
      }
    }
  }
  return services
}

/** Builds a service's name, backends and options. */
function buildServiceFields(
  records: readonly BackendRecord[],
  location: Locality,
): Omit<Service, keyof ServiceAddress> {
  const vip = records[0]?.vip
  const usable = selectUsableRecords(records)
  const { options } = resolveOptions(usable.length > 0 ? usable : records)
  return {
    ...(vip?.kind === 'named' && { name: vip.name }),
    backends: buildBackends(usable, location, (options?.locality ?? 'none') !== 'none'),
    ...(options && { options }),
  }
}

/** True if probes have shown that the backend's host is down or that its port is closed. */
function isGone({ reachability }: BackendRecord): boolean {
  return reachability === 'dead' || reachability === 'closed'
}

/**
 * Filters out backends whose port is closed or whose host is down. Backends on hosts that appear to
 * be down are kept if no other backend can take connections, because this node may be wrong about
 * those hosts. If all ports are closed, the result is empty and the service refuses connections.
 */
function selectUsableRecords(records: readonly BackendRecord[]): readonly BackendRecord[] {
  if (!records.some(isGone)) return records
  const remaining = records.filter((record) => !isGone(record))
  if (remaining.some((record) => record.weight > 0 || isUsableLastResort(record))) return remaining
  return records.filter(({ reachability }) => reachability !== 'closed')
}

/**
 * Builds a service's sorted list of distinct backends.
 *
 * @param isLocal true if the service prefers nearby backends; each backend is then marked with its
 * proximity to this node
 */
function buildBackends(
  records: readonly BackendRecord[],
  location: Locality,
  isLocal: boolean,
): Backend[] {
  const hasTrustedBackend = records.some(({ weight, reachability }) => weight > 0 && !reachability)
  const lastResortRank = records.reduce(
    (lowest, record) => Math.min(lowest, record.weight > 0 ? -1 : lastResortRankOf(record)),
    Number.MAX_SAFE_INTEGER,
  )
  const backends = records.map((record): Backend => {
    const near = isLocal && proximityOf(record, location)
    const { local } = record
    const { address, port } = local ?? record
    const { weight, drainReason } = effectiveWeight(record, hasTrustedBackend, lastResortRank)
    // Omit unset optional fields to save memory, because there can be very many backends.
    const backend = { address, port, weight }
    if (drainReason) Object.assign(backend, { drainReason })
    if (near) Object.assign(backend, { near })
    if (local) Object.assign(backend, { published: { address: record.address, port: record.port } })
    return backend
  })
  backends.sort((left, right) => compareEndpoints(left, right) || right.weight - left.weight)
  return backends.filter((each, at) => {
    const previous = backends[at - 1]
    return previous === undefined || !isSameEndpoint(each, previous)
  })
}

/**
 * Returns a backend's weight, with two exceptions to the published value. A backend on a node that
 * gossip suspects to be down gets 0 if the service has a healthy alternative. A last resort
 * gets 1 if the service has nothing better.
 *
 * @param hasTrustedBackend true if the service has an active backend on a node that is not suspect
 * @param lastResortRank the rank of the service's best last resort, or -1 if it has an active backend
 */
function effectiveWeight(
  record: BackendRecord,
  hasTrustedBackend: boolean,
  lastResortRank: number,
): Pick<Backend, 'weight' | 'drainReason'> {
  if (hasTrustedBackend && record.reachability && record.weight > 0) return ON_SUSPECT_NODE
  return lastResortRankOf(record) === lastResortRank ? { ...record, weight: 1 } : record
}

const ON_SUSPECT_NODE = { weight: 0, drainReason: 'suspect' } as const

function proximityOf(record: BackendRecord, { nodeIp, zone }: Locality): Backend['near'] {
  if (record.nodeIp === nodeIp) return 'node'
  return record.zone !== undefined && record.zone === zone ? 'zone' : undefined
}

/** The options that apply to a VIP, and the names of options that its tasks set inconsistently. */
interface ResolvedOptions {
  readonly options?: VipOptions
  readonly conflicting: readonly VipOptionName[]
}

const NO_OPTIONS: ResolvedOptions = { conflicting: [] }

/**
 * Picks the value of each VIP option by majority among the backends that set it, because old and
 * new tasks can disagree during a deployment. A tie goes to the value that sorts first.
 */
function resolveOptions(records: readonly BackendRecord[]): ResolvedOptions {
  const published = records.map(({ options }) => options).filter((each) => each !== undefined)
  if (published.length === 0) return NO_OPTIONS
  const conflicting: VipOptionName[] = []
  let options: VipOptions = {}
  for (const name of VIP_OPTION_NAMES) {
    const counts = new Map<VipOptions[VipOptionName], number>()
    for (const { [name]: value } of published) {
      if (value !== undefined) counts.set(value, (counts.get(value) ?? 0) + 1)
    }
    const [winner] = [...counts].sort(byCountAndText)
    if (winner !== undefined) options = { ...options, [name]: winner[0] }
    if (counts.size > 1) conflicting.push(name)
  }
  return { ...(Object.keys(options).length > 0 && { options }), conflicting }
}

/** Returns an error for each VIP option that the VIP's backends set to different values. */
function findOptionConflicts(records: readonly BackendRecord[]): readonly NavstarError[] {
  const published = records.filter((record) => record.options !== undefined && !isGone(record))
  if (published.length < 2) return []
  return [...Map.groupBy(published, vipKeyOf)].flatMap(([vip, own]) => {
    const { options, conflicting } = resolveOptions(own)
    return conflicting.map((name) => {
      const attempt = `give ${vip} one ${name}`
      const cause = `its tasks disagree; most use ${options?.[name]}`
      return new NavstarError('VIP_OPTION_CONFLICT', { attempt, cause })
    })
  })
}

type Count = readonly [value: VipOptions[VipOptionName], count: number]

function byCountAndText([left, leftCount]: Count, [right, rightCount]: Count): number {
  return rightCount - leftCount || (String(left) < String(right) ? -1 : 1)
}
