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
import type { NftablesApi } from './nftables.ts'
import {
  NFT_FAMILIES,
  type NftSetSpec,
  type NftSets,
  nftSet,
  setsPerFamily,
} from './nftables-sets.ts'
import { type NftText, nft } from './nftables-text.ts'
import { NETFILTER_UNSUPPORTED } from './operation.ts'

const FAMILIES = [4, 6] as const
const MAX_DESTINATIONS = 4096

/** Declares a set of counters that {@link readRejections} can read. */
export function destinationCounters(endpoint: string): NftSetSpec {
  return nftSet(endpoint, 'dynamic,timeout', MAX_DESTINATIONS)
}

/** The sets that a table needs for {@link countRejection}. */
export const REJECTION_SETS: NftSets = setsPerFamily(({ endpoint }) => ({
  rejected: destinationCounters(endpoint),
}))

/** The statement must end its rule, because the kernel skips the rest of a rule whose set is full. */
export function countRejection(v: IpFamily, destination: NftText): NftText {
  return nft`update @rejected${v} { ${destination} timeout 1m counter }`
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
