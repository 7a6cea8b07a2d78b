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
  slowProbe: 10,
  /** The silence after which the first standby takes over. Three probes fit into it. */
  takeover: 5,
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
}

/** One address on a link of this host, as of a tick. */
export interface Observation {
  readonly address: Ip
  readonly mac: Mac
  readonly isHeld: boolean
  /** The other machines that have used the address since the last tick. */
  readonly senders: readonly Mac[]
  readonly candidates: readonly Candidate[]
}

export interface HostStatus {
  /** True once this host can serve the address's ports. */
  readonly isReady: () => boolean
  readonly isDrained: () => boolean
  /** True if most nodes are unreachable, so that this host was probably the one cut off. */
  readonly isInMinority: () => boolean
}

export type Action =
  | { readonly kind: 'probe' | 'announce'; readonly address: Ip; readonly to?: Mac | undefined }
  | { readonly kind: 'take' | 'release'; readonly address: Ip }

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
}

const NEVER = -1000

export class FloatingEngine {
  readonly #slots = new Map<Ip, Slot>()
  #now = 0

  tick(observations: readonly Observation[], host: HostStatus): readonly Action[] {
    this.#now++
    for (const address of this.#slots.keys())
      if (observations.every((each) => each.address !== address)) this.#slots.delete(address)
    const slots = observations.map((each) => [each, this.#observe(each)] as const)
    return slots.flatMap(([each, slot]) =>
      each.isHeld ? this.#defend(each, slot, host) : this.#watch(each, slot, host),
    )
  }

  stateOf({
    address,
    isHeld,
    candidates,
  }: Omit<Observation, 'senders'>): FloatingState | undefined {
    if (isHeld) return 'held'
    const slot = this.#slots.get(address)
    if (slot === undefined) return undefined
    const { owner, silentSince = this.#now } = slot
    const isForeign = owner !== undefined && !isCandidate(owner, candidates)
    if (isForeign && this.#now - silentSince < TICKS.foreignUse) return 'foreign'
    return owner === undefined || this.#now - silentSince > TICKS.slowProbe ? 'vacant' : 'standby'
  }

  /** The machine that last used the address. */
  ownerOf(address: Ip): Mac | undefined {
    return this.#slots.get(address)?.owner
  }

  #observe({ address, isHeld, senders }: Observation): Slot {
    const fresh = { wasHeld: isHeld, heard: NEVER, probed: NEVER, heldSince: this.#now - 1 }
    const before = this.#slots.get(address)
    const rival = before?.conflictSince === undefined ? undefined : before.owner
    const slot: Slot = before?.wasHeld === isHeld ? before : { ...fresh, owner: rival }
    this.#slots.set(address, slot)
    if (senders.length > 0)
      Object.assign(slot, { owner: senders.at(-1), heard: this.#now, silentSince: undefined })
    return slot
  }

  #defend(observation: Observation, slot: Slot, host: HostStatus): Action[] {
    const { address, candidates } = observation
    const rival = this.#now - slot.heard <= TICKS.takeover ? slot.owner : undefined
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

  #watch({ address, candidates }: Observation, slot: Slot, host: HostStatus): Action[] {
    const { owner } = slot
    const isForeign = owner !== undefined && !isCandidate(owner, candidates)
    const others = candidates.filter((each) => each.isEligible && !isCandidate(owner, [each]))
    const rank = others.filter(({ isEarlier }) => isEarlier).length
    const isEligible = host.isReady() && (!host.isDrained() || others.length === 0)
    slot.silentSince ??= owner === undefined ? this.#now : this.#findSilenceOf(slot)
    if (slot.silentSince === undefined) {
      const isFirst = isEligible && rank === 0 && !isForeign
      return this.#probeOwner(address, slot, isFirst ? TICKS.probe : TICKS.slowProbe)
    }
    const silence = this.#now - slot.silentSince
    const limit = findSilenceLimit(owner, candidates) + rank * TICKS.perRank
    if (isEligible && silence >= limit) return [{ kind: 'take', address }]
    return this.#probe(address, slot, silence > 3 * TICKS.slowProbe ? TICKS.slowProbe : TICKS.probe)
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
  if (host.isInMinority() || !isCandidate(rival, candidates)) return 0
  return rival < mac ? TICKS.yieldFirst : TICKS.yieldLast
}

function findSilenceLimit(owner: Mac | undefined, candidates: readonly Candidate[]): number {
  if (owner === undefined) return TICKS.firstUse
  return isCandidate(owner, candidates) ? TICKS.takeover : TICKS.foreignUse
}

function isCandidate(mac: Mac | undefined, candidates: readonly Candidate[]): boolean {
  return mac !== undefined && candidates.some(({ macs }) => macs.includes(mac))
}
