/** Probes whether the kernel supports IPsec ESP with AES-GCM, which overlay encryption needs. */

import type { Ip } from '../model/ip.ts'
import type { EspSa, IpsecXfrmApi } from './xfrm.ts'

/**
 * A dummy IPsec security association (SA) that is added to test for ESP support. It uses
 * documentation addresses (RFC 5737, TEST-NET-1), which no real host has.
 */
const PROBE_SA: EspSa = {
  source: '192.0.2.1' as Ip,
  destination: '192.0.2.2' as Ip,
  spi: 4095,
  requestId: 4095,
  port: 9,
  secret: new Uint8Array(36).fill(1),
}

/**
 * Adds a test SA and deletes it again, which also makes the kernel load the modules that it needs.
 *
 * @returns the kernel's error message, or undefined if ESP is supported
 */
export async function probeEsp(xfrm: IpsecXfrmApi): Promise<string | undefined> {
  try {
    const operations = (['deleteState', 'addState', 'deleteState'] as const).map((kind) => ({
      kind,
      state: PROBE_SA,
    }))
    const [, added] = await xfrm.apply(operations)
    if (added === undefined || added.applied) return undefined
    return added.message ?? added.name
  } catch (error) {
    return error instanceof Error ? error.message : String(error)
  }
}
