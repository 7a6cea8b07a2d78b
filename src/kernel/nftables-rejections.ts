/**
 * Counts the packets that an nftables table rejects, by destination, for the health report. The
 * counting rules run directly before a reject rule, so accepted traffic does not pay for them.
 *
 * The counters are the elements of the dynamic sets `rejected4` and `rejected6`. An element expires
 * a minute after its last packet. A full set counts no further destinations, so a port scan could hide
 * an outage. A set that is more than half full is therefore emptied when it has been read.
 */

import { ignoreError } from '../base/errors.ts'
import { type IpFamily, readIp } from '../model/ip.ts'
import { protocolFromNumber, toPort } from '../model/port.ts'
import type { RejectedDestination } from '../model/vip.ts'
import type { NftablesApi, NftSetSpec } from './nftables.ts'
import {
  concatNftTypes,
  FIRST_REGISTER,
  loadServiceKey,
  matchFamily,
  NFT_DATA_TYPES,
  NFT_FAMILIES,
  type NftRule,
} from './nftables-expr.ts'
import { NETFILTER_UNSUPPORTED } from './operation.ts'

const FAMILIES = [4, 6] as const
const MAX_DESTINATIONS = 4096
const TIMEOUT_MS = 60_000
const R0 = FIRST_REGISTER

/** Declares a set of counters whose keys are address, protocol and port. */
export function destinationSetSpec(family: IpFamily): NftSetSpec {
  const { addressBytes, addressType } = NFT_FAMILIES[family]
  const keyType = concatNftTypes(addressType, NFT_DATA_TYPES.protocol, NFT_DATA_TYPES.port)
  return { keyLength: addressBytes + 8, keyType, isDynamic: true, sizeHint: MAX_DESTINATIONS }
}

/** The sets that a table with counting rules must declare. */
export const REJECTION_SETS: Readonly<Record<string, NftSetSpec>> = Object.fromEntries(
  FAMILIES.map((family) => [`rejected${family}`, destinationSetSpec(family)]),
)

/**
 * Builds a rule that counts a packet under its destination, or under the destination that its
 * connection had before NAT. It has no verdict, because the kernel skips the rest of a rule whose set
 * is full.
 */
export function rejectionCounterRule(
  family: IpFamily,
  destination: 'current' | 'original' = 'current',
): NftRule {
  const { addressBytes, originalDaddr } = NFT_FAMILIES[family]
  const protocol = R0 + addressBytes / 4
  const key: NftRule =
    destination === 'current'
      ? loadServiceKey(family).key
      : [
          ...matchFamily(family),
          { expr: 'ct', key: originalDaddr, direction: 'original', dreg: R0 },
          { expr: 'meta', key: 'l4proto', dreg: protocol },
          { expr: 'ct', key: 'protoDst', direction: 'original', dreg: protocol + 1 },
        ]
  const set = `rejected${family}`
  return [
    ...key,
    { expr: 'dynset', op: 'update', set, sreg: R0, timeoutMs: TIMEOUT_MS, isCounting: true },
  ]
}

/**
 * Reads a table's counters of TCP and UDP destinations. A missing table or set counts as empty.
 * A counter may restart from zero between two reads.
 */
export async function readRejections(
  nftables: Pick<NftablesApi, 'elements' | 'transaction'>,
  table: string,
  cause: RejectedDestination['cause'],
): Promise<readonly RejectedDestination[]> {
  const reads = FAMILIES.map(async (family) => {
    const { addressBytes } = NFT_FAMILIES[family]
    const keyLength = addressBytes + 8
    const set = `${cause === 'retry' ? 'retried' : 'rejected'}${family}`
    const request = { table, set, keyLength, valueLength: 0 }
    // The table's reconciler reports and repairs a missing set.
    const found = await nftables
      .elements(request)
      .catch(ignoreError('ENOENT', ...NETFILTER_UNSUPPORTED))
    if (found === undefined) return []
    const keys = Buffer.from(found.keys)
    if (keys.length / keyLength > MAX_DESTINATIONS / 2)
      await nftables.transaction([{ kind: 'flushSet', table, set: request.set }])
    return Array.from({ length: keys.length / keyLength }, (_, index) => {
      const at = index * keyLength
      const protocol = protocolFromNumber(keys.readUint8(at + addressBytes))
      const port = toPort(keys.readUint16BE(at + addressBytes + 4))
      if (protocol === undefined || port === undefined) return []
      const address = readIp(keys, at, family === 4 ? 4 : 16)
      return { address, port, protocol, cause, count: found.counts?.[index] ?? 0 }
    }).flat()
  })
  return (await Promise.all(reads)).flat()
}
