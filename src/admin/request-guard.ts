/** Who may ask what. */
import type { IncomingMessage } from 'node:http'
import { NavstarError } from '../base/error.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { isLoopback } from '../model/ip.ts'
import { hasToken } from './token.ts'

/** How a request came. Only root and the daemon's user can open the socket. */
export type Channel = 'loopback' | 'socket' | 'tls'

/** What a request may authenticate with. */
export interface Tokens {
  readonly token: string
  readonly readToken: string | undefined
}

/**
 * Refuses what a browser may send for a page of somebody else, and what lacks a token.
 *
 * @throws NavstarError `ADMIN_HOST_REFUSED`, `ADMIN_TOKEN_NEEDED`, `ADMIN_REQUEST_INVALID`
 */
export function guardRequest(request: IncomingMessage, channel: Channel, tokens: Tokens): void {
  guardOrigin(request, channel)
  const { authorization, 'content-type': contentType = '' } = request.headers
  const isWrite = request.method === 'POST'
  if (isWrite && !/^application\/json\b/.test(contentType)) {
    const attempt = `read content type '${contentType}'`
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt })
  }
  if (channel === 'socket' || hasToken(authorization, tokens.token)) return
  if (!isWrite && (channel === 'loopback' || hasToken(authorization, tokens.readToken))) return
  const cause = authorization === undefined ? 'none was sent' : 'this one does not allow that'
  throw new NavstarError('ADMIN_TOKEN_NEEDED', { attempt: isWrite ? 'write' : 'read', cause })
}

function guardOrigin({ headers }: IncomingMessage, channel: Channel): void {
  const { host, origin, 'sec-fetch-site': site, 'sec-fetch-dest': destination } = headers
  // DNS rebinding. With TLS any name will do: the browser checks it against the certificate.
  if (channel !== 'tls' && !isLoopbackHost(host)) refuse('Host', host)
  const scheme = channel === 'tls' ? 'https' : 'http'
  if (origin !== undefined && origin !== `${scheme}://${host}`) refuse('Origin', origin)
  // Images and scripts are fetched without an Origin. A link may lead here.
  const isForeign = site === 'cross-site' || site === 'same-site'
  if (isForeign && destination !== 'document') refuse('Sec-Fetch-Site', site)
}

/**
 * Whether a Host header names loopback. Any port will do: `ssh -L` may use another.
 *
 * @param host e.g. `127.0.0.1:62080`, `localhost`, `[::1]:62080`
 */
export function isLoopbackHost(host = ''): boolean {
  if (/^localhost(:\d{1,5})?$/i.test(host)) return true
  const address = parseEndpoint(host, 80)?.address
  return address !== undefined && isLoopback(address)
}

function refuse(header: string, value: string | undefined): never {
  throw new NavstarError('ADMIN_HOST_REFUSED', { attempt: `check ${header} '${value ?? ''}'` })
}
