import { describe, expect, test } from 'vitest'
import {
  decodeVipClaim,
  encodeVipClaim,
  VipAllocator,
  type VipClaim,
} from '../../../src/l4lb/vips/allocator.ts'
import { LocalVipClaims } from '../../../src/l4lb/vips/claims.ts'
import { ip, nodeId } from '../records.ts'

const KEY = '4/web.marathon'
const CLAIM: VipClaim = { address: ip('11.0.0.7'), claimedAtMs: 500 }

/** A restarted node without a backend of the VIP. `flush` returns its claim. */
function restore(saved: VipClaim) {
  const addresses = new VipAllocator([{ first: ip('11.0.0.0'), last: ip('11.0.0.255') }])
  const local = new LocalVipClaims({
    self: nodeId(1),
    addresses,
    coolDownMs: 1000,
    onMoved: () => undefined,
  })
  local.restore(new Map([[KEY, saved]]))
  const flush = (wallMs: number, isOwnComplete = true) => {
    local.deferToPeers()
    local.flush({ wallMs, isOwnComplete })
    return local.claims.get(KEY)
  }
  return { addresses, local, flush }
}

test('a claim is released only once the local backends are known, and ends after the cool-down', () => {
  const { flush } = restore(CLAIM)
  expect(flush(5000, false)).toEqual(CLAIM)
  for (const wallMs of [6000, 6999]) expect(flush(wallMs)).toEqual({ ...CLAIM, releasedAtMs: 6000 })
  expect(flush(7000)).toBeUndefined()
})

test('the cool-down starts again if the clock was set back', () => {
  expect(restore({ ...CLAIM, releasedAtMs: 9e9 }).flush(600)?.releasedAtMs).toBe(600)
})

test('a released claim ends at once if the VIP moves', () => {
  const { addresses, local } = restore({ ...CLAIM, releasedAtMs: 600 })
  const claim = { address: ip('11.0.0.8'), claimedAtMs: 1 }
  addresses.claim([{ name: 'web.marathon', family: 4, node: nodeId(2), claim }])
  local.flush({ wallMs: 601, isOwnComplete: true })
  expect(local.claims.size).toBe(0)
})

describe('the claim of a peer', () => {
  const claim = { address: ip('fd01:c::7'), claimedAtMs: 500 }
  const record = { ...encodeVipClaim('6/web.marathon', claim), node: nodeId(2) }

  test('is in use unless it has a release time', () => {
    expect(decodeVipClaim(record)).toEqual({ claim })
  })

  test.for([
    ['an unknown schema', { schema: 99 }],
    ['a truncated value', { value: record.value.subarray(0, 20) }],
    ['an address of the other family', { key: KEY }],
    ['an unknown family', { key: '5/web.marathon' }],
    ['an overlong name', { key: `6/${'web.'.repeat(64)}marathon` }],
  ] as const)('is rejected with %s', ([, change]) => {
    expect(decodeVipClaim({ ...record, ...change }).problem?.code).toBe('RECORD_INVALID')
  })
})
