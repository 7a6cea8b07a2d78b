/**
 * `navstar join` adds this host to a cluster. It redeems a join token for the cluster's keys and
 * options, applies them, and waits until the node exchanges gossip and tunnel traffic with its peers.
 */

import { readFile } from 'node:fs/promises'
import { text as readText } from 'node:stream/consumers'
import type { MembersView } from '../../api/routes/nodes.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { systemClock } from '../../base/clock.ts'
import { ignoreError, NavstarError } from '../../base/errors.ts'
import { NAT_HINT } from '../../base/join-error-codes.ts'
import { probeTcpPort } from '../../base/net.ts'
import { formatCount, formatToBe } from '../../base/text.ts'
import {
  assertCompatibleOptions,
  type OptionTexts,
  readSharedOptions,
  selectSharedOptions,
} from '../../config/cluster.ts'
import { findSourceAddress } from '../../discovery/discovery.ts'
import { describeBlockedSeed } from '../../doctor/node-ports.ts'
import { GOSSIP_PORT } from '../../gossip/config.ts'
import {
  type Admission,
  formatSeed,
  type JoinToken,
  parseJoinToken,
  readCurrentKeys,
  redeemJoinToken,
} from '../../gossip/gossip.ts'
import { requireNft } from '../../kernel/nft-version.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseIp } from '../../model/ip.ts'
import { type CliCommand, callDaemonApi, type ParsedArgs, requireRoot } from '../command.ts'
import {
  ENROLL_FLAGS,
  enroll,
  type HostState,
  isOwnAddress,
  readHostState,
  readNetworks,
  waitFor,
} from '../enroll.ts'
import { checkConfiguredAddresses } from '../node-address.ts'

/** This leaves the daemon time to probe its seeds, and so to find the reason for a failure. */
const GOSSIP_TIMEOUT_MS = 15_000
/** A large cluster's records take half a minute to arrive. */
const SYNC_TIMEOUT_MS = 120_000
const TUNNEL_TIMEOUT_MS = 8000
const PROBE_TIMEOUT_MS = 1000
const MAX_PROBED_PEERS = 3
const MAX_LEARNED_SEEDS = 8
const BEHIND_NAT = 'This host is behind NAT. Let those ports pass the NAT, and repeat the command.'

export const joinCommand: CliCommand = {
  name: 'join',
  summary: 'Add this host to a cluster, with a token from navstar init',
  description: [
    'Fetches the cluster’s key and options from the node that issued the token, shows and then applies',
    'the changes to this host, and waits until it reaches its peers.',
    '',
    'On a member that reaches its peers, it succeeds even with an expired token. On one that has lost',
    'them, for example because all addresses have changed, a new token leads it back.',
    '',
    'Other users can see a token on the command line. To avoid that, give --token-file, or - as the',
    'token to read it from standard input.',
  ].join('\n'),
  operands: ['TOKEN', ''],
  flags: [
    { name: 'token-file', placeholder: 'FILE', help: 'Read the token from a file', forms: [''] },
    ...ENROLL_FLAGS,
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const token = parseJoinToken(await readTokenText(args))
  requireRoot('navstar join')
  const host = await readHostState(args)
  await requireNft()
  if (host.clusterId !== undefined && host.clusterId !== token.clusterId) {
    const cause = `it is a member of ${host.clusterId}`
    throw new NavstarError('JOIN_ALREADY_MEMBER', { attempt: `join ${token.clusterId}`, cause })
  }
  const { ip } = args.values
  await checkConfiguredAddresses(host, ip)
  const peers = host.status?.gossip.listen ? await listLivePeers(host.args) : []
  const { keyFile = '', stateDirectory } = host.config.gossip
  const ownKeys = await readCurrentKeys({ keyFile, stateDirectory }).catch(
    ignoreError('KEYRING_INVALID'),
  )
  const admission = await redeemJoinToken(token, ownKeys).catch(async (error: unknown) => {
    if (!(error instanceof NavstarError)) throw error
    if (peers.length > 0) return void console.log(`The token was not used: ${error.message}`)
    if (error.code === 'JOIN_SEED_UNREACHABLE')
      for (const line of await describeBlockedSeed(token.seeds[0])) console.log(line)
    throw error
  })
  // A member that reaches the issuer, or any peer if it has no use for the token, keeps its options.
  const reached = peers.length > 0 ? [...peers, admission?.localAddress] : []
  const isConnected = !admission || reached.includes(admission.issuerAddress)
  if (isConnected) console.log(`This host is already a member of ${token.clusterId}.`)
  const seenAddress = parseIp(admission?.seenAddress ?? '')
  const hint = seenAddress === admission?.localAddress ? undefined : `${BEHIND_NAT} ${NAT_HINT}`
  const enrollment = {
    options: isConnected ? { ...(ip && { ip }) } : await chooseOptions(host, token, admission, ip),
    seenAddress,
    ...(admission && { credentials: admission }),
    awaitPeers: () => awaitPeers(host, hint),
    awaitTunnel: () => awaitTunnel(host, hint),
  }
  const exitCode = await enroll(host, enrollment, args)
  if (exitCode === undefined) return 0
  const { gossip } = await callDaemonApi<StatusView>(host.args, 'status')
  const remainder = exitCode === 0 ? '' : ' Repeat the command to finish the set-up.'
  console.log(
    `\nJoined ${token.clusterId} as ${gossip.listen}; ${formatCount(gossip.members.alive, 'node')} ${formatToBe(gossip.members.alive)} alive.${remainder}`,
  )
  return exitCode
}

async function readTokenText({ operands: [operand], values }: ParsedArgs): Promise<string> {
  const path = values['token-file']
  if (operand === '-' || path === '-') return readText(process.stdin)
  if (operand !== undefined) return operand
  const hint =
    'navstar init prints the join command, and so does navstar cluster tokens create on any member.'
  if (path === undefined)
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar join', cause: 'no token', hint })
  // The error for a missing file would quote the token.
  if (path.startsWith('nvs1/')) {
    const cause = '--token-file needs a file name, not the token itself'
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar join', cause, hint })
  }
  return readFile(path, 'utf8').catch((cause: unknown) => {
    throw new NavstarError('USAGE_INVALID', { attempt: `read ${path}`, cause, hint })
  })
}

/** Returns the addresses of the peers that answer the daemon. */
async function listLivePeers(args: ParsedArgs): Promise<readonly (string | undefined)[]> {
  const { nodes } = await callDaemonApi<MembersView>(args, 'nodes')
  const alive = nodes.filter(({ isSelf, state }) => !isSelf && state === 'alive')
  return alive.map(({ address }) => parseEndpoint(address)?.address)
}

/**
 * Returns the options of a new host, or of a member that has lost the cluster.
 *
 * @throws NavstarError `JOIN_CONFIG_CONFLICT`, `JOIN_BEHIND_NAT`
 */
async function chooseOptions(
  host: HostState,
  token: JoinToken,
  admission: Admission,
  flag: string | undefined,
): Promise<OptionTexts> {
  const shared: OptionTexts = {
    ...selectSharedOptions(admission.options),
    'cluster-id': token.clusterId,
  }
  const own = readSharedOptions(host.sources)
  // A member knows the store by its node, whichever address the option names.
  const store = host.clusterId && own['overlay-store']
  assertCompatibleOptions(host.sources, { ...shared, ...(store && { 'overlay-store': store }) })
  // The issuer's own seeds let the node rejoin if the issuer is removed, but they may be outdated.
  const learned = shared['gossip-seed']?.split(',').slice(0, MAX_LEARNED_SEEDS) ?? []
  const kept = own['gossip-seed']?.split(',') ?? []
  const seeds = [...new Set([...token.seeds.map(formatSeed), ...learned, ...kept])].join()
  const ip = flag ?? (await chooseAddress(host, admission, seeds))
  return { ...shared, 'gossip-seed': seeds, ...(ip && { ip }) }
}

/**
 * Returns the address from which this host reached the cluster, if the daemon would choose another.
 * That is the case if the nodes share a private network that does not have the default route, or if a
 * member no longer has the address in its option `ip`.
 *
 * @throws NavstarError `JOIN_BEHIND_NAT`
 */
async function chooseAddress(
  { config, status, clusterId }: HostState,
  { localAddress, seenAddress = localAddress }: Admission,
  seeds: string,
): Promise<string | undefined> {
  const { nodeIp } = config
  const seen = parseIp(seenAddress ?? '')
  if (nodeIp !== undefined && (nodeIp === seen || isOwnAddress(nodeIp))) return undefined
  const isChosen = nodeIp
    ? !clusterId
    : (config.ipDetect ?? config.gossip.listen.address ?? status?.agentIp)
  if (isChosen) return undefined
  if (seen !== localAddress)
    throw new NavstarError('JOIN_BEHIND_NAT', {
      attempt: `join from ${localAddress}`,
      cause: `the cluster sees this host as ${seen}`,
      hint: `Nothing was changed. With 1:1 NAT, as in a cloud, repeat the command with --ip ${seen}. ${NAT_HINT}`,
    })
  if (nodeIp !== undefined) return localAddress
  const { listen } = config.gossip
  const peers = seeds.split(',').flatMap((seed) => parseEndpoint(seed, GOSSIP_PORT) ?? [])
  // The daemon falls back to the default route while the seeds have none.
  const found = await Promise.all([peers, []].map((seeds) => findSourceAddress({ listen, seeds })))
  return found.every((address) => address === localAddress) ? undefined : localAddress
}

async function awaitPeers({ args, config }: HostState, hint?: string): Promise<void> {
  const { port } = config.gossip.listen
  const readGossip = async () => (await callDaemonApi<StatusView>(args, 'status')).gossip
  await waitFor(
    'a peer',
    GOSSIP_TIMEOUT_MS,
    async () => {
      const { nodes } = await callDaemonApi<MembersView>(args, 'nodes')
      const peers = nodes.filter(({ isSelf, state }) => !isSelf && state === 'alive')
      if (peers.some(({ records }) => records > 0)) return undefined
      // Replies to this host's UDP packets pass a stateful firewall, but records arrive over TCP.
      if (peers.length > 0)
        return `peers cannot connect to this host; open TCP and UDP ${port} on it`
      const { reason } = await readGossip()
      return reason ?? `no peer answers; open UDP and TCP ${port} in both directions`
    },
    hint,
  )
  // Some records arrive over UDP, so only a lack of progress shows that TCP is blocked.
  const deadlineMs = systemClock.nowMs() + SYNC_TIMEOUT_MS
  let { records: most, isComplete: isDone } = await readGossip()
  while (!isDone) {
    await waitFor(
      'the cluster’s records',
      GOSSIP_TIMEOUT_MS,
      async () => {
        const { isComplete, records, reason } = await readGossip()
        const hasGrown = records > most && systemClock.nowMs() < deadlineMs
        most = Math.max(most, records)
        isDone = isComplete
        if (isComplete || hasGrown) return undefined
        return reason ?? `some have not arrived; check that TCP ${port} is open on this host`
      },
      hint,
    )
  }
}

/** Waits until a peer answers through the VXLAN tunnel. A TCP reset is an answer. */
function awaitTunnel({ args, config }: HostState, hint?: string): Promise<void> {
  return waitFor(
    'the tunnel',
    TUNNEL_TIMEOUT_MS,
    async () => {
      const [network] = await readNetworks(args)
      const live = await listLivePeers(args)
      const others = network?.nodes.filter(({ isSelf }) => !isSelf) ?? []
      const rank = ({ address }: (typeof others)[number]) => Number(!live.includes(address))
      const peers = others.sort((a, b) => rank(a) - rank(b)).slice(0, MAX_PROBED_PEERS)
      const { port } = config.gossip.listen
      const outcomes = await Promise.all(
        peers.map(({ vtep: address = '' }) => probeTcpPort({ address, port }, PROBE_TIMEOUT_MS)),
      )
      const isAnswered = outcomes.some((each) => each === 'connected' || each === 'ECONNREFUSED')
      if (peers.length === 0 || isAnswered) return undefined
      const addresses = peers.map(({ address }) => address).join(', ')
      return `no response from ${addresses} through VXLAN; open UDP 64000 and 64001 between all hosts`
    },
    hint,
  )
}
