/**
 * The messages of the admission protocol, which shares the TCP port of gossip. A host that is not a
 * member sends one line in plain text, and the member answers with a one-word verdict. If the line
 * names a valid join token, a TLS handshake with the token's secret as the pre-shared key follows,
 * and the member sends the cluster's credentials.
 *
 * The verdict is not authenticated. Without the token, a forged one can only cause a wrong error message.
 *
 * **Source:** docs/design/gossip.md, Admission; RFC 5489 and RFC 7905 (ECDHE-PSK)
 */
import { hash } from 'node:crypto'
import type { Socket } from 'node:net'
import * as v from 'valibot'

/** The start of a request. A TLS connection starts with another byte. */
export const REQUEST_PREFIX = 'navstar-admission '

export const requestSchema = v.object({
  /** The result of {@link digestOfClusterId}. */
  cluster: v.string(),
  /** The id of a join token. */
  token: v.optional(v.string()),
  /** The id of the key with which the sender encrypts gossip, as in the packet header. */
  key: v.optional(v.number()),
})

export type AdmissionRequest = v.InferOutput<typeof requestSchema>

export const VERDICTS = [
  'ok',
  'other-cluster',
  'unknown-key',
  'unknown-token',
  'expired',
  'revoked',
] as const

export type AdmissionVerdict = (typeof VERDICTS)[number]

export const credentialsSchema = v.object({
  /** The content of the key file. */
  keys: v.string(),
  /** The options that are the same on every node, in their command-line form, by option name. */
  options: v.record(v.string(), v.string()),
  /** The source address of the request. It is not one of the sender's own if that is behind NAT. */
  seenAddress: v.optional(v.string()),
})

/** The secrets and settings that a new node needs. */
export type Credentials = v.InferOutput<typeof credentialsSchema>

/**
 * One cipher suite with forward secrecy. TLS 1.3 is excluded, because there a server may ignore the
 * pre-shared key and authenticate with a certificate.
 */
export const TLS_OPTIONS = {
  ciphers: 'ECDHE-PSK-CHACHA20-POLY1305',
  minVersion: 'TLSv1.2',
  maxVersion: 'TLSv1.2',
} as const

/** The time that either side allows for a whole exchange. */
export const ADMISSION_TIMEOUT_MS = 10_000

const MAX_LINE_BYTES = 512

/** Gossip never sends the cluster id in plain text, so requests carry its hash. */
export function digestOfClusterId(clusterId: string): string {
  return hash('sha256', `navstar cluster ${clusterId}`).slice(0, 16)
}

/**
 * Reads one line and pauses the socket. The peer must send nothing more until it gets a response.
 *
 * @param start the bytes that were already read
 * @returns undefined if the connection closes first, or if the line is too long
 */
export function readLine(socket: Socket, start?: Buffer): Promise<string | undefined> {
  const { promise, resolve } = Promise.withResolvers<string | undefined>()
  let text = ''
  const finish = (line?: string): void => {
    socket.off('data', onData).off('close', onClose).pause()
    resolve(line)
  }
  const onClose = () => finish()
  const onData = (chunk: Buffer): void => {
    text += chunk.toString('latin1')
    if (text.length > MAX_LINE_BYTES) finish()
    else if (text.includes('\n')) finish(text.slice(0, text.indexOf('\n')))
  }
  socket.on('data', onData).on('close', onClose)
  if (start !== undefined) onData(start)
  return promise
}
