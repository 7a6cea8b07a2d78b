import { describe, expect, test } from 'vitest'
import { LossEstimator } from '../../../../src/gossip/engine/swim/lifeguard.ts'

/** Returns an estimator after this many samples with this fraction lost. */
function lossAt(share: number, samples = 2000): LossEstimator {
  const loss = new LossEstimator()
  for (let sample = 0; sample < samples; sample++) {
    loss.sample(Math.floor((sample + 1) * share) > Math.floor(sample * share))
  }
  return loss
}

describe('evidence', () => {
  test('assumes 2 % loss for pings and 4 % for relays on a lossless network', () => {
    const loss = lossAt(0)
    expect(loss.pingEvidence).toBeCloseTo(-Math.log(0.02), 9)
    expect(loss.relayEvidence).toBeCloseTo(-Math.log(0.04), 9)
    expect(new LossEstimator().pingEvidence).toBe(loss.pingEvidence)
  })

  test('of a relay covers two round trips, and that of a ping one', () => {
    const loss = lossAt(0.2)
    const ping = Math.exp(-loss.pingEvidence)
    expect(Math.exp(-loss.relayEvidence)).toBeCloseTo(1 - (1 - ping) ** 2, 9)
  })

  test('stays positive even at total loss', () => {
    const loss = lossAt(1)
    expect(loss.pingEvidence).toBeCloseTo(-Math.log(0.9), 9)
    expect(loss.relayEvidence).toBeCloseTo(-Math.log(0.9), 9)
  })

  test('recovers after a hundred acks', () => {
    const loss = lossAt(0.5)
    for (let sample = 0; sample < 100; sample++) loss.sample(false)
    expect(Math.exp(-loss.pingEvidence)).toBeLessThan(0.15)
  })
})
