/**
 * Decides when this host takes and releases floating addresses (ADR 48). It performs no I/O.
 *
 * The link is the arbiter, so there is no election: a candidate takes an address for which no machine
 * answers, and releases one for which another does. Gossip only orders the candidates. Time is counted
 * in ticks, so a daemon that stalls does not mistake its own pause for the holder's silence.
 *
 * Switches with ARP inspection disable a port above 15 packets per second. The first standby therefore
 * sends five probes a second to each holder, whatever the number of its addresses, and the others one.
 */
import type { FloatingState } from '../../model/ingress.ts'
import type { Ip } from '../../model/ip.ts'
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
  | { readonly kind: 'probe'; readonly address: Ip; readonly to?: Mac }
  | { readonly kind: 'announce' | 'take' | 'release'; readonly address: Ip }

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

  stateOf({ address, isHeld, candidates }: Omit<Observation, 'senders'>): FloatingState | undefined {
    if (isHeld) return 'held'
    const slot = this.#slots.get(address)
    if (slot === undefined) return undefined
    const { owner, silentSince = this.#now } = slot
    if (owner !== undefined && !isCandidate(owner, candidates)) return 'foreign'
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

  #defend({ address, mac, candidates }: Observation, slot: Slot, host: HostStatus): Action[] {
    const now = this.#now
    const rival = now - slot.heard <= TICKS.takeover ? slot.owner : undefined
    if (rival === undefined && slot.conflictSince !== undefined) slot.heldSince = now - 1
    slot.conflictSince = rival === undefined ? undefined : (slot.conflictSince ?? now)
    if (rival !== undefined) {
      const isAtOnce = host.isInMinority() || !isCandidate(rival, candidates)
      const wait = isAtOnce ? 0 : rival < mac ? TICKS.yieldFirst : TICKS.yieldLast
      if (slot.heard - (slot.conflictSince ?? now) >= wait) return [{ kind: 'release', address }]
    }
    if (host.isDrained() && candidates.some(({ isEligible }) => isEligible))
      return [{ kind: 'release', address }]
    const age = now - slot.heldSince
    if (rival === undefined && (ANNOUNCEMENTS.includes(age) || age % TICKS.refresh === 0))
      return [{ kind: 'announce', address }]
    return this.#probe(address, slot, rival ? TICKS.probe : TICKS.slowProbe)
  }

  #watch({ address, candidates }: Observation, slot: Slot, host: HostStatus): Action[] {
    const { owner } = slot
    const isForeign = owner !== undefined && !isCandidate(owner, candidates)
    const others = candidates.filter((each) => each.isEligible && !isCandidate(owner, [each]))
    const rank = others.filter(({ isEarlier }) => isEarlier).length
    const isEligible = host.isReady() && (!host.isDrained() || others.length === 0)
    const siblings = [...this.#slots.values()].filter(
      (each) => !each.wasHeld && each.owner === owner,
    )
    // The holder of one silent address may be down, so its other addresses are asked for too.
    const suspect = siblings.find(({ silentSince }) => this.#now - (silentSince ?? NaN) === TICKS.probe)
    if (slot.heard <= (suspect?.silentSince ?? NEVER - 1)) slot.silentSince ??= suspect?.silentSince
    if (slot.silentSince === undefined && owner !== undefined) {
      const period = isEligible && rank === 0 && !isForeign ? TICKS.probe : TICKS.slowProbe
      const probes = siblings.map(({ probed }) => probed)
      if (slot.probed > Math.min(...probes) || this.#now - Math.max(...probes) < period) return []
      slot.probed = slot.silentSince = this.#now
      return [{ kind: 'probe', address, to: owner }]
    }
    slot.silentSince ??= this.#now
    const silence = this.#now - slot.silentSince
    const base = isForeign ? TICKS.foreignUse : owner ? TICKS.takeover : TICKS.firstUse
    if (isEligible && silence >= base + rank * TICKS.perRank) return [{ kind: 'take', address }]
    return this.#probe(address, slot, silence > 3 * TICKS.slowProbe ? TICKS.slowProbe : TICKS.probe)
  }

  #probe(address: Ip, slot: Slot, period: number): Action[] {
    if (this.#now - slot.probed < period) return []
    slot.probed = this.#now
    return [{ kind: 'probe', address }]
  }
}

function isCandidate(mac: Mac | undefined, candidates: readonly Candidate[]): boolean {
  return mac !== undefined && candidates.some(({ macs }) => macs.includes(mac))
}
