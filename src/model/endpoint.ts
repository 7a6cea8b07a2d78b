/** Parses `address:port` endpoints, and `host:port` pairs in which the host can also be a name. */
import { type Ip, parseIp } from './ip.ts'
import { type Port, type Protocol, parsePort } from './port.ts'

/**
 * The IP address and port of a socket. When listening, port 0 lets the kernel choose a free port.
 */
export interface Endpoint {
  readonly address: Ip
  readonly port: number
}

/**
 * Parses `10.0.0.1:53` or `[fd01:c::5]:53`. An IPv6 address needs brackets if a port follows.
 *
 * @param defaultPort used if the text has no port; without a default, the port is required
 * @returns undefined if the text is not a valid endpoint
 */
export function parseEndpoint(text: string, defaultPort?: number): Endpoint | undefined {
  const parts = /^(?:\[([^\]]+)\]|([^:[\]]+))(?::(\d{1,5}))?$/.exec(text)
  const bare = parts === null ? parseIp(text) : undefined // Only an IPv6 address is left.
  const address = bare ?? parseIp(parts?.[1] ?? parts?.[2] ?? '')
  const given = bare === undefined ? parts?.[3] : undefined
  const parsePortOrZero = (digits: string) => (Number(digits) === 0 ? 0 : parsePort(digits))
  const port = given === undefined ? defaultPort : parsePortOrZero(given)
  return address === undefined || port === undefined ? undefined : { address, port }
}

/** An IP address and port together with the transport protocol. */
export interface TransportEndpoint extends Endpoint {
  readonly protocol: Protocol
}

/** Formats an endpoint as `tcp/10.0.0.1:8080` or `udp/[fd01::1]:53`. */
export function formatTransportEndpoint({ protocol, address, port }: TransportEndpoint): string {
  return `${protocol}/${address.includes(':') ? `[${address}]` : address}:${port}`
}

/** The inverse of {@link formatTransportEndpoint}. Returns undefined for any other text. */
export function parseTransportEndpoint(text: string): TransportEndpoint | undefined {
  const protocol = (['tcp', 'udp'] as const).find((each) => text.startsWith(`${each}/`))
  const endpoint = parseEndpoint(text.slice('tcp/'.length))
  return protocol && endpoint && { protocol, ...endpoint }
}

export function isSameEndpoint(left: Endpoint, right: Endpoint): boolean {
  return left.address === right.address && left.port === right.port
}

/**
 * A host name or IP address with a port, parsed from `10.0.0.1:5050`, `[fd01::1]:5050` or
 * `master-1`.
 */
export interface HostPort {
  readonly host: string
  readonly port: Port
}

/**
 * Parses a host and an optional port. An IPv6 address needs brackets if a port follows. An IP
 * address is returned in canonical form.
 *
 * @param defaultPort used if the text has no port
 * @returns undefined if the host or the port is invalid
 */
export function parseHostPort(text: string, defaultPort: Port): HostPort | undefined {
  const bare = parseIp(text)
  if (bare !== undefined) return { host: bare, port: defaultPort }
  const match = /^(?:\[([^\]]+)\]|([^:[\]/@\s]+))(?::(\d{1,5}))?$/.exec(text)
  if (match === null) return undefined
  const literal = parseIp(match[1] ?? match[2] ?? '')
  const host = literal ?? parseHostName(match[2] ?? '')
  const port = match[3] === undefined ? defaultPort : parsePort(match[3])
  return host === undefined || port === undefined ? undefined : { host, port }
}

/**
 * Validates a host name. Text that looks like a malformed address, such as `10.0.0.256`, is
 * rejected.
 */
export function parseHostName(text: string): string | undefined {
  const isName = /^[\w-]+(\.[\w-]+)*\.?$/.test(text) && text.length <= 253
  return isName && !/^[\d.]+$/.test(text) ? text : undefined
}

/** Returns `host:port`, with brackets around an IPv6 address: `[fd01::1]:2181`. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** Returns the host of a valid URL, unless it is a name. */
export function parseUrlAddress(url: string): Ip | undefined {
  return parseIp(new URL(url).hostname.replace(/^\[|\]$/g, ''))
}
