/**
 * The rules that turn a refused connect into a retry (ADR 47). They drop a SYN that finds no backend,
 * and a reset or an ICMP error that answers a SYN. The client's kernel then repeats the SYN, which is
 * balanced again.
 *
 * Two timers run in the kernel, so that no connect hangs while the daemon is down:
 *
 * - The map `retry4` lists the services, with their retry time. While a service has no backend, its
 *   element expires after that time.
 * - A connect is identified by its port and initial sequence number. Its first refusal adds it to `syns-refused`,
 *   and to `syns-waiting`, from which it expires after the retry time. Only waiting connects are retried.
 *
 * `retried4` counts the connects that had to wait.
 */
import type { NftExpression, NftSetSpec } from '../../../kernel/nftables.ts'
import {
  CT_STATE,
  concatNftTypes,
  FIRST_REGISTER,
  jumpToChain,
  loadOriginalDestination,
  loadServiceKey,
  lookupInSet,
  matchAnyCtBit,
  matchProtocol,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  uint32ToHex,
} from '../../../kernel/nftables-expr.ts'
import { destinationSetSpec } from '../../../kernel/nftables-rejections.ts'
import type { IpFamily } from '../../../model/ip.ts'
import { MAX_RETRY_SECONDS } from '../../../model/vip-options.ts'

const R0 = FIRST_REGISTER
const FAMILIES = [4, 6] as const

/** A rule's timeout is a constant, so a connect's time is rounded up to one of these, in seconds. */
const STEPS = [2, 5, 10, 15, 20, 30, 45, MAX_RETRY_SECONDS]
/** It exceeds the longest pause between two SYNs of Linux, which is 64 s. */
const REFUSED_MS = 70_000
/** Further connects are refused. */
const MAX_CONNECTS = 65_536
const COUNTER_TIMEOUT_MS = 24 * 3_600_000

/** Returns the first byte of the value of a service's element in `retry4` or `retry6`. */
export function toRetryStep(seconds: number): number {
  return STEPS.find((step) => step >= seconds) ?? MAX_RETRY_SECONDS
}

export function retrySets(): { name: string; spec: NftSetSpec }[] {
  const { mark, protocol, port } = NFT_DATA_TYPES
  const syns = {
    keyLength: 8,
    keyType: concatNftTypes(port, mark),
    isDynamic: true,
    sizeHint: MAX_CONNECTS,
  }
  const maps = FAMILIES.flatMap((family) => {
    const { addressBytes, addressType } = NFT_FAMILIES[family]
    const key = {
      keyLength: addressBytes + 8,
      keyType: concatNftTypes(addressType, protocol, port),
    }
    const value = { isMap: true, valueLength: 4, valueType: mark }
    return [
      { name: `retry${family}`, spec: { ...key, ...value, hasTimeouts: true } },
      { name: `retried${family}`, spec: destinationSetSpec(family) },
    ]
  })
  return [...maps, { name: 'syns-refused', spec: syns }, { name: 'syns-waiting', spec: syns }]
}

/** A kind of packet that would end a connect. */
interface Refusal {
  readonly chain: string
  readonly match: NftRule
  /** Loads the service into the first registers. */
  readonly service: { readonly key: NftRule; readonly next: number }
  /** Loads the connect's key into the first registers. */
  readonly connect: NftRule
}

type RefusalKind = 'syn' | 'reset' | 'icmp'

function describeRefusal(kind: RefusalKind, family: IpFamily): Refusal {
  const chain = `retry-${kind}${family}`
  if (kind === 'syn')
    return {
      chain,
      match: matchTcpFlags('12', '02'),
      service: loadServiceKey(family),
      connect: loadConnect(0, 4),
    }
  const service = loadOriginalDestination(family)
  // Only the reset to a SYN has an acknowledgement number (RFC 9293, section 3.5.2).
  if (kind === 'reset')
    return { chain, match: matchTcpFlags('14', '14'), service, connect: loadConnect(2, 8) }
  const [protocol, unreachable, headerBytes] =
    family === 4 ? (['01', '03', 20] as const) : (['3a', '01', 40] as const)
  const key = service.key.map((each): NftExpression => {
    const isProtocol = each.expr === 'meta' && each.key === 'l4proto'
    return isProtocol ? { expr: 'ct', key: 'protocol', dreg: each.dreg } : each
  })
  const match: NftRule = [
    ...matchAnyCtBit('state', CT_STATE.related),
    ...matchProtocol(protocol),
    { expr: 'payload', base: 'transport', offset: 0, length: 1, dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: unreachable },
  ]
  // The error quotes the IP and TCP headers of the SYN.
  const quoted = 8 + headerBytes
  return { chain, match, service: { ...service, key }, connect: loadConnect(quoted, quoted + 4) }
}

/**
 * The offsets count from the transport header. A reset acknowledges the sequence number plus 1, and
 * nftables cannot subtract, so the key has only the upper half. Linux advances that half every 4 ms
 * (RFC 6528). One connect in 65,536 gets a second key, and its repeated SYNs count as connections.
 */
function loadConnect(portOffset: number, sequenceOffset: number): NftRule {
  return [
    { expr: 'payload', base: 'transport', offset: portOffset, length: 2, dreg: R0 },
    { expr: 'payload', base: 'transport', offset: sequenceOffset, length: 4, dreg: R0 + 1 },
    { expr: 'bitwise', sreg: R0 + 1, dreg: R0 + 1, mask: 'ffff0000', xor: '00000000' },
  ]
}

function matchTcpFlags(mask: string, bytes: string): NftRule {
  return [
    ...matchProtocol('06'),
    { expr: 'payload', base: 'transport', offset: 13, length: 1, dreg: R0 },
    { expr: 'bitwise', sreg: R0, dreg: R0, mask, xor: '00' },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes },
  ]
}

/** Matches a service in the map. `nft list` shows a map lookup only together with a comparison. */
function matchStep({ service }: Refusal, family: IpFamily, step?: number): NftRule {
  const { key, next } = service
  return [
    ...key,
    { expr: 'lookup', set: `retry${family}`, sreg: R0, dreg: next },
    { expr: 'bitwise', sreg: next, dreg: next, mask: uint32ToHex(0xff), xor: uint32ToHex(0) },
    { expr: 'cmp', op: step ? 'eq' : 'neq', sreg: next, bytes: uint32ToHex(step ?? 0) },
  ]
}

/** Matches any packet except a repeated SYN of a refused connect, which is no new connection. */
export const IS_FIRST_ATTEMPT: NftRule = [
  ...loadConnect(0, 4),
  { expr: 'lookup', set: 'syns-refused', sreg: R0, isInverted: true },
]

/** Builds the rules that drop a packet of this kind if its connect may wait. Other packets continue. */
export function retryRules(kind: RefusalKind): NftRule[] {
  return FAMILIES.map((family) => {
    const refusal = describeRefusal(kind, family)
    return [...refusal.match, ...matchStep(refusal, family), jumpToChain(refusal.chain)]
  })
}

export function retryChains(): NftChain[] {
  const kinds = ['syn', 'reset', 'icmp'] as const
  return kinds.flatMap((kind) => FAMILIES.map((family) => buildChain(kind, family)))
}

function buildChain(kind: RefusalKind, family: IpFamily): NftChain {
  const refusal = describeRefusal(kind, family)
  const { chain, service, connect } = refusal
  const add = (set: string, timeoutMs: number) =>
    ({ expr: 'dynset', op: 'update', set, sreg: R0, timeoutMs }) as const
  const isFirst: NftRule = [
    ...connect,
    { expr: 'lookup', set: 'syns-refused', sreg: R0, isInverted: true },
  ]
  const count = { ...add(`retried${family}`, COUNTER_TIMEOUT_MS), isCounting: true }
  const rules: NftRule[] = [
    [...isFirst, ...service.key, count],
    ...STEPS.map((step) => [
      ...matchStep(refusal, family, step),
      ...isFirst,
      add('syns-waiting', step * 1000),
    ]),
    [
      ...connect,
      add('syns-refused', REFUSED_MS),
      ...connect,
      lookupInSet('syns-waiting'),
      { expr: 'verdict', code: 'drop' },
    ],
  ]
  return { name: chain, rules }
}
