/**
 * Detects a path MTU black hole: a path that silently drops the full-sized packets of a connection
 * whose handshake succeeds. The test uses ICMP echo, so that the backend's program receives no data.
 *
 * **Source:** RFC 2923 §2.1
 */
import type { Ip } from '../model/ip.ts'
import type { sendProbe } from './probe.ts'

export const SMALL_PACKET_BYTES = 100
const TIMEOUT_MS = 400
/** A path is faulty if this many large packets are lost, each between two small ones that pass. */
const ATTEMPTS = 3
/** The number of sizes that one round of the search tries at once. */
const SIZES_PER_ROUND = 7

/** Sends one echo request. `refused` stands for any error that the sender is told about. */
export type Ping = (packetBytes: number) => Promise<'answered' | 'lost' | 'refused'>

export function createPing(probe: typeof sendProbe, address: Ip, namespacePath?: string): Ping {
  return async (packetBytes) => {
    const request = { address, port: 0, packetBytes, timeoutMs: TIMEOUT_MS }
    const { error } = await probe(namespacePath, { kind: 'ping', ...request })
    if (error === undefined) return 'answered'
    return error === 'ETIMEDOUT' ? 'lost' : 'refused'
  }
}

/**
 * Tests whether IP packets of this size reach an address and return. `unknown` means that small ones
 * do not either. `discovered` means that the path reports its smaller MTU, to which TCP adapts.
 */
export async function testPathMtu(
  ping: Ping,
  packetBytes: number,
): Promise<'passes' | 'discovered' | 'unknown' | 'black-hole'> {
  for (let attempt = 0; (await ping(SMALL_PACKET_BYTES)) === 'answered'; attempt++) {
    if (attempt === ATTEMPTS) return 'black-hole'
    const result = await ping(packetBytes)
    if (result !== 'lost') return result === 'answered' ? 'passes' : 'discovered'
  }
  return 'unknown'
}

/** Returns the largest size in bytes that passes a black hole for `packetBytes`. */
export async function findPathMtu(ping: Ping, packetBytes: number): Promise<number> {
  // A second attempt keeps ordinary loss from being taken for a limit.
  const passes = async (size: number) =>
    (await ping(size)) === 'answered' || (await ping(size)) === 'answered'
  let [passing, failing] = [SMALL_PACKET_BYTES, packetBytes]
  while (failing - passing > 1) {
    const stride = Math.ceil((failing - passing) / (SIZES_PER_ROUND + 1))
    const count = Math.ceil((failing - passing) / stride) - 1
    const sizes = Array.from({ length: count }, (_, index) => passing + stride * (index + 1))
    const results = await Promise.all(sizes.map(passes))
    passing = sizes.findLast((_, index) => results[index]) ?? passing
    failing = Math.min(failing, passing + stride)
  }
  return passing
}
