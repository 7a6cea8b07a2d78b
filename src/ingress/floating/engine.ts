/**
 * Decides when this host takes and releases floating addresses (ADR 48). It performs no I/O.
 *
 * The link is the arbiter, so there is no election: a candidate takes an address for which no machine
 * answers, and releases one for which another does. Gossip orders the candidates, and reveals a second
 * holder that the link hides. Time is counted in ticks, so a daemon that stalls does not mistake its
 * own pause for the holder's silence.
 *
 * Switches with ARP inspection disable a port above 15 packets per second. The first standby therefore
 * sends five probes a second to each holder, whatever the number of its addresses, and the others one.
 */
import type { FloatingState } from '../../model/ingress.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import type { Mac } from '../../model/mac.ts'

export const TICK_MS = 100

/** Durations in ticks. */
const TICKS = {
  probe: 2,
  gatewayProbe: 3,
  slowProbe: 10,
  /** Three probes fit into this. A standby waits no longer for an address that has been released. */
  vacancy: 5,
  /** The silence after which the first standby takes over. The holder's connections survive a pause of 2 s. */
  takeover: 25,
  /** The same for a standby that has lost several peers at once, and so is probably cut off itself. */
  cutOff: 300,
  /** How long a holder may answer on the link although no peer reaches it, and the same after it has refused to yield. */
  preemption: 20,
  repeatedPreemption: 600,
  perRank: 4,
  /** The silence after which an address counts as free if no machine has ever answered. */
  firstUse: 10,
  /** The same if a machine outside the cluster has. */
  foreignUse: 100,
  /** The waits of two holders before they yield. The longer one ends if the other's daemon is down. */
  yieldFirst: 3,
  yieldLast: 15,
  refresh: 100,
} as const

/** The ticks after a takeover or a conflict at which the address is announced. */
const ANNOUNCEMENTS = [1, 3, 10, 30]

/** Another candidate for an address. */
export interface Candidate {
  readonly macs: readonly Mac[]
  /** True if its daemon is alive and would take the address. */
  readonly isEligible: boolean
  /** True if it precedes this host in the order of the candidates. */
  readonly isEarlier: boolean
  /** True if its daemon is alive and reports that it holds the address. */
  readonly isHolder: boolean
  /** True if its daemon is alive and reports that it does not. */
  readonly hasReleased: boolean
  /** True if neither its daemon nor its host answers this node. */
  readonly isDead: boolean
}

/** One address on a link of this host, as of a tick. */
export interface Observation {
  readonly address: Ip
  readonly mac: Mac
  readonly isHeld: boolean
  /** The other machines that have used the address since the last tick. */
  readonly senders: readonly Mac[]
  readonly candidates: readonly Candidate[]
  /** True if the link's gateway has been heard since the last tick, or if the link has none. */
  readonly hearsGateway: boolean
}

export interface HostStatus {
  /** True once this host can serve the address's ports. */
  readonly isReady: () => boolean
  readonly isDrained: () => boolean
  /** Counts the other nodes, and those of them whose host answers. */
  readonly countPeers: () => { readonly all: number; readonly reachable: number }
}

export type Action =
  | { readonly kind: 'probe' | 'announce'; readonly address: Ip; readonly to?: Mac | undefined }
  | { readonly kind: 'take' | 'release' | 'probe-gateway'; readonly address: Ip }

/** Each number is a tick. */
interface Slot {
  wasHeld: boolean
  /** The machine that last used the address. */
  owner?: Mac | undefined
  heard: number
  probed: number
  /** The first probe that is still unanswered. */
  silentSince?: number | undefined
  conflictSince?: number | undefined
  /** The takeover, or the end of the last conflict. */
  heldSince: number
  /** When the gateway last answered, and since when it has done so without a gap. */
  gatewayHeard: number
  connectedSince: number
  /** The number of peers that were reachable when the owner last answered. */
  peers: number
  hadPeers?: boolean
  /** When this host takes the address from an owner that answers on the link only. */
  preemptAt?: number | undefined
  readonly hasYielded: boolean
}

const NEVER = -1000

export class FloatingEngine {
  readonly #slots = new Map<Ip, Slot>()
  readonly #gatewayProbes = new Map<string, number>()
  #now = 0

  tick(observations: readonly Observation[], host: HostStatus): readonly Action[] {
    this.#now++
    for (const address of this.#slots.keys())
      if (observations.every((each) => each.address !== address)) this.#slots.delete(address)
    const slots = observations.map((each) => [each, this.#observe(each, host)] as const)
    return slots.flatMap(([each, slot]) =>
      each.isHeld ? this.#defend(each, slot, host) : this.#watch(each, slot, host),
    )
  }

  stateOf({
    address,
    isHeld,
    candidates,
  }: Pick<Observation, 'address' | 'isHeld' | 'candidates'>): FloatingState | undefined {
    if (isHeld) return 'held'
    const slot = this.#slots.get(address)
    if (slot === undefined) return undefined
    const { owner, silentSince = this.#now } = slot
    const isForeign = owner !== undefined && !isCandidate(owner, candidates)
    if (isForeign && this.#now - silentSince < TICKS.foreignUse) return 'foreign'
    return owner === undefined || this.#now - silentSince > TICKS.takeover ? 'vacant' : 'standby'
  }

  /** The machine that last used the address. */
  ownerOf(address: Ip): Mac | undefined {
    return this.#slots.get(address)?.owner
  }

  #observe({ address, isHeld, senders, hearsGateway }: Observation, host: HostStatus): Slot {
    const fresh = {
      wasHeld: isHeld,
      heard: NEVER,
      probed: NEVER,
      heldSince: this.#now - 1,
      gatewayHeard: NEVER,
      connectedSince: NEVER,
      peers: 0,
    }
    const before = this.#slots.get(address)
    const rival = before?.conflictSince === undefined ? undefined : before.owner
    const slot: Slot =
      before?.wasHeld === isHeld
        ? before
        : { ...fresh, owner: rival, hasYielded: rival !== undefined }
    this.#slots.set(address, slot)
    if (senders.length > 0)
      Object.assign(slot, {
        owner: senders.at(-1),
        heard: this.#now,
        silentSince: undefined,
        peers: host.countPeers().reachable,
      })
    if (this.#now - slot.gatewayHeard > TICKS.vacancy) slot.connectedSince = this.#now
    if (hearsGateway) slot.gatewayHeard = this.#now
    const hasPeers = host.countPeers().reachable > 0
    // The owner's silence says nothing about the time in which this host was cut off.
    if (hasPeers && slot.hadPeers === false) slot.silentSince = undefined
    slot.hadPeers = hasPeers
    return slot
  }

  #defend(observation: Observation, slot: Slot, host: HostStatus): Action[] {
    const { address, candidates } = observation
    const rival = this.#now - slot.heard <= TICKS.vacancy ? slot.owner : undefined
    if (host.isDrained() && candidates.some(({ isEligible }) => isEligible))
      return [{ kind: 'release', address }]
    if (rival !== undefined) {
      slot.conflictSince ??= this.#now
      const mustYield = slot.heard - slot.conflictSince >= findPatience(observation, rival, host)
      if (!mustYield) return this.#probe(address, slot, TICKS.probe)
      // The rival may not have noticed the conflict, and must announce itself to this host's clients.
      const notice = { kind: 'announce', address, to: rival } as const
      return [...(isCandidate(rival, candidates) ? [notice] : []), { kind: 'release', address }]
    }
    if (slot.conflictSince !== undefined) slot.heldSince = this.#now - 1
    slot.conflictSince = undefined
    const age = this.#now - slot.heldSince
    // Two holders that cannot hear each other would take turns, and each turn resets all connections.
    const isRefreshDue = age % TICKS.refresh === 0 && !candidates.some(({ isHolder }) => isHolder)
    if (ANNOUNCEMENTS.includes(age) || isRefreshDue) return [{ kind: 'announce', address }]
    // Unlike ARP, NDP passes the host's firewall, and firewalld drops the standbys' probes while it reloads.
    const standbys = isIpv4(address) || age % TICKS.probe > 0 ? [] : candidates
    return [
      ...standbys
        .flatMap(({ macs, isEligible }) => (isEligible ? macs : []))
        .map((to) => ({ kind: 'announce', address, to }) as const),
      ...this.#probe(address, slot, TICKS.slowProbe),
    ]
  }

  #watch(observation: Observation, slot: Slot, host: HostStatus): Action[] {
    const { address, candidates } = observation
    const { owner } = slot
    const isForeign = owner !== undefined && !isCandidate(owner, candidates)
    const others = candidates.filter((each) => each.isEligible && !isCandidate(owner, [each]))
    const rank = others.filter(({ isEarlier }) => isEarlier).length
    const isEligible = host.isReady() && (!host.isDrained() || others.length === 0)
    slot.silentSince ??= owner === undefined ? this.#now : this.#findSilenceOf(slot)
    if (this.#mustPreempt(slot, candidates, host) && isEligible && rank === 0)
      return [{ kind: 'take', address }]
    if (slot.silentSince === undefined) {
      const isFirst = isEligible && rank === 0 && !isForeign
      return this.#probeOwner(address, slot, isFirst ? TICKS.probe : TICKS.slowProbe)
    }
    const limit = isEligible
      ? findSilenceLimit(slot, candidates, host) + rank * TICKS.perRank
      : Number.POSITIVE_INFINITY
    return this.#awaitTakeover(observation, slot, limit, host)
  }

  /** The owner's silence counts only if the gateway answers meanwhile. Otherwise this host's link has failed. */
  #awaitTakeover(observation: Observation, slot: Slot, limit: number, host: HostStatus): Action[] {
    const { address } = observation
    const silence = this.#now - (slot.silentSince ?? this.#now)
    const connected = slot.gatewayHeard - slot.connectedSince
    const isConnected = connected >= TICKS.vacancy && slot.probed > slot.connectedSince
    const isGatewayDown = silence >= limit + TICKS.foreignUse && host.countPeers().reachable > 0
    if ((silence >= limit && isConnected) || isGatewayDown) return [{ kind: 'take', address }]
    const needsGateway = silence >= limit - TICKS.slowProbe
    const period = needsGateway || silence < TICKS.takeover ? TICKS.probe : TICKS.slowProbe
    const probes = this.#probe(address, slot, period * this.#listSiblings(slot).length)
    return needsGateway ? [...probes, ...this.#probeGateway(observation)] : probes
  }

  /** The addresses of one link and IP version share the answer. */
  #probeGateway({ address, mac }: Observation): Action[] {
    const link = `${mac} ${isIpv4(address)}`
    if (this.#now - (this.#gatewayProbes.get(link) ?? NEVER) < TICKS.gatewayProbe) return []
    this.#gatewayProbes.set(link, this.#now)
    return [{ kind: 'probe-gateway', address }]
  }

  /** A holder that reaches no peer cannot know that a successor exists, so it yields only to one that appears. */
  #mustPreempt(slot: Slot, candidates: readonly Candidate[], host: HostStatus): boolean {
    const isAnswering = this.#now - slot.heard <= TICKS.slowProbe
    const isIsolated =
      isAnswering && findCandidate(slot.owner, candidates)?.isDead && compareWithHalf(host) > 0
    const delay =
      slot.hasYielded && this.#now - slot.heldSince < TICKS.slowProbe
        ? TICKS.repeatedPreemption
        : TICKS.preemption
    slot.preemptAt = isIsolated ? (slot.preemptAt ?? this.#now + delay) : undefined
    return slot.preemptAt !== undefined && this.#now >= slot.preemptAt
  }

  /** Lists the slots of all addresses that the same machine holds. */
  #listSiblings({ owner }: Slot): readonly Slot[] {
    return [...this.#slots.values()].filter((each) => !each.wasHeld && each.owner === owner)
  }

  /** The holder of one silent address may be down, so its other addresses count as silent too. */
  #findSilenceOf(slot: Slot): number | undefined {
    const since = this.#now - TICKS.probe
    const isSuspect = this.#listSiblings(slot).some(({ silentSince }) => silentSince === since)
    return isSuspect && slot.heard <= since ? since : undefined
  }

  /** The addresses of one holder take turns. */
  #probeOwner(address: Ip, slot: Slot, period: number): Action[] {
    const probes = this.#listSiblings(slot).map(({ probed }) => probed)
    if (slot.probed > Math.min(...probes) || this.#now - Math.max(...probes) < period) return []
    slot.probed = this.#now
    slot.silentSince = this.#now
    return [{ kind: 'probe', address, to: slot.owner }]
  }

  #probe(address: Ip, slot: Slot, period: number): Action[] {
    if (this.#now - slot.probed < period) return []
    slot.probed = this.#now
    return [{ kind: 'probe', address }]
  }
}

/** Returns for how many ticks a holder keeps an address that `rival` uses too. */
function findPatience({ mac, candidates }: Observation, rival: Mac, host: HostStatus): number {
  if (compareWithHalf(host) < 0 || !isCandidate(rival, candidates)) return 0
  if (findCandidate(rival, candidates)?.isDead) return TICKS.yieldLast
  return rival < mac ? TICKS.yieldFirst : TICKS.yieldLast
}

function findSilenceLimit(
  { owner, peers }: Slot,
  candidates: readonly Candidate[],
  host: HostStatus,
): number {
  if (owner === undefined) return TICKS.firstUse
  const holder = findCandidate(owner, candidates)
  if (holder === undefined) return TICKS.foreignUse
  if (holder.hasReleased) return TICKS.vacancy
  return peers > 1 && host.countPeers().reachable === 0 ? TICKS.cutOff : TICKS.takeover
}

/** Is positive if this host reaches most nodes, including itself, and negative if it is in a minority. */
function compareWithHalf(host: HostStatus): number {
  const { all, reachable } = host.countPeers()
  return 2 * (reachable + 1) - (all + 1)
}

function findCandidate(
  mac: Mac | undefined,
  candidates: readonly Candidate[],
): Candidate | undefined {
  return mac && candidates.find(({ macs }) => macs.includes(mac))
}

function isCandidate(mac: Mac | undefined, candidates: readonly Candidate[]): boolean {
  return findCandidate(mac, candidates) !== undefined
}
