/**
 * How the table `inet navstar` picks a backend. Each service has a table of slots in the map `slots4`, in
 * which a backend may be repeated to weight it. A rule's modulus is a constant, so the size of that
 * table is rounded up to a power of two. A connection that draws an empty slot draws again (rejection
 * sampling). The same rules therefore serve any number of backends.
 */

import { type NftSets, nftSet, setsPerFamily } from '../../../kernel/nftables-sets.ts'
import { type NftText, nft, perFamily } from '../../../kernel/nftables-text.ts'
import {
  type Algorithm,
  type Backend,
  compareEndpoints,
  type Service,
  serviceKeyOf,
  type VipOptionName,
  type VipOptions,
} from '../../../model/vip.ts'
import type { UnsupportedVipOption } from '../dataplane.ts'
import { buildMaglev, buildSlots, hashString } from '../slots.ts'
import { findUnsupportedOptions } from '../unsupported-options.ts'

const MAX_SIZE = 2 ** 16
const SIZES = Array.from({ length: Math.log2(MAX_SIZE) + 1 }, (_, exponent) => 2 ** exponent)
/** More than half of the slots are filled, so fewer than one connection in 65,536 needs more. */
const MAX_DRAWS = 16
/** Each counter needs a rule, so services share them by a hash of their VIP and port. */
const ROUND_ROBIN_COUNTERS = 64
/** It is fixed, so that all nodes pick the same backend for a client. */
const CLIENT_SEED = 0x6e76_7374

export const SELECTION_SETS: NftSets = setsPerFamily(({ address, endpoint }) => ({
  sizes: nftSet(`${endpoint} : classid`),
  slots: nftSet(`${endpoint} . classid : ${address} . inet_service`),
  'by-client': nftSet(endpoint),
  'round-robin': nftSet(`${endpoint} : classid`),
}))

export const SELECTION_CHAINS: NftText = nft`
  # Translates a connection, or returns if its service has no backend. A draw fails if its slot is empty,
  # or if the service changes meanwhile. "meta priority" serves as a variable, and count-connection clears it.
  chain pick-backend {
    ${Array.from({ length: MAX_DRAWS }, () => nft`jump try-slot`)}
    meta priority set 0 goto use-slot
  }

  chain try-slot {
    ${perFamily(({ v, destination }) => nft`meta priority set ${destination} map @sizes${v} goto by-size`)}
  }

  chain by-size {
    ${SIZES.map((size) => nft`meta priority ${size} goto one-of-${size}`)}
  }

  ${SIZES.map(
    (size) => nft`
  chain one-of-${size} {
    jump draw
    meta priority set meta priority & ${size - 1} goto use-slot
  }`,
  )}

  chain use-slot {
    ${perFamily(
      ({ v, ip, destination }) => nft`
    meta l4proto { tcp, udp } dnat ${ip} addr . port to ${destination} . meta priority map @slots${v}`,
    )}
  }

  chain draw {
    ${perFamily(
      ({ v, ip, destination }) => nft`
    ${destination} @by-client${v} meta priority set jhash ${ip} saddr mod ${MAX_SIZE} seed ${CLIENT_SEED} return
    meta priority set ${destination} map @round-robin${v} goto round-robin`,
    )}
    meta priority set numgen random mod ${MAX_SIZE}
  }

  # Each rule has its own counter.
  chain round-robin {
    ${Array.from(
      { length: ROUND_ROBIN_COUNTERS },
      (_, counter) => nft`
    meta priority ${counter} meta priority set numgen inc mod ${MAX_SIZE} return`,
    )}
  }`

/** A service's table of slots, and how a connection picks one. The default is at random. */
export interface NftSlots {
  /** A power of two, or 0 without active backends. */
  readonly size: number
  /** The filled slots, which include slot 0. */
  readonly slots: readonly (readonly [slot: number, backend: Backend])[]
  readonly isByClient: boolean
  readonly roundRobinCounter: number | undefined
}

const ALGORITHMS: readonly Algorithm[] = ['random', 'rr', 'maglev']
const OPTION_NAMES: readonly VipOptionName[] = ['affinitySeconds', 'drain', 'retrySeconds']

/** For each VIP option that nftables cannot implement, the explanation shown to operators. */
const REASONS: Readonly<Partial<Record<VipOptionName, string>>> = {
  algorithm: 'nf_tables tracks neither open connections nor latency per backend',
}

/**
 * Builds the list of backends from which nftables picks one for each new connection, and chooses
 * how it picks. For session affinity and the `maglev` algorithm, the list is a Maglev consistent
 * hashing table that is indexed by a hash of the client address.
 */
export function buildNftSlots(service: Service): NftSlots {
  const { backends, options: { algorithm, affinitySeconds = 0 } = {} } = service
  const active = backends.filter(({ weight }) => weight > 0)
  const isByClient = active.length > 1 && (affinitySeconds > 0 || algorithm === 'maglev')
  const isRoundRobin = active.length > 1 && algorithm === 'rr' && !isByClient
  // Sort the backends, so that every node builds the same Maglev table.
  const all = isByClient ? buildMaglev(active.toSorted(compareEndpoints)) : buildSlots(active)
  const filled = all.slice(0, MAX_SIZE)
  const size = 2 ** Math.ceil(Math.log2(filled.length))
  // A counter visits the slots in order, so no two empty ones may be adjacent.
  const step = isRoundRobin ? size / filled.length : 1
  return {
    size,
    slots: filled.map((backend, index) => [Math.floor(index * step), backend]),
    isByClient,
    roundRobinCounter: isRoundRobin
      ? hashString(serviceKeyOf(service), 0) % ROUND_ROBIN_COUNTERS
      : undefined,
  }
}

/** Returns the VIP options that the nftables dataplane ignores. */
export function findUnsupportedByNft(
  options: VipOptions | undefined,
): readonly UnsupportedVipOption[] {
  const found = findUnsupportedOptions(options, {
    algorithms: ALGORITHMS,
    optionNames: OPTION_NAMES,
  })
  const explained = found.map(({ name, reason }) => ({ name, reason: REASONS[name] ?? reason }))
  const { algorithm = 'random', affinitySeconds = 0 } = options ?? {}
  const isOverridden = algorithm === 'rr' && affinitySeconds > 0
  if (!isOverridden) return explained
  return [
    ...explained,
    { name: 'algorithm', reason: 'with affinity, the client’s address selects the backend' },
  ]
}
