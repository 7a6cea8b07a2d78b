/** From a service to its slots: which backend each holds, and how one is chosen. */
import { type Backend, byEndpoint, type Service } from '../../../model/vip.ts'
import type { Algorithm, VipOptions } from '../../../model/vip-options.ts'
import { slotsOf } from '../../slots.ts'
import { maglevTable } from '../maglev.ts'
import type { VipValue } from './layout.ts'

/** What the programs can do on this kernel. */
export interface EbpfAbilities {
  /** They are told what becomes of TCP connections. */
  readonly seesConnections: boolean
  /** They know whose a socket is. */
  readonly knowsClients: boolean
  /** Sockets can be destroyed. */
  readonly endsSockets: boolean
}

/** How a service is served: its options as far as the programs carry them out. */
interface Choosing {
  readonly algorithm: Algorithm
  /** 0: none. */
  readonly affinitySeconds: number
  /** 0: none. */
  readonly connectionLimit: number
}

/** The slots of a VIP in their order, and its own entry. */
interface SlotSet {
  readonly slots: readonly Backend[]
  readonly value: VipValue
}

/** Algorithms that look at open connections, which UDP has none of. */
const BY_CONNECTIONS: ReadonlySet<Algorithm> = new Set(['least-conn', 'p2c-ewma'])

/** The algorithms that serve a protocol. */
export function algorithmsFor(
  protocol: Service['protocol'],
  { seesConnections }: EbpfAbilities,
): readonly Algorithm[] {
  const all: readonly Algorithm[] = ['random', 'rr', 'least-conn', 'p2c-ewma', 'maglev']
  const isSeen = protocol === 'tcp' && seesConnections
  return isSeen ? all : all.filter((algorithm) => !BY_CONNECTIONS.has(algorithm))
}

/** The options that the programs carry out beside the algorithm. */
export function othersFor(
  protocol: Service['protocol'],
  { seesConnections, knowsClients, endsSockets }: EbpfAbilities,
): readonly (keyof VipOptions)[] {
  const isSeen = protocol === 'tcp' && seesConnections
  return [
    ...(knowsClients ? (['affinitySeconds'] as const) : []),
    ...(isSeen ? (['connectionLimit'] as const) : []),
    // Without sock_ops nobody knows which connections came through the VIP.
    ...(endsSockets && (isSeen || protocol === 'udp') ? (['drain'] as const) : []),
  ]
}

/** How the service is served on a kernel with these abilities. */
export function choosingOf({ protocol, options }: Service, abilities: EbpfAbilities): Choosing {
  const { algorithm = 'random', affinitySeconds = 0, connectionLimit = 0 } = options ?? {}
  const others = othersFor(protocol, abilities)
  return {
    algorithm: algorithmsFor(protocol, abilities).includes(algorithm) ? algorithm : 'random',
    affinitySeconds: others.includes('affinitySeconds') ? affinitySeconds : 0,
    connectionLimit: others.includes('connectionLimit') ? connectionLimit : 0,
  }
}

/**
 * The slots of these backends. Each backend comes once before any comes twice, so that the first
 * ones are all of them, the heads; behind a table of maglev the heads follow.
 */
export function slotSetOf(backends: readonly Backend[], choosing: Choosing): SlotSet {
  const { affinitySeconds, connectionLimit, algorithm } = choosing
  const ordered = backends.toSorted(byEndpoint) // the same on every node
  const inTurns = interleaved(slotsOf(ordered))
  const heads = new Set(inTurns).size
  const options = { algorithm, heads, affinitySeconds, connectionLimit }
  if (algorithm !== 'maglev') {
    return { slots: inTurns, value: { ...options, slots: inTurns.length, firstHead: 0 } }
  }
  const table = maglevTable(ordered.filter(({ weight }) => weight > 0))
  const slots = [...table, ...inTurns.slice(0, heads)]
  return { slots, value: { ...options, slots: table.length, firstHead: table.length } }
}

/** Equal ones stand together in `slots`; here all take turns until each has had its share. */
function interleaved(slots: readonly Backend[]): readonly Backend[] {
  const rounds: Backend[][] = []
  let round = 0
  slots.forEach((backend, index) => {
    round = slots[index - 1] === backend ? round + 1 : 0
    const members = rounds[round]
    if (members === undefined) rounds[round] = [backend]
    else members.push(backend)
  })
  return rounds.length > 1 ? rounds.flat() : slots
}
