/**
 * The new node's side of the admission protocol. `navstar join` redeems a token with it, and a daemon
 * that finds no peer asks its seeds for the reason.
 */
import { once } from 'node:events'
import { createConnection, type Socket } from 'node:net'
import { text as readText } from 'node:stream/consumers'
import { connect } from 'node:tls'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { parseJson } from '../../base/schema.ts'
import { formatHostPort, type HostPort } from '../../model/endpoint.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import { descendsFrom, type KeyFile, parseKeyFile } from '../identity/keyring.ts'
import {
  ADMISSION_TIMEOUT_MS,
  type AdmissionRequest,
  type AdmissionVerdict,
  type Credentials,
  credentialsSchema,
  digestOfClusterId,
  REQUEST_PREFIX,
  readLine,
  TLS_OPTIONS,
  VERDICTS,
} from './protocol.ts'
import { deriveTokenId, type JoinToken } from './tokens.ts'

const CONNECT_TIMEOUT_MS = 4000

/** The explanations of the errors of `connect()` and `getaddrinfo()`. */
const CONNECT_FAILURES: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'the TCP port is closed: navstar is not running there, or a firewall rejects it',
  ETIMEDOUT: 'no response to TCP: the host is down, or a firewall drops the packets',
  EHOSTUNREACH: 'the host is down, or a firewall rejects the packets',
  ENETUNREACH: 'this host has no route to it',
  ENOTFOUND: 'the name does not resolve',
  EAI_AGAIN: 'the name does not resolve',
}

/** Sends a request and reads the verdict. @throws Error with an explanation for operators */
async function ask(
  { host, port }: HostPort,
  request: AdmissionRequest,
  signal?: AbortSignal,
): Promise<{ readonly socket: Socket; readonly verdict: AdmissionVerdict }> {
  const deadline = AbortSignal.any([AbortSignal.timeout(ADMISSION_TIMEOUT_MS), signal ?? []].flat())
  const socket = createConnection({ host, port, signal: deadline }).on('error', () => undefined)
  await once(socket, 'connect', { signal: AbortSignal.timeout(CONNECT_TIMEOUT_MS) }).catch(
    (error: NodeJS.ErrnoException) => {
      socket.destroy()
      const code = error.name === 'AbortError' ? 'ETIMEDOUT' : (error.code ?? '')
      throw new Error(CONNECT_FAILURES[code] ?? errorMessageOf(error))
    },
  )
  socket.write(`${REQUEST_PREFIX}${JSON.stringify(request)}\n`)
  const line = await readLine(socket)
  const verdict = VERDICTS.find((each) => each === line)
  if (verdict !== undefined) return { socket, verdict }
  socket.destroy()
  throw new Error('the TCP port is open, but another program or an older navstar has it')
}

/** Returns the reason why a seed ignores the gossip of a node with this cluster id and key number. */
export async function diagnoseSeed(
  seed: HostPort,
  { clusterId, key }: { readonly clusterId: string; readonly key: number },
  signal: AbortSignal,
): Promise<string> {
  try {
    const { socket, verdict } = await ask(
      seed,
      { cluster: digestOfClusterId(clusterId), key },
      signal,
    )
    socket.destroy()
    if (verdict === 'other-cluster') return `its cluster id is not ${clusterId}`
    if (verdict === 'unknown-key')
      return 'it does not have this node’s key; run navstar join TOKEN with a new token, or copy its key file here and reload'
    return `it accepts the cluster id and the key; check that UDP and TCP ${seed.port} are open in both directions`
  } catch (error) {
    return errorMessageOf(error)
  }
}

/** The result of redeeming a join token. */
export interface Admission extends Credentials {
  /** The address from which this host reached the issuer. */
  readonly localAddress: Ip | undefined
  readonly issuerAddress: Ip | undefined
}

const REFUSALS = {
  'other-cluster': ['JOIN_CLUSTER_MISMATCH', 'the node there belongs to another cluster'],
  'unknown-key': ['JOIN_TOKEN_INVALID', 'the node there did not issue it'],
  'unknown-token': ['JOIN_TOKEN_INVALID', 'the node there did not issue it'],
  expired: ['JOIN_TOKEN_EXPIRED', undefined],
  revoked: ['JOIN_TOKEN_REVOKED', undefined],
} as const

/**
 * Obtains the cluster's credentials from the first of the token's seeds that accepts it.
 *
 * Whoever knows a token can pose as its issuer. A host therefore refuses a token from before its last key
 * rotation by itself, and with a token from its current key it accepts only keys that descend from that one.
 *
 * @param own the keys that this host has already
 * @throws NavstarError `JOIN_SEED_UNREACHABLE` if no seed answers, or else the first refusal:
 * `JOIN_CLUSTER_MISMATCH`, `JOIN_TOKEN_INVALID`, `JOIN_TOKEN_EXPIRED` or `JOIN_TOKEN_REVOKED`
 */
export async function redeemJoinToken(token: JoinToken, own?: KeyFile): Promise<Admission> {
  const attempt = `join ${token.clusterId}`
  const keyIds = [...(own?.keys.map(({ id }) => id) ?? []), own?.origin ?? '']
  const age = keyIds.findIndex((keyId) => deriveTokenId(keyId, token.secret) === token.id)
  if (age > 0) throw new NavstarError('JOIN_TOKEN_REVOKED', { attempt })
  const refusals: NavstarError[] = []
  const failures: string[] = []
  for (const seed of token.seeds) {
    try {
      const admission = await redeemAt(seed, token)
      const received = parseKeyFile(admission.keys)
      if (own === undefined || age < 0 || (received && descendsFrom(received, own)))
        return admission
      const cause = `the node at ${formatHostPort(seed)} lacks the cluster key`
      throw new NavstarError('JOIN_TOKEN_INVALID', { attempt, cause })
    } catch (error) {
      if (error instanceof NavstarError) refusals.push(error)
      else failures.push(`${formatHostPort(seed)}: ${errorMessageOf(error)}`)
    }
  }
  throw (
    refusals[0] ??
    new NavstarError('JOIN_SEED_UNREACHABLE', { attempt, cause: failures.join('; ') })
  )
}

async function redeemAt(seed: HostPort, { clusterId, id, secret }: JoinToken): Promise<Admission> {
  const attempt = `join ${clusterId} at ${formatHostPort(seed)} with token ${id}`
  const { socket, verdict } = await ask(seed, { cluster: digestOfClusterId(clusterId), token: id })
  try {
    if (verdict !== 'ok') {
      const [code, cause] = REFUSALS[verdict]
      throw new NavstarError(code, { attempt, cause })
    }
    const localAddress = parseIp(socket.localAddress ?? '')
    const issuerAddress = parseIp(socket.remoteAddress ?? '')
    const channel = connect({
      ...TLS_OPTIONS,
      socket,
      pskCallback: () => ({ identity: id, psk: Buffer.from(secret, 'hex') }),
      // The pre-shared key authenticates the server, which has no certificate.
      checkServerIdentity: () => undefined,
    })
    const text = await readText(channel).catch((error: NodeJS.ErrnoException) => {
      if (!/BAD_RECORD_MAC|DECRYPT/.test(error.code ?? '')) throw error
      throw new NavstarError('JOIN_TOKEN_INVALID', { attempt, cause: 'its secret is wrong' })
    })
    const credentials = parseJson(credentialsSchema, text)
    if (credentials === undefined) throw new Error('the connection broke during the transfer')
    return { ...credentials, localAddress, issuerAddress }
  } finally {
    socket.destroy()
  }
}
