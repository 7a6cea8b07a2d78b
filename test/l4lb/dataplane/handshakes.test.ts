import { expect, test } from 'vitest'
import { HandshakeTracker } from '../../../src/l4lb/dataplane/handshakes.ts'
import type { ServiceKey } from '../../../src/model/vip.ts'

const KEY = 'tcp/11.0.0.1/80' as ServiceKey
const countsOf = (count: number) => new Map(count ? [[KEY, new Map([['backend', count]])]] : [])

// Each read has the second, the SYNs and the answers.
test.for([
  ['a late answer settles its connect', '0 3 1, 1 3 3', [2, 0]],
  ['repeated answers hide no later connect', '0 1 5, 1 2 5', [0, 1]],
  ['a counter restarts after it has expired', '0 1 1, 70 1 0', [0, 1]],
  ['a connect is pending for as long as conntrack keeps it', '0 1 0, 100 0 0, 130 0 0', [1, 1, 0]],
  ['a lost connect is forgotten beside others', '0 2 1, 50 3 2, 100 4 3, 150 5 4', [1, 1, 1, 0]],
] as const)('%s', ([, reads, expected]) => {
  const tracker = new HandshakeTracker()
  const pending = reads.split(', ').map((read) => {
    const [second = 0, syns = 0, answers = 0] = read.split(' ').map(Number)
    return (
      tracker
        .update(countsOf(syns), countsOf(answers), 1000 * second)
        .get(KEY)
        ?.get('backend') ?? 0
    )
  })
  expect(pending).toEqual(expected)
})
