/**
 * Builds the individual rules of table `navstar` as kernel expressions. `ruleset.ts` arranges them
 * into chains and describes the path of a packet.
 */

import { ENTRY_MARKS, matchCtMark } from '../../../kernel/marks.ts'
import type { NftExpression } from '../../../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  buildDnat,
  CT_STATE,
  CT_STATUS,
  FIRST_REGISTER,
  gotoChain,
  jumpToChain,
  LOOPBACK_HEX,
  loadFlow,
  loadIp,
  loadOriginalDestination,
  loadServiceKey,
  lookupInSet,
  matchAnyCtBit,
  matchCtBits,
  matchFamily,
  matchIfname,
  matchProtocol,
  matchRareRange,
  NFT_FAMILIES,
  type NftRule,
  prefilterHeader,
  REJECT_CODES,
  uint32ToHex,
} from '../../../kernel/nftables-expr.ts'
import { rejectionCounterRule } from '../../../kernel/nftables-rejections.ts'
import type { Cidr } from '../../../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../../../model/ip.ts'
import { TUNNEL_LINK, VXLAN_PORT } from '../../../model/network.ts'
import { buildReturnPathRules } from '../return-path.ts'
import { buildRejectedCallerRule, countCaller } from './callers.ts'
import { encodeSelector, formatSelector, type SlotSelector } from './slot-selector.ts'

const R0 = FIRST_REGISTER

/**
 * Returns the name of the nftables chain that picks one of N backend table entries and DNATs to it.
 * For example, `slots4-3` picks one of 3 at random for IPv4, and `slots6-64-client` picks one of 64
 * by client address hash for IPv6.
 */
export function slotChainName(family: IpFamily, selector: SlotSelector): string {
  return `slots${family}-${formatSelector(selector)}`
}

/**
 * Builds the nftables rule that sends a new VIP connection to the chain that picks its backend. One
 * rule serves all VIPs with the same number of backend table entries and the same selection method
 * (random, round-robin or client hash).
 */
export function dispatchRule(family: IpFamily, selector: SlotSelector): NftRule {
  const { key, next } = loadServiceKey(family)
  return [
    ...key,
    { expr: 'lookup', set: `vips${family}`, sreg: R0, dreg: next },
    {
      expr: 'cmp',
      op: 'eq',
      sreg: next,
      bytes: uint32ToHex(encodeSelector(selector)),
    },
    gotoChain(slotChainName(family, selector)),
  ]
}

/** Returns the rule that picks an entry of the VIP's backend selection table and DNATs to it. */
export function dnatRule(family: IpFamily, selector: SlotSelector): NftRule {
  const { key, next } = loadServiceKey(family)
  const value = next + 1
  return [
    ...key,
    ...selectSlot(next, family, selector),
    { expr: 'lookup', set: `slots${family}`, sreg: R0, dreg: value },
    buildDnat(family, value),
  ]
}

/** The seed for hashing client addresses. It is fixed, so all nodes pick the same backend. */
const CLIENT_SEED = 0x6e76_7374

function selectSlot(
  dreg: number,
  family: IpFamily,
  { slots, method }: SlotSelector,
): NftExpression[] {
  if (method !== 'client') {
    const type = method === 'random' ? 'random' : 'inc'
    return [{ expr: 'numgen', type, modulus: slots, dreg }]
  }
  const { addressBytes: length } = NFT_FAMILIES[family]
  return [
    loadIp(family, 'source', dreg),
    { expr: 'hash', type: 'jhash', sreg: dreg, length, modulus: slots, seed: CLIENT_SEED, dreg },
  ]
}

/**
 * Builds the nftables rule that accepts packets of connections that have seen a reply, unless
 * conntrack is deleting the connection. Most packets match it and skip all later rules.
 */
export function acceptEstablishedRule(): NftRule {
  const { seenReply, dying } = CT_STATUS
  return [
    ...matchCtBits('status', seenReply | dying, seenReply),
    { expr: 'verdict', code: 'accept' },
  ]
}

/** Accepts the overlay's untracked tunnel packets, which would all be looked up as possible VIPs. */
export function acceptTunnelRule(): NftRule {
  return [
    ...prefilterHeader('transport', 2, VXLAN_PORT.toString(16)),
    ...matchAnyCtBit('state', CT_STATE.untracked),
    ACCEPT,
  ]
}

/** Ends a source NAT chain for a connection without destination NAT, which has not used a VIP. */
export function acceptUntranslatedRule(): NftRule {
  return [...matchCtBits('status', CT_STATUS.destinationNat, 0), ACCEPT]
}

/** Builds the rules that pass a packet to `chain` if it is addressed to a VIP. */
export function vipJumpRules(chain: string): NftRule[] {
  return ([4, 6] as const).map((family) => [...matchVip(family), jumpToChain(chain)])
}

/** Builds the rules that let this host answer a ping to a VIP with backends, as it does with IPVS. */
export function pingRules(): NftRule[] {
  return ([4, 6] as const).map((family) => [
    ...matchProtocol(family === 4 ? '01' : '3a'),
    ...matchFamily(family),
    loadIp(family, 'destination'),
    lookupInSet(`served${family}`),
    { expr: 'redirect' },
  ])
}

/** Sends the first packet of a connection, and any untracked packet, to `chain`. */
export function newFlowRule(chain: string): NftRule {
  const { established, related, invalid } = CT_STATE
  return [...matchCtBits('state', established | related | invalid, 0), gotoChain(chain)]
}

/**
 * Builds an nftables rule that detects refused connections and sends their packets to `chain`. When
 * a backend answers a SYN with a TCP reset, conntrack deletes the connection's entry. The rule
 * matches the status `dying`, which the entry has during that deletion.
 */
export function dyingFlowRule(chain: string): NftRule {
  return [...matchAnyCtBit('status', CT_STATUS.dying), gotoChain(chain)]
}

/** Sends packets in conntrack state `invalid` to `chain`. */
export function invalidGotoRule(chain: string): NftRule {
  return [...matchAnyCtBit('state', CT_STATE.invalid), gotoChain(chain)]
}

/** Builds the rules that record a backend in a set when it answers a SYN with a reset. */
export function refusalRules(timeoutMs: number): NftRule[] {
  return ([4, 6] as const).map((family) => [
    ...matchReset(),
    ...loadVipAndBackend(family),
    { expr: 'dynset', op: 'update', set: `refused${family}`, sreg: R0, timeoutMs },
  ])
}

/** Builds the rules that count such a reset for its backend and for its client. */
export function failureCounterRules(): NftRule[] {
  return ([4, 6] as const).map((family) => [
    ...matchReset(),
    ...loadVipAndBackend(family),
    countBackend(`failed${family}`),
    ...countCaller(family, 'callers-failed'),
  ])
}

/** Matches TCP segments that are resets, or with `isReset` false, all other TCP segments. */
function matchReset(isReset = true): NftExpression[] {
  return [
    ...matchProtocol('06'),
    { expr: 'payload', base: 'transport', offset: 13, length: 1, dreg: R0 },
    { expr: 'bitwise', sreg: R0, dreg: R0, mask: TCP_RST, xor: '00' },
    { expr: 'cmp', op: isReset ? 'neq' : 'eq', sreg: R0, bytes: '00' },
  ]
}

/** Builds the nftables rule that increments a backend's counter for each new VIP connection. */
export function counterRule(family: IpFamily): NftRule {
  return [
    ...loadVipAndBackend(family),
    countBackend(`connected${family}`),
    ...countCaller(family, 'callers'),
  ]
}

/** Builds the rule that adds a packet's protocol to the set `begun`, which shows the daemon traffic. */
export function activityRule(): NftRule {
  return [{ expr: 'meta', key: 'l4proto', dreg: R0 }, MARK_ACTIVITY]
}

/** The daemon polls `begun` only for TCP, so this rule marks any packet without a backend as TCP. */
export function rejectionActivityRule(): NftRule {
  return [{ expr: 'immediate', dreg: R0, bytes: '06' }, MARK_ACTIVITY]
}

/** Builds the rules that count a packet that finds no backend. */
export function rejectionCounterRules(): NftRule[] {
  return [rejectionActivityRule(), rejectionCounterRule(4), rejectionCounterRule(6)]
}

/**
 * Each new VIP connection adds an element to an nftables set, which the daemon polls to detect
 * traffic. This is the element's timeout. It is much longer than the polling interval.
 */
const ACTIVITY_TIMEOUT_MS = 5_000
const MARK_ACTIVITY: NftExpression = {
  expr: 'dynset',
  op: 'update',
  set: 'begun',
  sreg: R0,
  timeoutMs: ACTIVITY_TIMEOUT_MS,
}

/** A backend's counter expires after this long without an update, and then restarts from zero. */
const COUNTER_TIMEOUT_MS = 24 * 3_600_000

function countBackend(set: string): NftExpression {
  return {
    expr: 'dynset',
    op: 'update',
    set,
    sreg: R0,
    timeoutMs: COUNTER_TIMEOUT_MS,
    isCounting: true,
  }
}

/** Returns expressions that load a connection's VIP and backend into registers, as a set key. */
function loadVipAndBackend(family: IpFamily): NftExpression[] {
  const { addressBytes, replySaddr } = NFT_FAMILIES[family]
  const { key, next } = loadOriginalDestination(family)
  return [
    ...key,
    ...vipLookup(family, next),
    { expr: 'ct', key: replySaddr, direction: 'reply', dreg: next },
    { expr: 'ct', key: 'protoSrc', direction: 'reply', dreg: next + addressBytes / 4 },
  ]
}

const TCP_RST = '04'

/**
 * Builds nftables rules that send a packet to `chain` if it was not DNATed to a backend, and so is
 * still addressed to a VIP or a VIP range.
 */
export function untranslatedVipRules(ranges: readonly Cidr[], chain: string): NftRule[] {
  return untranslatedMatches(ranges).map(({ match }) => [...match, gotoChain(chain)])
}

/** Rejects like a closed port: with a reset for TCP, and otherwise with ICMP port unreachable. */
export function rejectRules(): NftRule[] {
  return [
    ...([4, 6] as const).map(buildRejectedCallerRule),
    [...matchProtocol('06'), { expr: 'reject', type: 'tcpReset' }],
    [{ expr: 'reject', type: 'icmpx', code: REJECT_CODES.portUnreachable }],
  ]
}

/** How long a reset counts as the response to an invalid segment. It exceeds any round-trip time. */
const STRAY_SEGMENT_TIMEOUT_MS = 3_000

/**
 * Builds nftables rules that keep out-of-window TCP segments from killing a healthy connection.
 * Conntrack marks such a segment invalid and does not NAT it, so it would provoke a reset.
 *
 * Invalid packets addressed to a VIP are dropped. Those from a backend must pass, because they may
 * belong to a direct connection of which conntrack sees only one direction. Their addresses and
 * ports are recorded in the set `strays4` or `strays6`, and only a reset in response is dropped.
 */
export function invalidDropRules(ranges: readonly Cidr[]): NftRule[] {
  const drop: NftExpression = { expr: 'verdict', code: 'drop' }
  return [
    ...untranslatedMatches(ranges).map(({ match }) => [...match, drop]),
    ...([4, 6] as const).flatMap((family): NftRule[] => {
      const set = `strays${family}`
      return [
        [
          ...matchFamily(family),
          ...matchReset(),
          ...loadFlow(family, ['destination', 'source']),
          lookupInSet(set),
          drop,
        ],
        [
          ...matchBackendSource(family),
          ...matchReset(false),
          ...loadFlow(family, ['source', 'destination']),
          { expr: 'dynset', op: 'update', set, sreg: R0, timeoutMs: STRAY_SEGMENT_TIMEOUT_MS },
        ],
      ]
    }),
  ]
}

function matchBackendSource(family: IpFamily): NftExpression[] {
  const next = R0 + NFT_FAMILIES[family].addressBytes / 4
  return [
    ...matchFamily(family),
    loadIp(family, 'source'),
    loadIp(family, 'source', next),
    { expr: 'lookup', set: `self${family}`, sreg: R0 },
  ]
}

/**
 * Redirects local UDP datagrams for a VIP without backends to an unused loopback port, so that the
 * sender sees a closed port. A reject rule would make `sendto()` fail with EPERM instead.
 */
export function closedPortRules(): NftRule[] {
  return ([4, 6] as const).map((family) => [
    ...matchFamily(family),
    {
      expr: 'immediate',
      dreg: R0,
      bytes: addressToHex((family === 4 ? '127.0.0.1' : '::1') as Ip),
    },
    { expr: 'immediate', dreg: R0 + NFT_FAMILIES[family].addressBytes / 4, bytes: '0001' },
    buildDnat(family, R0),
  ])
}

/** Builds the rules that count a datagram that is still addressed to a VIP or range, and send it to `chain`. */
export function untranslatedUdpRules(ranges: readonly Cidr[], chain: string): NftRule[] {
  const isUdp = matchProtocol('11')
  return untranslatedMatches(ranges).flatMap(({ family, match }) => [
    [...isUdp, ...match, ...rejectionCounterRule(family)],
    [...isUdp, ...match, gotoChain(chain)],
  ])
}

function untranslatedMatches(
  ranges: readonly Cidr[],
): { family: IpFamily; match: NftExpression[] }[] {
  return [
    ...([4, 6] as const).map((family) => ({ family, match: matchVip(family) })),
    ...ranges.map((range) => ({
      family: familyOf(range.base),
      match: matchRareRange('destination', range),
    })),
  ]
}

function matchVip(family: IpFamily): NftExpression[] {
  const { key, next } = loadServiceKey(family)
  return [...key, ...vipLookup(family, next)]
}

/**
 * Builds nftables expressions that match if the address, protocol and port in the registers belong
 * to a VIP. They end with a comparison that is always true, because `nft list` would otherwise not
 * display the map lookup.
 */
function vipLookup(family: IpFamily, value: number): NftExpression[] {
  return [
    { expr: 'lookup', set: `vips${family}`, sreg: R0, dreg: value },
    { expr: 'cmp', op: 'neq', sreg: value, bytes: 'ffffffff' },
  ]
}

/** Builds the rules that masquerade a VIP connection if its replies would bypass this node. */
export function masqueradeRules(): NftRule[] {
  const families = [4, 6] as const
  return [
    ...families.flatMap(keepSourceRules),
    ...buildReturnPathRules(families.map((family) => ({ family, match: matchOwnDnat(family) }))),
    ...families.map(buildSelfConnectionMasqueradeRule),
  ]
}

/** Translating an outside client's address to itself keeps every later chain from masquerading it. */
function keepSourceRules(family: IpFamily): NftRule[] {
  const keep: NftRule = [
    ...matchFamily(family),
    loadIp(family, 'source'),
    { expr: 'nat', type: 'snat', family: NFT_FAMILIES[family].dnat, addressRegister: R0 },
  ]
  return [
    [...matchCtMark('eq', ENTRY_MARKS.routed), ...keep],
    [...matchCtMark('eq', ENTRY_MARKS.tunnelled), ...matchIfname('oifname', TUNNEL_LINK), ...keep],
  ]
}

/**
 * Builds the nftables masquerade rule for a container that connects to a VIP and is itself chosen
 * as the backend. Without masquerading, the container would receive a packet from its own address.
 * Loopback traffic is not masqueraded.
 *
 * navstar's other rule for hairpin NAT does not match these packets on a bridge with
 * `bridge-nf-call-iptables` enabled.
 */
function buildSelfConnectionMasqueradeRule(family: IpFamily): NftRule {
  return [
    ...matchFamily(family),
    ...matchAnyCtBit('status', CT_STATUS.destinationNat), // Connections without DNAT skip the lookup.
    loadIp(family, 'source'),
    loadIp(family, 'destination', R0 + NFT_FAMILIES[family].addressBytes / 4),
    { expr: 'lookup', set: `self${family}`, sreg: R0 },
    { expr: 'meta', key: 'oif', dreg: R0 },
    { expr: 'cmp', op: 'neq', sreg: R0, bytes: LOOPBACK_HEX },
    ...matchOwnDnat(family),
    { expr: 'masquerade' },
  ]
}

/** Matches connections that we DNATed, which are those whose original destination is a VIP. */
function matchOwnDnat(family: IpFamily): NftExpression[] {
  const { key, next } = loadOriginalDestination(family)
  return [...key, ...vipLookup(family, next)]
}
