/**
 * `navstar init` makes this host the first node of a new cluster. It chooses the options that all
 * nodes share, applies them as `navstar join` does, and prints the command for the other hosts.
 */

import { randomBytes } from 'node:crypto'
import { NavstarError } from '../../base/errors.ts'
import { toHostOptions } from '../../config/addresses.ts'
import {
  chooseBlock,
  chooseProjectBlock,
  divideBlock,
  MAX_BLOCK_PREFIX_LENGTH,
  type OptionTexts,
} from '../../config/cluster.ts'
import { composeConfig } from '../../config/config.ts'
import { findSourceAddress, isMesosInstalled } from '../../discovery/discovery.ts'
import { findHiddenDomain } from '../../dns/dns.ts'
import { formatSeed } from '../../gossip/gossip.ts'
import { readRangesInUse } from '../../host/host.ts'
import { readOwnLinks } from '../../kernel/host-links.ts'
import { requireNft } from '../../kernel/nft-version.ts'
import { type Cidr, cidrsOverlap, NON_UNICAST_RANGES, parseCidr } from '../../model/cidr.ts'
import { type Ip, isIpv4, parseIp } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'
import { addDetectedIp, type CliCommand, type ParsedArgs, requireRoot } from '../command.ts'
import { awaitEncryption, chooseEncryption } from '../encryption.ts'
import { ENROLL_FLAGS, enroll, type HostState, readHostState, readStatus } from '../enroll.ts'
import { checkConfiguredAddresses, checkNodeAddress } from '../node-address.ts'
import { describeJoinCommand, issueToken, parseTokenFlags, TOKEN_FLAGS } from './tokens.ts'

const DEFAULT_DOMAIN = 'navstar.internal'
const NETWORK_NAME = 'navstar'

export const initCommand: CliCommand = {
  name: 'init',
  summary: 'Create a cluster on this host, and print the command that joins others',
  description: [
    'Shows and then applies the changes: a cluster key, the configuration file, the host’s resolver and',
    'the container network “navstar”. Options that the configuration already sets are kept. The cluster',
    'gets private addresses that this host does not use; next to Mesos it keeps those of DC/OS.',
    'On a member, the command only completes the set-up, applies --encrypt and prints a new token.',
  ].join('\n'),
  flags: [
    { name: 'cluster-id', placeholder: 'NAME', help: 'The cluster’s name; default: a random one' },
    {
      name: 'dns-domain',
      placeholder: 'DOMAIN',
      help: 'The cluster’s DNS domain',
      defaultText: DEFAULT_DOMAIN,
    },
    {
      name: 'range',
      placeholder: 'CIDR',
      help: `The IPv4 block for containers, VIPs and tunnels, /${MAX_BLOCK_PREFIX_LENGTH} or larger; default: two free /13`,
    },
    {
      name: 'encrypt',
      help: 'Encrypt the traffic between all nodes, also on a member; default if the address is public',
    },
    { name: 'no-encrypt', help: 'Do not encrypt, although the address is public' },
    ...TOKEN_FLAGS,
    ...ENROLL_FLAGS,
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const request = parseTokenFlags(args)
  const range = parseRange(args.values['range'])
  requireRoot('navstar init')
  const host = await readHostState(args)
  await requireNft()
  const { 'cluster-id': clusterId = host.clusterId, ip } = args.values
  if (host.clusterId !== undefined && clusterId !== host.clusterId) {
    const cause = `it is a member of ${host.clusterId}`
    throw new NavstarError('JOIN_ALREADY_MEMBER', { attempt: `create ${clusterId}`, cause })
  }
  const isMember = host.clusterId !== undefined
  if (isMember) console.log(`This host is already a member of ${clusterId}, and keeps its options.`)
  await checkConfiguredAddresses(host, ip)
  const seeds = request.seeds?.map(formatSeed).join()
  const node = isMember ? undefined : await chooseNodeIp(host, ip)
  const options =
    node === undefined
      ? { 'cluster-id': clusterId ?? '', ...(ip && { ip }) }
      : await chooseOptions(host, args, { ...node, range, seeds })
  const encrypt = await chooseEncryption(host, node?.address ?? host.config.nodeIp, args)
  const exitCode = await enroll(host, { options: { ...options, ...encrypt } }, args).catch(
    async (error: unknown) => {
      // A member is not ready while it has lost its peers, and they may need a token to find it.
      const { gossip } = (await readStatus(host.args)) ?? {}
      if (gossip?.isIsolated || gossip?.isCloneCheckPending)
        console.log(describeJoinCommand(await issueToken(host.args, request), request))
      throw error
    },
  )
  if (exitCode === undefined) return 0
  if ('encrypt' in encrypt) await awaitEncryption(host.args, { hasTraffic: isMember })
  const token = await issueToken(host.args, request)
  const outcome =
    exitCode === 0 ? 'is ready' : 'is running; repeat navstar init to finish the set-up'
  console.log(`\nCluster ${token.clusterId} ${outcome}.\n${describeJoinCommand(token, request)}`)
  return exitCode
}

function parseRange(text: string | undefined): Cidr | undefined {
  if (text === undefined) return undefined
  const range = parseCidr(text)
  const { prefixLength = 0 } = range ?? {}
  const hasValidSize = prefixLength >= 8 && prefixLength <= MAX_BLOCK_PREFIX_LENGTH
  const reserved = range && NON_UNICAST_RANGES.find(({ cidr }) => cidrsOverlap(cidr, range))
  if (range && isIpv4(range.base) && hasValidSize && reserved === undefined) return range
  throw new NavstarError('USAGE_INVALID', {
    attempt: 'navstar init',
    cause: reserved
      ? `--range overlaps ${reserved.name}`
      : `--range needs an IPv4 block from /8 to /${MAX_BLOCK_PREFIX_LENGTH}`,
    hint: 'For example: navstar init --range 10.72.0.0/16',
  })
}

async function chooseOptions(
  host: HostState,
  { values }: ParsedArgs,
  {
    address,
    isPinned,
    range,
    seeds,
  }: { address: Ip; isPinned: boolean; range: Cidr | undefined; seeds: string | undefined },
): Promise<OptionTexts> {
  return {
    'cluster-id': values['cluster-id'] ?? `navstar-${randomBytes(3).toString('hex')}`,
    'gossip-seed':
      seeds ?? formatSeed({ host: address, port: host.config.gossip.listen.port as Port }),
    ...(isPinned && { ip: address }),
    'dns-domain': await chooseDomain(host, values['dns-domain']),
    'routed-clients': 'none',
    'overlay-store': `node://${isIpv4(address) ? address : `[${address}]`}`,
    ...(await chooseRanges(host, range)),
  }
}

/**
 * navstar answers for the whole of the cluster's domain, so `--dns-domain` must not name one that is in use.
 *
 * @throws NavstarError `USAGE_INVALID`
 */
async function chooseDomain({ sources }: HostState, flag: string | undefined): Promise<string> {
  if (flag === undefined) return DEFAULT_DOMAIN
  const { domain = flag } = composeConfig({ ...sources, flags: { 'dns-domain': flag } }).dns
  const hidden = domain === DEFAULT_DOMAIN ? undefined : await findHiddenDomain(domain)
  if (hidden === undefined) return domain
  throw new NavstarError('USAGE_INVALID', {
    attempt: `use --dns-domain ${domain}`,
    cause: `the existing names in ${hidden} would stop resolving on every node`,
    hint: `Choose an unused subdomain, for example: navstar init --dns-domain navstar.${domain}`,
  })
}

/**
 * Returns the node's address, and prints the choice if there is one. `isPinned` is true if the daemon
 * would not find that address by itself.
 *
 * @throws NavstarError `USAGE_INVALID`
 */
async function chooseNodeIp(
  { sources, status }: HostState,
  flag: string | undefined,
): Promise<{ readonly address: Ip; readonly isPinned: boolean }> {
  const { nodeIp, gossip } = composeConfig(await addDetectedIp({ ...sources, flags: { ip: flag } }))
  if (nodeIp !== undefined) return { address: nodeIp, isPinned: flag !== undefined }
  const detected = parseIp(status?.agentIp ?? '') ?? (await findSourceAddress(gossip))
  const candidates = await listCandidateAddresses()
  const address = detected ?? (candidates.size === 1 ? [...candidates.keys()][0] : undefined)
  const describe = (each: Ip) => (candidates.has(each) ? `${each} (${candidates.get(each)})` : each)
  const others = [...candidates.keys()]
    .filter((each) => each !== address)
    .map(describe)
    .join(', ')
  if (address === undefined)
    throw new NavstarError('USAGE_INVALID', {
      attempt: 'find this host’s address',
      cause: 'it has no default route',
      hint: `Add --ip with the address at which the other hosts reach this one${others && `: ${others}`}.`,
    })
  await checkNodeAddress(address)
  if (others !== '')
    console.log(
      `Other hosts will reach this one at ${describe(address)}. To choose another address, repeat the command with --ip: ${others}.\n`,
    )
  return { address, isPinned: detected === undefined }
}

/** Returns the addresses that may lead other hosts here, with their links. IPv4 is preferred on each link. */
async function listCandidateAddresses(): Promise<ReadonlyMap<Ip, string>> {
  const links = (await readOwnLinks()).filter(
    ({ isUp, role }) => isUp && (role === 'uplink' || role === 'tunnel'),
  )
  return new Map(
    links.flatMap(({ name, addresses }) => {
      const global = addresses.filter(({ scope }) => scope === 0).map(({ address }) => address)
      return (global.some(isIpv4) ? global.filter(isIpv4) : global).map(
        (each) => [each, name] as const,
      )
    }),
  )
}

/** Returns private ranges, except where the default ranges of DC/OS are expected or already in use. */
async function chooseRanges({ config, status }: HostState, range?: Cidr): Promise<OptionTexts> {
  const hasMesos =
    status?.sources.some(
      ({ source, state }) => source === 'mesos' && ['current', 'stale'].includes(state),
    ) ||
    (config.mesos.agentUrl ?? 'auto') !== 'auto' ||
    config.mesos.masters !== undefined ||
    (await isMesosInstalled())
  if (hasMesos && range === undefined) return {}
  const inUse = [...(await readRangesInUse(toHostOptions(config))).snapshot.rows.values()]
  const block = chooseBlock(inUse, range)
  const ranges = divideBlock(
    block,
    NETWORK_NAME,
    range ? undefined : chooseProjectBlock(inUse, block),
  )
  const kept = [
    ...(range === undefined && (status?.vips.count ?? 0) > 0 ? ['vip-range'] : []),
    ...(config.overlay.store === undefined ? [] : ['networks', 'vtep-range']),
  ]
  return Object.fromEntries(Object.entries(ranges).filter(([name]) => !kept.includes(name)))
}
