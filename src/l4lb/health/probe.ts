/** Tries whether a backend takes connections, or is there at all. */
import { isAnswering, tryConnect } from '../../base/connect.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import type { Backend } from '../../model/vip.ts'
import { type EndpointKey, parseEndpointKey } from './health-engine.ts'

/** A backend on the same network answers in a millisecond; one that takes longer has no share to miss. */
const TIMEOUT_MS = 300

/** For a verdict that cannot be taken back, a lost packet is sent again. */
const REACH_TIMEOUT_MS = 1_500

/** Connects and closes at once. @returns whether it answered; what is not TCP counts as if it did */
export async function probeEndpoint(key: EndpointKey): Promise<boolean> {
  const endpoint = parseEndpointKey(key)
  if (endpoint === undefined || !key.startsWith('tcp/')) return true
  return isAccepting(endpoint)
}

/** Whether a connection of TCP is established there. */
export async function isAccepting(endpoint: Endpoint): Promise<boolean> {
  return (await tryConnect(endpoint, TIMEOUT_MS)) === 'connected'
}

/** Whether anything comes back from there, a refusal too. */
export function isReachable(backend: Pick<Backend, 'address' | 'port'>): Promise<boolean> {
  return isAnswering(backend, REACH_TIMEOUT_MS)
}
