/**
 * Counts connections per source address and VIP in dynamic sets (ADR 37). `callers4` counts the
 * translated connections, `callers-failed4` those of them that the backend refused, and
 * `callers-rejected4` the packets that the table rejected. Each has an IPv6 counterpart.
 *
 * Elements are never evicted, and expire when they are idle. While a set is full, new pairs are not
 * counted here. In the first two sets, one address holds at most one element per service. A scan of a
 * VIP range can fill only the third.
 */
import { repeatYielding } from '../../../base/time-slice.ts'
import type { NftablesApi } from '../../../kernel/nftables.ts'
import { NFT_FAMILIES, type NftSets, nftSet, setsPerFamily } from '../../../kernel/nftables-sets.ts'
import type { CallerCounters } from '../../../model/caller.ts'
import { type IpFamily, readIp } from '../../../model/ip.ts'
import { protocolFromNumber, toPort } from '../../../model/port.ts'
import { serviceKeyOf } from '../../../model/vip.ts'

const KINDS = ['callers', 'callers-failed', 'callers-rejected'] as const
type CallerSet = (typeof KINDS)[number]

const MAX_ELEMENTS = 16_384

/** The key is `VIP . protocol . port . source address`. */
export const CALLER_SETS: NftSets = setsPerFamily(({ address, endpoint }) => {
  const set = nftSet(`${endpoint} . ${address}`, 'dynamic,timeout', MAX_ELEMENTS)
  return Object.fromEntries(KINDS.map((kind) => [kind, set]))
})

function keyBytesOf(family: IpFamily): number {
  return 2 * NFT_FAMILIES[family].addressBytes + 8
}

/**
 * Returns one row for each element, because the elements of a pair expire independently.
 *
 * @param sets the sets that exist in the table. A missing set counts as empty.
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readNftCallers(
  nftables: NftablesApi,
  table: string,
  sets: ReadonlySet<string>,
): Promise<readonly CallerCounters[]> {
  const rows: CallerCounters[] = []
  const read = async (family: IpFamily, kind: CallerSet) => {
    const [set, keyLength] = [`${kind}${family}`, keyBytesOf(family)]
    if (!sets.has(set)) return
    const found = await nftables.elements({ table, set, keyLength, valueLength: 0 })
    const keys = Buffer.from(found.keys)
    await repeatYielding(keys.length / keyLength, (at) => {
      const bytes = keys.subarray(at * keyLength, (at + 1) * keyLength)
      const [pair, count] = [decodeKey(bytes, family), found.counts?.[at] ?? 0]
      const attempts = kind === 'callers-failed' ? 0 : count
      const failures = kind === 'callers' ? 0 : count
      if (pair) rows.push({ id: set + bytes.toString('latin1'), ...pair, attempts, failures })
    })
  }
  await Promise.all(KINDS.flatMap((kind) => [read(4, kind), read(6, kind)]))
  return rows
}

function decodeKey(
  bytes: Buffer,
  family: IpFamily,
): Pick<CallerCounters, 'client' | 'key'> | undefined {
  const { addressBytes } = NFT_FAMILIES[family]
  const protocol = protocolFromNumber(bytes.readUInt8(addressBytes))
  const port = toPort(bytes.readUInt16BE(addressBytes + 4))
  if (protocol === undefined || port === undefined) return undefined
  return {
    key: serviceKeyOf({ address: readIp(bytes, 0, addressBytes), protocol, port }),
    client: { addresses: [readIp(bytes, addressBytes + 8, addressBytes)] },
  }
}
