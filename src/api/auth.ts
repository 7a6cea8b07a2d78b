/**
 * Access control for the API. Requests on the Unix socket may read and write. On loopback, reads
 * are open and writes need the API token. Over TLS, reads need the API token or the read-only
 * token, and writes need the API token. On all listeners, header checks stop a foreign web page
 * from using the operator's browser to reach the API. The catalog's listener has its own routes and
 * its own token.
 */

import { hash, randomBytes, timingSafeEqual } from 'node:crypto'
import type { IncomingMessage } from 'node:http'
import { basename } from 'node:path'
import { NavstarError } from '../base/errors.ts'
import { readOptionalFile, replaceFile } from '../base/files.ts'
import type { Log } from '../base/log.ts'
import type { StateWriter } from '../base/state-dir.ts'
import { isValidApiToken } from '../model/api-options.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { isLoopback } from '../model/ip.ts'

/**
 * The kind of API listener on which a request arrived: loopback TCP, the Unix socket, or TLS. Only
 * root and the daemon's user can open the Unix socket.
 */
export type ListenerKind = 'loopback' | 'socket' | 'tls'

/**
 * The API's access tokens. `token` grants read and write access, and `readToken` only read access.
 */
export interface ApiTokens {
  readonly token: string
  readonly readToken: string | undefined
}

/**
 * True for a read that dcos-net answered with any Host header. `/v1/config` is not one of them.
 *
 * **Source:** DC/OS Admin Router, location `/net/`
 */
export function isDcosNetRead({ method, url = '' }: IncomingMessage): boolean {
  const pattern =
    /^\/v1\/(nodes|vips|records|version|metrics|(metrics|hosts|services)\/\w[\w.-]*)(\?|$)/
  return method === 'GET' && pattern.test(url)
}

/**
 * Rejects cross-site browser requests, writes that are not JSON, and requests without the required
 * token.
 *
 * @throws NavstarError `ADMIN_HOST_REFUSED`, `ADMIN_TOKEN_NEEDED`, `ADMIN_REQUEST_INVALID`
 */
export function authorize(
  request: IncomingMessage,
  listener: ListenerKind,
  tokens: ApiTokens,
): void {
  checkOrigin(request, listener)
  const { authorization, 'content-type': contentType = '' } = request.headers
  const isWrite = request.method === 'POST'
  if (isWrite && !/^application\/json\b/.test(contentType)) {
    const attempt = `read content type '${contentType}'`
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt })
  }
  if (listener === 'socket' || hasToken(authorization, tokens.token)) return
  if (!isWrite && (listener === 'loopback' || hasToken(authorization, tokens.readToken))) return
  const cause =
    authorization === undefined ? 'no token was sent' : 'the token does not grant this access'
  throw new NavstarError('ADMIN_TOKEN_NEEDED', { attempt: isWrite ? 'write' : 'read', cause })
}

/**
 * Traefik sends the catalog's token in Nomad's header, and Prometheus as a bearer token.
 *
 * @throws NavstarError `ADMIN_TOKEN_NEEDED`
 */
export function authorizeCatalog({ headers }: IncomingMessage, token: string): void {
  const nomadToken = headers['x-nomad-token']
  if (hasToken(nomadToken ? `Bearer ${nomadToken}` : headers.authorization, token)) return
  const hint = 'Send the token of this host’s option catalog-token.'
  throw new NavstarError('ADMIN_TOKEN_NEEDED', { attempt: 'read the catalog', hint })
}

function checkOrigin({ headers }: IncomingMessage, listener: ListenerKind): void {
  const { host, origin, 'sec-fetch-site': site, 'sec-fetch-dest': destination } = headers
  // Checking the Host header prevents DNS rebinding. Over TLS any host name is allowed, because the
  // browser checks it against the certificate.
  if (listener !== 'tls' && !isLoopbackHost(host)) rejectHeader('Host', host)
  const scheme = listener === 'tls' ? 'https' : 'http'
  if (origin !== undefined && origin !== `${scheme}://${host}`) rejectHeader('Origin', origin)
  // Cross-site requests are also detected by the `Sec-Fetch-Site` header, because browsers fetch
  // images and scripts without an Origin header. Following a link from another site is allowed.
  const isForeign = site === 'cross-site' || site === 'same-site'
  if (isForeign && destination !== 'document') rejectHeader('Sec-Fetch-Site', site)
}

/**
 * True if a Host header names a loopback address. The port is ignored, as `ssh -L` may change it.
 *
 * @param host e.g. `127.0.0.1:62080`, `localhost`, `[::1]:62080`
 */
export function isLoopbackHost(host = ''): boolean {
  if (/^localhost(:\d{1,5})?$/i.test(host)) return true
  const address = parseEndpoint(host, 80)?.address
  return address !== undefined && isLoopback(address)
}

function rejectHeader(header: string, value: string | undefined): never {
  throw new NavstarError('ADMIN_HOST_REFUSED', { attempt: `check ${header} '${value ?? ''}'` })
}

/**
 * Reads the API token from its file, or generates and saves a new one. A new token is valid
 * immediately, even if the file cannot be written yet.
 */
export async function ensureApiToken(path: string, state: StateWriter, log: Log): Promise<string> {
  try {
    const saved = await readToken(path)
    if (saved !== undefined) return saved
  } catch (error) {
    const hint = 'give the new token to the clients that used the old one'
    log.warn('failed to read API token, generating a new one', { path, error, hint })
    state.reportLoss(basename(path), error)
  }
  const token = randomBytes(32).toString('hex')
  await state.write(basename(path), () => replaceFile(path, `${token}\n`))
  return token
}

async function readToken(path: string): Promise<string | undefined> {
  const text = (await readOptionalFile(path))?.trim()
  if (text === undefined || isValidApiToken(text)) return text
  throw new Error('the file contains no valid token')
}

/**
 * True if the Authorization header carries the given API token, as a `Bearer` token or as the
 * password of `Basic` authentication. `Basic` is accepted because a browser cannot send a `Bearer`
 * token when it loads a page or opens an event stream.
 *
 * **Source:** RFC 6750 §2.1, RFC 7617 §2
 */
function hasToken(header: string | undefined, token: string | undefined): boolean {
  const [, scheme, text] = /^(bearer|basic) +(\S+)$/i.exec(header ?? '') ?? []
  if (text === undefined || token === undefined) return false
  const sent = scheme?.toLowerCase() === 'basic' ? decodeBasicPassword(text) : text
  return timingSafeEqual(hash('sha256', sent, 'buffer'), hash('sha256', token, 'buffer'))
}

function decodeBasicPassword(base64: string): string {
  const login = Buffer.from(base64, 'base64').toString()
  return login.slice(login.indexOf(':') + 1)
}
