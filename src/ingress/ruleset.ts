/**
 * The nftables table `inet navstar-ingress` (ADR 48). The dataplane translates a published port like
 * any VIP. This table decides who may connect, and marks the connections for their routes.
 *
 * On an entry host:
 *
 * - `admit` sees the first packet of a connection. It drops the clients that may not connect, and
 *   rejects the other ports of a floating address.
 * - `classify` runs once the backend is chosen. A connection is masqueraded unless its backend is in
 *   `routed4` or `tunnelled4`, and its client is an outside machine that is not in `ambiguous4`.
 *
 * On a host with backends:
 *
 * - `zones` gives each entry host a conntrack zone, by the MAC address of its VTEP. One client port can
 *   arrive through two entry hosts, and NAT then changes the second.
 * - `remember` copies the zone to the mark, which `routes.ts` routes back to that entry host.
 */
import { matchContainerLinks, UPLINKS_SET } from '../kernel/host-links.ts'
import { ENTRY_MARKS, INGRESS_MASK, matchCtMark, SERVICE_MARK, setCtMark } from '../kernel/marks.ts'
import type { NftExpression, NftHook, NftSetSpec } from '../kernel/nftables.ts'
import {
  ACCEPT,
  addressToHex,
  COUNT_AND_DROP,
  CT_STATUS,
  clampMss,
  declareEndpointSet,
  encodeEndpoint,
  FIRST_REGISTER,
  filterHook,
  gotoChain,
  jumpToChain,
  loadIp,
  loadServiceKey,
  lookupInSet,
  matchCtBits,
  matchFamily,
  matchIfname,
  matchProtocol,
  NFT_FAMILIES,
  type NftChain,
  type NftRule,
  REJECT_CODES,
  uint32ToHex,
} from '../kernel/nftables-expr.ts'
import type { NftElements, NftTableSpec } from '../kernel/nftables-table.ts'
import { type Cidr, cidrContains, lastAddressOf, toHostPrefix } from '../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../model/ip.ts'
import { TUNNEL_LINK } from '../model/network.ts'
import type { ServiceAddress } from '../model/vip.ts'
import type { IngressOptions } from './config.ts'
import { type ReturnRoute, returnMarkOf } from './routes.ts'

export const INGRESS_TABLE = 'navstar-ingress'

const R0 = FIRST_REGISTER
const FAMILIES = [4, 6] as const
/** `admit` precedes the client filter, `marks` follows all destination NAT, and `masquerade` the counters. */
const PRIORITY = { zones: -300, admit: -135, marks: -90, output: -140, leave: 90, masquerade: 100 }
const IS_FIRST = matchCtBits('status', CT_STATUS.confirmed, 0)
const IS_MARKED = matchCtMark('neq', 0)
const FROM_TUNNEL = matchIfname('iifname', TUNNEL_LINK)
const RETURN: NftExpression = { expr: 'verdict', code: 'return' }

/** The inputs that determine the chains. */
export interface RuleInputs {
  readonly options: IngressOptions
  readonly returnRoutes: readonly ReturnRoute[]
  readonly tunnelMtu: number | undefined
}

/** The inputs that determine the set elements. */
export interface SetInputs {
  readonly published: readonly ServiceAddress[]
  readonly floating: readonly Ip[]
  readonly routed: readonly ServiceAddress[]
  readonly tunnelled: readonly ServiceAddress[]
  /** The client addresses that some host with backends would not route back. */
  readonly ambiguous: readonly Cidr[]
  /** The ranges of the containers and the VTEPs. */
  readonly cluster: readonly Cidr[]
  /** The other nodes. The route to them for a backend in `tunnelled` would be the tunnel too. */
  readonly nodes: readonly Cidr[]
  /** The addresses of the other entry hosts. */
  readonly entries: readonly Cidr[]
  /** This host's backends of published services. */
  readonly backends: readonly ServiceAddress[]
}

const ENDPOINT_SETS = ['published', 'routed', 'tunnelled', 'backends'] as const
const PREFIX_SETS = ['floating', 'ambiguous', 'cluster', 'nodes', 'entries', 'clients'] as const

export function declareTable({ options, returnRoutes, tunnelMtu }: RuleInputs): NftTableSpec {
  const [isEntry, isReturning] = [options.ports.length > 0, returnRoutes.length > 0]
  const when = <Item>(isNeeded: boolean, items: readonly Item[]) => (isNeeded ? items : [])
  const copyMark: NftRule = [...IS_MARKED, { expr: 'metaSet', key: 'mark', sreg: R0 }]
  const chains: NftChain[] = [
    {
      name: 'admit',
      hook: natHook('prerouting', PRIORITY.admit),
      // firewalld accepts the packets of entry hosts by their MAC address, on any link.
      rules: [
        ...forgedSenderRules(returnRoutes),
        ...entryHostRules(),
        ...when(isEntry, admissionRules()),
      ],
    },
    {
      name: 'marks',
      hook: filterHook('prerouting', PRIORITY.marks),
      rules: [[...IS_FIRST, jumpToChain('new')], copyMark],
    },
    {
      name: 'new',
      rules: [
        ...when(isEntry, [[...matchCtMark('eq', ENTRY_MARKS.masqueraded), gotoChain('classify')]]),
        ...when(isReturning, [[...FROM_TUNNEL, gotoChain('remember')]]),
      ],
    },
    {
      name: 'output',
      hook: { ...filterHook('output', PRIORITY.output), type: 'route' },
      rules: [copyMark],
    },
    {
      name: 'postrouting',
      hook: filterHook('postrouting', PRIORITY.leave),
      rules: [[...IS_MARKED, gotoChain('leave')]],
    },
    { name: 'leave', rules: departureRules(tunnelMtu) },
    ...when(isEntry, entryChains(options)),
    ...when(isReturning, returnChains(returnRoutes)),
  ]
  const sets = FAMILIES.flatMap((family): [string, NftSetSpec][] => {
    const { addressBytes: keyLength, addressType: keyType } = NFT_FAMILIES[family]
    return [
      ...ENDPOINT_SETS.map((set) => [set, declareEndpointSet(family)] as const),
      ...PREFIX_SETS.map((set) => [set, { keyLength, keyType, isInterval: true }] as const),
    ].map(([set, spec]) => [`${set}${family}`, spec])
  })
  return {
    name: INGRESS_TABLE,
    sets: { uplinks: UPLINKS_SET, ...Object.fromEntries(sets) },
    chains,
  }
}

/** Without these, the host's firewall would drop an entry host's probes, and the backend would stay ejected. */
function entryHostRules(): NftRule[] {
  return FAMILIES.map((family) => [
    ...matchAddress(family, 'source', 'entries'),
    ...matchEndpoint(family, 'backends'),
    ...setCtMark(SERVICE_MARK),
  ])
}

function admissionRules(): NftRule[] {
  return FAMILIES.flatMap((family) => [
    [...matchEndpoint(family, 'published'), gotoChain('published')],
    [...matchAddress(family, 'destination', 'floating'), gotoChain('unpublished')],
  ])
}

function entryChains({ links }: IngressOptions): NftChain[] {
  const mark = setCtMark(ENTRY_MARKS.masqueraded | SERVICE_MARK, INGRESS_MASK | SERVICE_MARK)
  const fromCluster = (end: NftExpression) => [...matchContainerLinks([end]), [...FROM_TUNNEL, end]]
  const onLinks = links?.map((name) => matchIfname('iifname', name)) ?? [[]]
  const allowed = FAMILIES.flatMap((family) =>
    onLinks.map((link) => [...link, ...matchAddress(family, 'source', 'clients'), ACCEPT]),
  )
  const classify = FAMILIES.flatMap((family) => [
    [...matchAddress(family, 'source', 'ambiguous'), RETURN],
    [...matchEndpoint(family, 'routed'), ...setCtMark(ENTRY_MARKS.routed, INGRESS_MASK)],
    [...matchAddress(family, 'source', 'nodes'), RETURN],
    [...matchEndpoint(family, 'tunnelled'), ...setCtMark(ENTRY_MARKS.tunnelled, INGRESS_MASK)],
  ])
  const unpublished: NftRule[] = [
    [...matchProtocol('01'), ACCEPT],
    [...matchProtocol('3a'), ACCEPT],
    [...matchProtocol('06'), { expr: 'reject', type: 'tcpReset' }],
    [{ expr: 'reject', type: 'icmpx', code: REJECT_CODES.portUnreachable }],
  ]
  return [
    { name: 'published', rules: [mark, ...fromCluster(ACCEPT), ...allowed, COUNT_AND_DROP] },
    { name: 'unpublished', rules: unpublished },
    { name: 'classify', rules: [...fromCluster(RETURN), ...classify] },
    {
      name: 'masquerading',
      hook: natHook('postrouting', PRIORITY.masquerade),
      rules: [[...matchCtMark('eq', ENTRY_MARKS.masqueraded), { expr: 'masquerade' }]],
    },
  ]
}

function returnChains(routes: readonly ReturnRoute[]): NftChain[] {
  const toZone = ({ number }: ReturnRoute) => uint32ToHex(number).slice(0, 4)
  const zones = routes.map(
    (route): NftRule => [
      ...matchSender(route),
      { expr: 'immediate', dreg: R0, bytes: toZone(route) },
      { expr: 'ctSet', key: 'zone', direction: 'original', sreg: R0 },
    ],
  )
  const ownTraffic = routes.map(
    (route): NftRule => [
      ...matchSender(route),
      ...matchFamily(familyOf(route.peer.nodeIp)),
      loadIp(familyOf(route.peer.nodeIp), 'source'),
      { expr: 'cmp', op: 'eq', sreg: R0, bytes: addressToHex(route.peer.nodeIp) },
      RETURN,
    ],
  )
  const remember = routes.map(
    (route): NftRule => [
      { expr: 'ct', key: 'zone', direction: 'original', dreg: R0 },
      { expr: 'cmp', op: 'eq', sreg: R0, bytes: toZone(route) },
      ...setCtMark(returnMarkOf(route), INGRESS_MASK),
    ],
  )
  return [
    {
      name: 'arrivals',
      hook: filterHook('prerouting', PRIORITY.zones),
      rules: [[...FROM_TUNNEL, gotoChain('zones')]],
    },
    {
      name: 'zones',
      rules: [
        ...FAMILIES.map((family) => [...matchAddress(family, 'source', 'cluster'), RETURN]),
        ...ownTraffic,
        ...zones,
      ],
    },
    {
      name: 'remember',
      rules: [
        ...remember,
        ...FAMILIES.map((family) => [
          ...IS_MARKED,
          ...matchEndpoint(family, 'backends'),
          ...setCtMark(SERVICE_MARK),
        ]),
      ],
    },
  ]
}

function forgedSenderRules(routes: readonly ReturnRoute[]): NftRule[] {
  const outsideTunnel = FROM_TUNNEL.map((each) =>
    each.expr === 'cmp' ? ({ ...each, op: 'neq' } as const) : each,
  )
  return routes.map((route) => [...outsideTunnel, ...matchSender(route), ...COUNT_AND_DROP])
}

/** The outer VXLAN packet inherits the packet's mark, and would be routed into the tunnel again. */
function departureRules(tunnelMtu: number | undefined): NftRule[] {
  const clamp = (family: IpFamily, mtu: number): NftRule => [
    ...matchIfname('oifname', TUNNEL_LINK),
    ...clampMss(family, mtu),
  ]
  return [
    [
      { expr: 'meta', key: 'mark', dreg: R0 },
      {
        expr: 'bitwise',
        sreg: R0,
        dreg: R0,
        mask: uint32ToHex(~INGRESS_MASK),
        xor: uint32ToHex(0),
      },
      { expr: 'metaSet', key: 'mark', sreg: R0 },
    ],
    ...(tunnelMtu === undefined ? [] : FAMILIES.map((family) => clamp(family, tunnelMtu))),
  ]
}

function matchSender({ peer }: ReturnRoute): NftRule {
  return [
    { expr: 'payload', base: 'link', offset: 6, length: 6, dreg: R0 },
    { expr: 'cmp', op: 'eq', sreg: R0, bytes: peer.mac.replaceAll(':', '') },
  ]
}

function matchEndpoint(family: IpFamily, set: (typeof ENDPOINT_SETS)[number]): NftRule {
  return [...loadServiceKey(family).key, lookupInSet(`${set}${family}`)]
}

function matchAddress(
  family: IpFamily,
  end: 'source' | 'destination',
  set: (typeof PREFIX_SETS)[number],
): NftRule {
  return [...matchFamily(family), loadIp(family, end), lookupInSet(`${set}${family}`)]
}

function natHook(hook: NftHook['hook'], priority: number): NftHook {
  return { ...filterHook(hook, priority), type: 'nat' }
}

const EVERYONE = ['0.0.0.0', '::'].map((base) => ({ base: base as Ip, prefixLength: 0 }))

/** Computes the elements of all sets except `uplinks`. */
export function buildElements(inputs: SetInputs, options: IngressOptions): NftElements {
  const prefixes = {
    ...inputs,
    floating: inputs.floating.map(toHostPrefix),
    clients: options.clients ?? EVERYONE,
  }
  const sets = new Map<string, Map<string, string>>()
  const add = (set: string, address: Ip, key: string) => {
    const name = `${set}${familyOf(address)}`
    sets.set(name, (sets.get(name) ?? new Map()).set(key, ''))
  }
  for (const set of ENDPOINT_SETS)
    for (const endpoint of inputs[set]) add(set, endpoint.address, encodeEndpoint(endpoint))
  for (const set of PREFIX_SETS)
    for (const range of withoutNested(prefixes[set]))
      add(set, range.base, addressToHex(range.base) + addressToHex(lastAddressOf(range)))
  return sets
}

/** The kernel rejects overlapping intervals. */
function withoutNested(prefixes: readonly Cidr[]): Cidr[] {
  const keyOf = ({ base, prefixLength }: Cidr) =>
    `${familyOf(base)}${addressToHex(base)}${1000 + prefixLength}`
  const outer: Cidr[] = []
  for (const [, prefix] of [...new Map(prefixes.map((each) => [keyOf(each), each]))].sort(
    ([left], [right]) => (left < right ? -1 : 1),
  )) {
    const previous = outer.at(-1)
    if (previous === undefined || !cidrContains(previous, prefix.base)) outer.push(prefix)
  }
  return outer
}

export function hasEndpoint(elements: NftElements, endpoint: ServiceAddress): boolean {
  const set = elements.get(`published${familyOf(endpoint.address)}`)
  return set?.has(encodeEndpoint(endpoint)) === true
}
