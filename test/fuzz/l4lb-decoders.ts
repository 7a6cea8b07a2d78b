/** Fuzz targets for the load balancer's gossip records: backend sets and address claims. */
import fc from 'fast-check'
import { encodeBackends, parseBackends } from '../../src/l4lb/backends/codec.ts'
import {
  decodeVipClaim,
  encodeVipClaim,
  formatClaimKey,
  type VipClaim,
} from '../../src/l4lb/vips/allocator.ts'
import { type BackendRecord, vipKeyOf } from '../../src/model/backend.ts'
import { anySetOf } from '../l4lb/backends/backend-sets.ts'
import { nodeId, record } from '../l4lb/records.ts'
import { anyIpv4 } from '../model/addresses.ts'
import type { FuzzedDecoder } from './decoder.ts'

const CORPUS_SIZE = 300
const NODE = nodeId(1)
const IDENTITY = record()

/** Returns the usable backends of a set, in the order in which the encoder writes them. */
const BACKENDS: FuzzedDecoder<readonly BackendRecord[]> = {
  name: 'l4lb/backends',
  corpus: (seed) =>
    fc
      .sample(anySetOf(IDENTITY), { numRuns: CORPUS_SIZE, seed })
      .map((backends) => encodeBackends(backends).record?.value ?? new Uint8Array()),
  decode: (value) => {
    const foreign = { node: NODE, key: vipKeyOf(IDENTITY), schema: 1, value }
    const { backends } = parseBackends(foreign)
    return backends.length === 0 ? undefined : backends.toSorted(byKey)
  },
  encode: (backends) => encodeBackends(backends).record?.value ?? new Uint8Array(),
}

const CLAIM: FuzzedDecoder<VipClaim> = {
  name: 'l4lb/address-claim',
  corpus: (seed) =>
    fc
      .sample(fc.record({ address: anyIpv4, claimedAtMs: fc.maxSafeNat() }), {
        numRuns: CORPUS_SIZE,
        seed,
      })
      .map((claim) => CLAIM.encode(claim)),
  decode: (value) => {
    const key = formatClaimKey({ family: 4, name: 'web.marathon' })
    const read = decodeVipClaim({ node: NODE, key, schema: 1, value })
    return read.claim
  },
  encode: (claim) => encodeVipClaim('4/web.marathon', claim).value,
}

export const L4LB_DECODERS: readonly FuzzedDecoder[] = [BACKENDS, CLAIM]

function byKey(left: BackendRecord, right: BackendRecord): number {
  return left.key < right.key ? -1 : 1
}
