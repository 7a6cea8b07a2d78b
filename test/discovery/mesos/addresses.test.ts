import { expect, test } from 'vitest'
import type { MasterWatcher } from '../../../src/discovery/discovery.ts'
import { listMasterIps } from '../../../src/discovery/mesos/addresses.ts'

test.for([
  [
    'the leader first',
    ['http://10.0.0.7:5050', 'http://10.0.0.8:5050'],
    'http://10.0.0.8:5050',
    { leaderPort: 5050, addresses: ['10.0.0.8', '10.0.0.7'] },
  ],
  [
    'also one that the list does not have',
    ['https://[fd00::7]'],
    'https://[fd00::8]:443',
    { leaderPort: 443, addresses: ['fd00::8', 'fd00::7'] },
  ],
  ['without a leader', ['http://10.0.0.7:5050'], undefined, { addresses: ['10.0.0.7'] }],
  [
    'but not those without an address',
    ['http://master-1:5050', 'http://10.0.0.7:5050'],
    'http://master-1:5050',
    { addresses: ['10.0.0.7'] },
  ],
] as const)('lists the masters’ addresses: %s', ([, masters, leader, expected]) => {
  const status = { state: 'current', masters, leader, leaderSinceWallMs: 7 }
  const followed = { status: () => ({ leader: status }) } as unknown as MasterWatcher
  expect(listMasterIps(followed)).toEqual({ kind: 'masters', sinceMs: 7, ...expected })
})

test('the listed masters have names before any of them responds, which `zk-1.zk` needs', () => {
  const leader = { state: 'searching', masters: ['http://10.0.0.7:5050'], problem: 'ECONNREFUSED' }
  const followed = { status: () => ({ leader }) } as unknown as MasterWatcher
  expect(listMasterIps(followed)).toMatchObject({ sinceMs: 0, addresses: ['10.0.0.7'] })
})
