/**
 * The chains and sets of nftables table `inet navstar`. Each IPv4 name has an IPv6 counterpart.
 *
 * Each VIP has a table of N backends, in which a backend may be repeated to weight it. An entry is
 * called a slot. For a new connection, the map `vips4` yields N and the selection method (random,
 * round-robin or client hash). Chain `services` then jumps to a chain such as `slots4-N`, which
 * picks a slot number, looks up the backend in the map `slots4` and DNATs to it. All services share
 * these maps, so a service change normally updates only map elements.
 *
 * `services` has one rule per combination of N and method. A verdict map from VIP to chain would be
 * slow, because the kernel walks it on every commit. A map from N to chain crashes Debian 12's
 * `nft` when it lists the table.
 *
 * Other connections never reach `services`, so they cost one lookup in `vips4`. The host itself answers
 * pings to the addresses in `served4`, which are the VIPs that have an active backend.
 *
 * A commit between two lookups can make a packet pick a slot that no longer exists. Untranslated
 * packets therefore pass through `services` a second time. A packet that is still addressed to a
 * VIP after that has no backend, and is rejected or redirected to a closed port.
 *
 * The rules also fill sets that the daemon reads. `connected4` and `failed4` count each backend's
 * total and refused connections. `refused4` lists the backends that refused one in the last second,
 * because conntrack forgets a refused connection at once. `begun` is empty while no connections are
 * starting. `callers.ts` describes the sets that count per client.
 * `rejected4` counts the packets that found no backend. `retry.ts` describes the rules that spare a
 * connect its refusal.
 *
 * A chain that the previous release lacks must not use a set that it lacks. After a rollback, that
 * release deletes unknown sets but keeps unknown chains. If the deletion fails, it recreates the whole
 * table, and drops connections until it has added the services again.
 */

import type { NftHook, NftSetSpec } from '../../../kernel/nftables.ts'
import {
  concatNftTypes,
  flowSetSpec,
  jumpToChain,
  matchFamily,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftChain,
} from '../../../kernel/nftables-expr.ts'
import { REJECTION_SETS } from '../../../kernel/nftables-rejections.ts'
import type { Cidr } from '../../../model/cidr.ts'
import type { IpFamily } from '../../../model/ip.ts'
import { RETURN_SETS } from '../return-path.ts'
import { callerSets } from './callers.ts'
import { IS_FIRST_ATTEMPT, retryChains, retryRules, retrySets } from './retry.ts'
import {
  acceptEstablishedRule,
  acceptTunnelRule,
  acceptUntranslatedRule,
  activityRule,
  closedPortRules,
  counterRule,
  dnatRule,
  dyingFlowRule,
  failureCounterRules,
  invalidDropRules,
  invalidGotoRule,
  masqueradeRules,
  newFlowRule,
  pingRules,
  refusalRules,
  rejectionActivityRule,
  rejectionCounterRules,
  rejectRules,
  slotChainName,
  untranslatedUdpRules,
  untranslatedVipRules,
  vipJumpRules,
} from './rules.ts'
import type { SlotSelector } from './slot-selector.ts'

/** The name of the nftables dataplane's table. navstar owns all of its content. */
export const NFT_TABLE_NAME = 'navstar'

/** A set or map without its elements. */
export interface NftSetDefinition {
  readonly name: string
  readonly spec: NftSetSpec
}

/** The hook priority of the DNAT chains: before other DNAT, so no port mapping shadows a VIP. */
const DNAT_PRIORITY = -110
/**
 * The hook priority of the SNAT chains, which also count connections. They precede other SNAT, such as
 * Docker's or the overlay's, because the kernel skips the remaining chains once one has translated.
 */
const SNAT_PRIORITY = 99
/**
 * The hook priorities of the chains that reject untranslated packets. They follow IPVS, which has 99
 * on input, because it may still carry flows of dcos-net or of a retired dataplane.
 */
const FILTER_PRIORITIES = { input: 110, forward: 10, output: 10 } as const

/** The byte lengths of nftables set keys and values by IP version. Fields are padded to 4 bytes. */
export const ELEMENT_BYTES = {
  4: { vipKey: 12, slotKey: 16, endpoint: 8, memberKey: 20, selfKey: 8 },
  6: { vipKey: 24, slotKey: 28, endpoint: 20, memberKey: 44, selfKey: 32 },
} as const

/** The capacity of each nftables set that records backends that recently refused a connection. */
const MAX_REFUSED = 4096
const REFUSED_MS = 1_000
/** The capacity of each nftables set of flows in which a backend recently sent an invalid segment. */
const MAX_STRAYS = 16_384
/**
 * The capacity of each nftables set of per-backend counters. A counter expires after one idle day.
 */
const MAX_COUNTED = 16_384

/** Returns the declarations of all sets and maps in the table. */
export function buildSets(): NftSetDefinition[] {
  const families = ([4, 6] as const).flatMap((family): NftSetDefinition[] => {
    const { addressType, addressBytes } = NFT_FAMILIES[family]
    const vipType = concatNftTypes(addressType, NFT_DATA_TYPES.protocol, NFT_DATA_TYPES.port)
    const { vipKey, slotKey, endpoint, memberKey } = ELEMENT_BYTES[family]
    const shared = { isMap: true } as const
    const backendType = concatNftTypes(
      addressType,
      NFT_DATA_TYPES.protocol,
      NFT_DATA_TYPES.port,
      addressType,
      NFT_DATA_TYPES.port,
    )
    const backendKey = { keyLength: memberKey, keyType: backendType }
    return [
      {
        name: `vips${family}`,
        spec: {
          ...shared,
          keyLength: vipKey,
          keyType: vipType,
          valueLength: 4,
          valueType: NFT_DATA_TYPES.mark,
        },
      },
      {
        name: `slots${family}`,
        spec: {
          ...shared,
          keyLength: slotKey,
          keyType: concatNftTypes(
            addressType,
            NFT_DATA_TYPES.protocol,
            NFT_DATA_TYPES.port,
            NFT_DATA_TYPES.mark,
          ),
          valueLength: endpoint,
          valueType: concatNftTypes(addressType, NFT_DATA_TYPES.port),
        },
      },
      {
        name: `self${family}`,
        spec: {
          keyLength: ELEMENT_BYTES[family].selfKey,
          keyType: concatNftTypes(addressType, addressType),
        },
      },
      { name: `served${family}`, spec: { keyLength: addressBytes, keyType: addressType } },
      {
        name: `strays${family}`,
        spec: { ...flowSetSpec(family), isDynamic: true, sizeHint: MAX_STRAYS },
      },
      { name: `refused${family}`, spec: { ...backendKey, isDynamic: true, sizeHint: MAX_REFUSED } },
      { name: `failed${family}`, spec: { ...backendKey, isDynamic: true, sizeHint: MAX_REFUSED } },
      {
        name: `connected${family}`,
        spec: { ...backendKey, isDynamic: true, sizeHint: MAX_COUNTED },
      },
      ...callerSets(family),
    ]
  })
  const common = Object.entries({ ...RETURN_SETS, ...REJECTION_SETS }).map(([name, spec]) => ({
    name,
    spec,
  }))
  const begun = { keyLength: 1, keyType: NFT_DATA_TYPES.protocol, isDynamic: true, sizeHint: 256 }
  return [...families, ...common, ...retrySets(), { name: 'begun', spec: begun }]
}

/**
 * Returns the key and value types of a set in navstar's nftables table.
 *
 * @throws Error if the table has no such set
 */
export function getSetSpec(set: string): NftSetSpec {
  const definition = SPECS.get(set)
  if (definition === undefined) throw new Error(`the table has no set ${set}`)
  return definition
}

const UNTRANSLATED_CHAIN = 'reject-untranslated'

/**
 * The nftables chain that rejects packets. It cannot be named `reject`, which is an `nft` keyword.
 */
const REJECT_CHAIN = 'reject-now'

const CLOSED_PORT_CHAIN = 'closed-port'

/** The chains that refuse packets to a VIP without backends, or to an unused address in a VIP range. */
export const REFUSAL_CHAINS: readonly string[] = [REJECT_CHAIN, CLOSED_PORT_CHAIN]

const REFUSED_CHAIN = 'refused'

const INVALID_CHAIN = 'invalid'

const TRANSLATE_CHAIN = 'translate'

/**
 * The name of the nftables chain that looks up each new connection's VIP and jumps to the chain
 * that picks a backend for it.
 */
export const DISPATCH_CHAIN = 'services'

/**
 * Returns the nftables chains whose rules stay the same when services change.
 *
 * @param ranges the address ranges from which named VIPs are allocated. Packets to unused addresses
 * in these ranges are rejected.
 */
export function buildStaticChains(ranges: readonly Cidr[]): NftChain[] {
  const dispatch = [jumpToChain(DISPATCH_CHAIN)]
  const translate = [...vipJumpRules(TRANSLATE_CHAIN), ...pingRules()]
  const count = [
    acceptUntranslatedRule(),
    ...([4, 6] as const).map((family) => [
      ...matchFamily(family),
      ...IS_FIRST_ATTEMPT,
      ...counterRule(family),
    ]),
  ]
  const refused = {
    name: REFUSED_CHAIN,
    rules: [...refusalRules(REFUSED_MS), ...retryRules('reset'), ...failureCounterRules()],
  }
  return [
    ...retryChains(),
    {
      name: REJECT_CHAIN,
      rules: [...retryRules('syn'), ...rejectionCounterRules(), ...rejectRules()],
    },
    {
      name: CLOSED_PORT_CHAIN,
      rules: [rejectionActivityRule(), ...closedPortRules()],
    },
    { name: UNTRANSLATED_CHAIN, rules: untranslatedVipRules(ranges, REJECT_CHAIN) },
    { name: INVALID_CHAIN, rules: invalidDropRules(ranges) },
    refused,
    { name: TRANSLATE_CHAIN, rules: [activityRule(), dispatch, dispatch] },
    { name: 'prerouting', hook: nat('prerouting', DNAT_PRIORITY), rules: translate },
    {
      name: 'output',
      hook: nat('output', DNAT_PRIORITY),
      rules: [...translate, ...untranslatedUdpRules(ranges, CLOSED_PORT_CHAIN)],
    },
    {
      name: 'postrouting',
      hook: nat('postrouting', SNAT_PRIORITY),
      rules: [...count, ...masqueradeRules()],
    },
    // This chain counts connections from other hosts and from containers to backends that run
    // directly on this host.
    { name: 'input', hook: nat('input', SNAT_PRIORITY), rules: count },
    ...(['input', 'forward', 'output'] as const).map((hook) => ({
      name: `reject-${hook}`,
      hook: { type: 'filter', hook, priority: FILTER_PRIORITIES[hook], policy: 'accept' } as const,
      rules: [
        ...(hook === 'forward' ? [] : [acceptTunnelRule()]),
        acceptEstablishedRule(),
        newFlowRule(UNTRANSLATED_CHAIN),
        dyingFlowRule(REFUSED_CHAIN),
        invalidGotoRule(INVALID_CHAIN),
        ...retryRules('icmp'),
      ],
    })),
  ]
}

/** Returns the chain that picks an entry of the VIP's backend selection table and DNATs to it. */
export function buildSlotChain(family: IpFamily, selector: SlotSelector): NftChain {
  return {
    name: slotChainName(family, selector),
    rules: [dnatRule(family, selector)],
  }
}

function nat(hook: NftHook['hook'], priority: number): NftHook {
  return { type: 'nat', hook, priority, policy: 'accept' }
}

const SPECS: ReadonlyMap<string, NftSetSpec> = new Map(
  buildSets().map(({ name, spec }) => [name, spec]),
)
