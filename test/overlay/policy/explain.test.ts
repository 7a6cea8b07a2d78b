import { expect, test } from 'vitest'
import type { NetworkName } from '../../../src/model/network.ts'
import { describeRule, explainPacket } from '../../../src/overlay/policy/explain.ts'
import { ip } from '../../l4lb/records.ts'
import { factsWith, network } from './facts.ts'

const FACTS = factsWith({
  networks: [
    network('one', '9.1.0.0/16'),
    network('two', '9.2.0.0/16', { isIsolated: true }),
    network('three', '9.3.0.0/16', { isIsolated: true, allows: ['one' as NetworkName] }),
  ],
})

test.for([
  ['9.2.1.5', false, 'network two is isolated, and two does not allow one'],
  ['9.3.1.5', true, 'network three allows one'],
] as const)('names the network that decides about a packet to %s', ([to, passes, reason]) => {
  const verdict = explainPacket(FACTS, {
    from: ip('9.1.1.2'),
    to: ip(to),
    port: 80,
    protocol: 'tcp',
  })
  expect([verdict.passes, describeRule(verdict)]).toEqual([passes, reason])
})
