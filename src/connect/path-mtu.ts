/**
 * Detects a path MTU black hole: a path that silently drops the full-sized packets of a connection
 * whose handshake succeeds. The test uses ICMP echo, so that the backend's program receives no data.
 *
 * **Source:** RFC 2923 §2.1
 */
import type { Ip } from '../model/ip.ts'
import type { ConnectInputs } from './inputs.ts'

const SMALL_PACKET_BYTES = 100
const TIMEOUT_MS = 400
/** Each size is sent this often, so that ordinary loss is not taken for a limit. */
const ATTEMPTS = 2
/** The number of sizes that one round of the search tries at once. */
const SIZES_PER_ROUND = 7

/**
 * `unknown` means that the address does not answer pings of any size. `discovered` means that the
 * path reports its smaller MTU, to which TCP adapts.
 */
export type PathMtu =
  | { readonly kind: 'passes' | 'discovered' | 'unknown' }
  | { readonly kind: 'black-hole'; readonly maxPacketBytes: number }

/** Tests whether IP packets of the given size reach an address from a namespace, and return. */
export async function testPathMtu(
  probe: ConnectInputs['probe'],
  namespacePath: string | undefined,
  { address, packetBytes }: { readonly address: Ip; readonly packetBytes: number },
): Promise<PathMtu> {
  const ping = async (size: number): Promise<string | undefined> => {
    let error: string | undefined
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const request = { address, port: 0, packetBytes: size, timeoutMs: TIMEOUT_MS }
      error = (await probe(namespacePath, { kind: 'ping', ...request })).error
      if (error !== 'ETIMEDOUT') break
    }
    return error
  }
  const [small, full] = await Promise.all([ping(SMALL_PACKET_BYTES), ping(packetBytes)])
  if (full === undefined) return { kind: 'passes' }
  if (full === 'EMSGSIZE') return { kind: 'discovered' }
  if (small !== undefined || full !== 'ETIMEDOUT') return { kind: 'unknown' }
  let [passing, failing] = [SMALL_PACKET_BYTES, packetBytes]
  while (failing - passing > 1) {
    const stride = Math.ceil((failing - passing) / (SIZES_PER_ROUND + 1))
    const count = Math.ceil((failing - passing) / stride) - 1
    const sizes = Array.from({ length: count }, (_, index) => passing + stride * (index + 1))
    const errors = await Promise.all(sizes.map(ping))
    passing = sizes.findLast((_, index) => errors[index] === undefined) ?? passing
    failing = Math.min(failing, passing + stride)
  }
  // A burst of loss leaves a limit just below the full size, which one more attempt disproves.
  if (failing === packetBytes && (await ping(packetBytes)) === undefined) return { kind: 'passes' }
  return { kind: 'black-hole', maxPacketBytes: passing }
}
