/**
 * `navstar cluster tokens` issues, lists and revokes the join tokens of this node. It works on the state
 * directory, and asks the daemon only for the cluster id and the node's address.
 */
import type { StatusView } from '../../api/routes/status-view.ts'
import { systemClock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import {
  formatJoinToken,
  formatSeed,
  type JoinToken,
  JoinTokenStore,
  parseJoinToken,
  parseSeed,
  stateOfToken,
  TOKEN_ID_PATTERN,
} from '../../gossip/gossip.ts'
import type { HostPort } from '../../model/endpoint.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  type CliGroup,
  callDaemonApi,
  loadConfig,
  type ParsedArgs,
  printView,
  requireRoot,
} from '../command.ts'
import { readStatus, waitFor } from '../enroll.ts'

const DEFAULT_TTL = '24h'
const UNIT_MS: Readonly<Record<string, number>> = {
  s: 1000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
}

export const TOKEN_FLAGS: readonly CliFlag[] = [
  {
    name: 'ttl',
    placeholder: 'DURATION',
    help: 'How long the token is valid, e.g. 10m, 2h or 30d',
    defaultText: DEFAULT_TTL,
  },
  {
    name: 'seed',
    placeholder: 'HOST[:PORT],…',
    help: 'The DNS names or addresses at which other hosts reach this one; default: its address',
  },
]

const listTokensCommand: CliCommand = {
  name: 'cluster tokens list',
  summary: 'List the tokens that this node has created',
  flags: CLIENT_FLAGS,
  run: list,
}

export const tokensGroup: CliGroup = {
  name: 'cluster tokens',
  summary: 'Create, list or revoke the tokens with which hosts join',
  defaultCommand: listTokensCommand,
  commands: [
    listTokensCommand,
    {
      name: 'cluster tokens create',
      summary: 'Create a token, and print the command that joins a host with it',
      description: [
        'Any member can create a token. It admits any number of hosts until it expires or is revoked, and only',
        'while that member is running.',
      ].join('\n'),
      flags: [...TOKEN_FLAGS, ...CLIENT_FLAGS],
      run: create,
    },
    {
      name: 'cluster tokens revoke',
      summary: 'Revoke a token, on the member that created it',
      description:
        'ID is the token’s id, or the whole token. Hosts that have joined are not affected.',
      operands: ['ID'],
      flags: CLIENT_FLAGS,
      run: revoke,
    },
  ],
}

/** The properties that an operator has chosen for a new token. */
export interface TokenRequest {
  readonly ttlMs: number
  readonly ttlText: string
  readonly seeds: readonly HostPort[] | undefined
}

/** Parses `--ttl` and `--seed`. @throws NavstarError `USAGE_INVALID` */
export function parseTokenFlags({ values: { ttl = DEFAULT_TTL, seed } }: ParsedArgs): TokenRequest {
  const refuse = (cause: string): never => {
    const hint = 'See navstar cluster tokens create --help.'
    throw new NavstarError('USAGE_INVALID', { attempt: 'create a token', cause, hint })
  }
  const [, count, unit = ''] = /^([1-9]\d{0,4})([smhd])$/.exec(ttl) ?? []
  const unitMs = UNIT_MS[unit] ?? refuse('--ttl needs a number and s, m, h or d, e.g. 2h')
  const seeds = seed
    ?.split(',')
    .map((part) => parseSeed(part) ?? refuse(`'${part}' is not HOST:PORT`))
  return { ttlMs: Number(count) * unitMs, ttlText: ttl, seeds }
}

/** A clone check that reaches no peer takes three seconds, and one may be under way. */
const CONFIRM_TIMEOUT_MS = 10_000

/**
 * Issues a token for the running daemon's cluster. After all addresses have changed, every node waits
 * for a peer to rule out that it is a clone, so the issuer has to start without that.
 *
 * @throws NavstarError `ADMIN_UNREACHABLE`, `NOT_READY`
 */
export async function issueToken(args: ParsedArgs, request: TokenRequest): Promise<JoinToken> {
  await waitFor('gossip', CONFIRM_TIMEOUT_MS, async () => {
    const { gossip } = (await readStatus(args)) ?? {}
    if (!gossip?.isCloneCheckPending) return undefined
    await callDaemonApi(args, 'confirm-identity', { body: {} })
    return gossip.reason ?? 'the clone check has not ended'
  })
  const { gossip, state } = await callDaemonApi<StatusView>(args, 'status')
  const { clusterId, keyId = '' } = gossip
  const self = parseSeed(gossip.listen ?? '')
  if (clusterId === undefined || self === undefined) {
    const cause = clusterId === undefined ? 'this node is not in a cluster' : gossip.reason
    const hint = clusterId === undefined ? 'To create one: navstar init' : 'See navstar status.'
    throw new NavstarError('NOT_READY', { attempt: 'create a token', cause, hint })
  }
  const nowMs = Math.floor(systemClock.wallMs())
  const target = { clusterId, seeds: request.seeds ?? [self] }
  return new JoinTokenStore(state.directory).issue(target, {
    nowMs,
    keyId,
    expiresMs: nowMs + request.ttlMs,
  })
}

/** Returns the instructions that follow the creation of a token. */
export function describeJoinCommand(token: JoinToken, { ttlText }: TokenRequest): string {
  const text = formatJoinToken(token)
  return [
    `To add a host, run this on it as root within ${ttlText}:`,
    '',
    `  navstar join ${text.includes('[') ? `'${text}'` : text}`,
    '',
    `Keep the token secret. To revoke it: navstar cluster tokens revoke ${token.id}`,
  ].join('\n')
}

async function create(args: ParsedArgs): Promise<number> {
  const request = parseTokenFlags(args)
  requireRoot('create a token')
  const token = await issueToken(args, request)
  const view = { id: token.id, token: formatJoinToken(token) }
  printView(args, view, () => describeJoinCommand(token, request))
  return 0
}

async function openStore(args: ParsedArgs): Promise<JoinTokenStore> {
  requireRoot('read the tokens')
  const running = (await readStatus(args))?.state.directory
  return new JoinTokenStore(running ?? (await loadConfig(args)).gossip.stateDirectory)
}

async function revoke(args: ParsedArgs): Promise<number> {
  const [text = ''] = args.operands
  const store = await openStore(args)
  const { id, seeds } = TOKEN_ID_PATTERN.test(text) ? { id: text, seeds: [] } : parseJoinToken(text)
  if (!(await store.revoke(id))) {
    const issuer = seeds.map(formatSeed).join(', ') || 'the node that created it'
    throw new NavstarError('JOIN_TOKEN_INVALID', {
      attempt: `revoke ${id}`,
      cause: 'this node did not create it, so it is not revoked',
      hint: `Run this on ${issuer}: navstar cluster tokens revoke ${id}`,
    })
  }
  printView(args, { revoked: id }, () => `revoked token ${id}`)
  return 0
}

async function list(args: ParsedArgs): Promise<number> {
  const store = await openStore(args)
  const keyId = (await readStatus(args))?.gossip.keyId
  const tokens = (await store.list()).map((token) => ({
    id: token.id,
    state: stateOfToken(token, systemClock.wallMs(), keyId ?? token.keyId),
    expires: new Date(token.expiresMs).toISOString(),
  }))
  const rows = tokens.map(({ id, state, expires }) => [id, state, expires])
  printView(args, { tokens }, () =>
    tokens.length === 0
      ? 'This node has no join tokens. To create one: navstar cluster tokens create'
      : alignColumns([['id', 'state', 'expires'], ...rows]).join('\n'),
  )
  return 0
}
