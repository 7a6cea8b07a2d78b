/** Port numbers and transport protocols. */
import type { Brand } from './brand.ts'

/** A TCP or UDP port number, 1 to 65535. */
export type Port = Brand<number, 'Port'>

/** A transport protocol that VIPs can have. */
export type Protocol = 'tcp' | 'udp'

/** Returns the value as a port, or undefined unless it is an integer from 1 to 65535. */
export function toPort(number: unknown): Port | undefined {
  const isPort = Number.isInteger(number) && (number as number) > 0 && (number as number) < 65536
  return isPort ? (number as Port) : undefined
}

/** Parses a decimal port, digits only, e.g. `8080`. */
export function parsePort(text: string): Port | undefined {
  return /^\d{1,5}$/.test(text) ? toPort(Number(text)) : undefined
}

/** Parses `tcp` or `udp`, ignoring case, because Mesos frameworks use both upper and lower case. */
export function parseProtocol(text: string): Protocol | undefined {
  const lower = text.toLowerCase()
  // Returning the shared constant instead of the parsed string saves memory for every backend.
  return (['tcp', 'udp'] as const).find((each) => each === lower)
}

/** Returns the IP protocol number. **Source:** IANA protocol numbers */
export function protocolToNumber(protocol: Protocol): 6 | 17 {
  return protocol === 'tcp' ? 6 : 17
}

/** Returns undefined for any IP protocol number other than 6 (TCP) and 17 (UDP). */
export function protocolFromNumber(number: number): Protocol | undefined {
  if (number === 6) return 'tcp'
  return number === 17 ? 'udp' : undefined
}
