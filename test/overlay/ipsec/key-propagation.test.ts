import { expect, test } from 'vitest'
import { KeyPropagation } from '../../../src/overlay/ipsec/peers.ts'
import { ip, nodeId } from '../../l4lb/records.ts'

test('assumes that no peer has a new key while more failed daemons are being detected', () => {
  const tracker = new KeyPropagation(5000)
  const update = (nowMs: number, failed: readonly number[]) => {
    const peers = [2, 3].map((index) => {
      const isAlive = !failed.includes(index)
      return { node: nodeId(index), ip: ip(`10.0.0.${index}`), index, isPresent: true, isAlive }
    })
    tracker.update(peers, nowMs)
    return [2, 3].filter((index) => tracker.peerHasKey(nodeId(index)))
  }
  tracker.onKeyPublished('aa', 0)
  expect([update(0, []), update(4000, [3]), update(8000, [3])]).toEqual([[], [], []])
  expect(update(9000, [3])).toEqual([2])
})
