/**
 * The configuration that all nodes of a cluster have in common. `navstar init` chooses it, members
 * pass it to the hosts that join, and both commands add it to the host's configuration file.
 */
import { hash, randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../base/errors.ts'
import { parseYaml } from '../base/yaml.ts'
import { type Cidr, cidrsOverlap, formatCidr, parseCidr, type RangeInUse } from '../model/cidr.ts'
import { ipFromBigint, ipToBigint, isIpv4 } from '../model/ip.ts'
import { type ConfigSources, collectOptions, fromFlagValue } from './load.ts'
import { STRING_SCHEMA } from './option.ts'
import { ALL_OPTIONS } from './options.ts'

/** Options in their command-line form, by option name. */
export type OptionTexts = Readonly<Record<string, string>>

/** The options that a joining host receives. None of them names a file or a program of the host. */
export const SHARED_OPTIONS: readonly string[] = [
  'cluster-id',
  'gossip-seed',
  'gossip-datagram-bytes',
  'gossip-probe-interval-ms',
  'gossip-idle-probe-interval-ms',
  'dns-domain',
  'dns-cname',
  'vip-range',
  'vip-allow',
  'routed-clients',
  'overlay-store',
  'overlay-lease-hours',
  'vtep-range',
  'networks',
  'project-range',
  'catalog-labels',
  'encrypt',
]

/**
 * The shared options in which members may differ. `networks` only fills the store, and nodes compare
 * their stores by identity, because a move overrides `overlay-store`. `encrypt` spreads from any one node.
 */
const MAY_DIFFER = /^(cluster-id|gossip-.*|routed-clients|overlay-store|networks|encrypt)$/

/**
 * Returns `NAME=DIGEST` for each option that must be equal on all nodes and is not at its default,
 * separated by spaces. The spelling of a value and the order of a list do not matter.
 */
export function digestSharedOptions(options: OptionTexts): string {
  const digests = Object.entries(options).flatMap(([name, text]) => {
    if (MAY_DIFFER.test(name)) return []
    const { parse, defaultText } = optionNamed(name)
    const digestOf = (each: string) => {
      const items = [parse(each)].flat().map((item) => JSON.stringify(item))
      return hash('sha256', items.sort().join(), 'base64url').slice(0, 6)
    }
    const digest = digestOf(text)
    return digest === (defaultText && digestOf(defaultText)) ? [] : `${name}=${digest}`
  })
  return digests.sort().join(' ')
}

/** Returns the shared options that are set. Secrets are included. */
export function readSharedOptions(sources: ConfigSources): OptionTexts {
  const settings = collectOptions(sources, [])
  const entries = SHARED_OPTIONS.flatMap((name) => {
    const text = settings.get(name)?.text()
    if (text === undefined) return []
    const isFile = name === 'networks' && !text.startsWith('[')
    return [[name, isFile ? JSON.stringify(JSON.parse(readFileSync(text, 'utf8'))) : text]]
  })
  return Object.fromEntries(entries)
}

/** Drops the options that a member may not set on this host, and those that this version lacks. */
export function selectSharedOptions(received: OptionTexts): OptionTexts {
  return Object.fromEntries(
    Object.entries(received).filter(([name]) => SHARED_OPTIONS.includes(name)),
  )
}

/**
 * Verifies that this host's configuration sets none of the shared options to another value.
 *
 * @throws NavstarError `JOIN_CONFIG_CONFLICT`
 */
export function assertCompatibleOptions(local: ConfigSources, cluster: OptionTexts): void {
  const origins = collectOptions(local, [])
  const conflicts = Object.entries(readSharedOptions(local)).flatMap(([name, text]) => {
    const { parse, redact = String, defaultText } = optionNamed(name)
    const wanted = cluster[name] ?? defaultText
    const isSame = wanted !== undefined && isDeepStrictEqual(parse(text), parse(wanted))
    // Seeds, routed clients and `encrypt` may differ, and an option that the cluster leaves unset without a default is additive.
    if (
      isSame ||
      ['gossip-seed', 'routed-clients', 'encrypt'].includes(name) ||
      wanted === undefined
    )
      return []
    return `${origins.get(name)?.origin}: ${name} is ${redact(text)}, but the cluster has ${redact(wanted)}`
  })
  if (conflicts.length === 0) return
  throw new NavstarError('JOIN_CONFIG_CONFLICT', { attempt: 'join', cause: conflicts.join('; ') })
}

function optionNamed(name: string): (typeof ALL_OPTIONS)[number] {
  const option = ALL_OPTIONS.find((each) => each.name === name)
  if (option === undefined) throw new Error(`there is no option ${name}`)
  return option
}

/** Formats options as lines of the configuration file. Secrets are hidden if `isForDisplay` is set. */
export async function formatOptions(options: OptionTexts, isForDisplay = false): Promise<string> {
  const { stringify } = await import('yaml')
  const lines = Object.entries(options).map(([name, text]) => {
    const { schema = STRING_SCHEMA, redact = String } = optionNamed(name)
    const value = fromFlagValue(isForDisplay ? redact(text) : text, schema)
    const style = { collectionStyle: 'flow', flowCollectionPadding: false, lineWidth: 0 } as const
    return `${name}: ${stringify(value, style)}`
  })
  return lines.join('')
}

/** Adds or replaces options in the text of a configuration file, which keeps its comments. */
export async function addOptionsToFile(text: string, options: OptionTexts): Promise<string> {
  if (Object.keys(options).length === 0) return text
  const { isMap } = await import('yaml')
  const addition = await formatOptions(options)
  const { document } = await parseYaml(text, '')
  const { contents: added } = (await parseYaml(addition, '')).document
  if (!isMap(document.contents) || !isMap(added))
    return `${text.replace(/(?<=.)$/, '\n')}${addition}`
  for (const name of Object.keys(options)) document.delete(name)
  document.contents.items.push(...added.items)
  return document.toString({ flowCollectionPadding: false, lineWidth: 0 })
}

/** Removes options from the text of a configuration file, which keeps its comments. */
export async function removeOptionsFromFile(
  text: string,
  names: readonly string[],
): Promise<string> {
  const { isMap, isNode } = await import('yaml')
  const { document } = await parseYaml(text, '')
  if (!isMap(document.contents)) return text
  // The comments above an option would be deleted with it.
  const removed = document.contents.items.filter(({ key }) => names.includes(String(key)))
  const comments = [
    document.commentBefore,
    ...removed.map(({ key }) => isNode(key) && key.commentBefore),
  ]
  document.commentBefore = comments.filter(Boolean).join('\n') || null
  for (const name of names) document.delete(name)
  // An empty mapping is written as `{}`, after which an appended line would be invalid.
  return document.toString({ flowCollectionPadding: false, lineWidth: 0 }).replace(/^\{\}\n/m, '')
}

/**
 * The blocks from which a new cluster takes its IPv4 addresses, in order of preference. They avoid
 * the defaults of Kubernetes, k3s, flannel, Podman and Swarm, and Google Cloud's 10.128.0.0/9. The
 * last two are for hosts with a route to all of 10.0.0.0/8.
 */
const CANDIDATE_BLOCKS = [
  '10.72.0.0/13',
  '10.56.0.0/13',
  '10.24.0.0/13',
  '10.80.0.0/13',
  '172.24.0.0/13',
  '100.72.0.0/13',
].flatMap((text) => parseCidr(text) ?? [])

/** The longest prefix that `navstar init --range` accepts. It leaves room for 16 nodes. */
export const MAX_BLOCK_PREFIX_LENGTH = 19
/** A shorter route, such as the two /1 routes of a VPN client, stands for a default route. */
const MIN_ROUTE_PREFIX_LENGTH = 8

/**
 * Returns the block for a new cluster's addresses, which overlaps nothing that the host uses.
 *
 * @param wanted the operator's choice, which may lie inside a wider route
 * @throws NavstarError `RANGE_CONFLICT`
 */
export function chooseBlock(inUse: readonly RangeInUse[], wanted?: Cidr): Cidr {
  const findUser = (block: Cidr) => findUserOf(block, inUse, wanted?.prefixLength)
  const candidates = wanted ? [wanted] : CANDIDATE_BLOCKS
  const free = candidates.find((block) => findUser(block) === undefined)
  if (free !== undefined) return free
  const overlaps = candidates.map((block) => {
    const user = findUser(block)
    return `${formatCidr(block)} overlaps ${user && `${formatCidr(user.cidr)}, ${user.name}`}`
  })
  throw new NavstarError('RANGE_CONFLICT', {
    attempt: 'choose the cluster’s addresses',
    cause: overlaps.join('; '),
    hint: 'Name an unused block, for example: navstar init --range 192.168.192.0/18',
  })
}

/** Returns a second unused block for the networks of Compose projects, if there is one. */
export function chooseProjectBlock(inUse: readonly RangeInUse[], first: Cidr): Cidr | undefined {
  return CANDIDATE_BLOCKS.find((block) => !cidrsOverlap(block, first) && !findUserOf(block, inUse))
}

function findUserOf(
  block: Cidr,
  inUse: readonly RangeInUse[],
  minLength = MIN_ROUTE_PREFIX_LENGTH,
) {
  return inUse.find(
    ({ cidr, kind }) =>
      (kind !== 'route' || cidr.prefixLength >= minLength) && cidrsOverlap(cidr, block),
  )
}

/**
 * Divides an IPv4 block: the first half for containers, with a /24 per node, an eighth for VIPs, and
 * up to a /20 for VTEPs. The IPv6 ranges come from a random unique local prefix (RFC 4193).
 *
 * @param projects the block for Compose projects. The default is the last quarter.
 */
export function divideBlock(block: Cidr, network: string, projects?: Cidr): OptionTexts {
  if (!isIpv4(block.base)) throw new Error('expected an IPv4 block')
  const part = (eighths: number, prefixLength: number): string => {
    const offset = BigInt(eighths) << BigInt(32 - block.prefixLength - 3)
    return formatCidr({ base: ipFromBigint(ipToBigint(block.base) + offset, 4), prefixLength })
  }
  const ula = BigInt(`0xfd${randomBytes(5).toString('hex')}`) << 80n
  const part6 = (subnet: bigint) =>
    formatCidr({ base: ipFromBigint(ula + (subnet << 64n), 6), prefixLength: 64 })
  return {
    networks: JSON.stringify([
      { name: network, subnets: [`${part(0, block.prefixLength + 1)}/24`] },
    ]),
    'vip-range': `${part(4, block.prefixLength + 3)},${part6(1n)}`,
    'vtep-range': `${part(5, Math.max(20, block.prefixLength + 3))},${part6(2n)}`,
    'project-range': projects ? formatCidr(projects) : part(6, block.prefixLength + 2),
  }
}
