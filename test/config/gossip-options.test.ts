import { expect, test } from 'vitest'
import { composeConfig } from '../../src/config/config.ts'

const CLUSTER = { 'cluster-id': 'blue', 'gossip-key-file': '/etc/navstar/keys.json' }

function gossipOf(flags: Record<string, string>) {
  return composeConfig({ environment: {}, flags }).gossip
}

test('parses the cluster id, key file and seeds; a seed’s port is optional', () => {
  expect(gossipOf({ ...CLUSTER, 'gossip-seed': '10.0.0.1,[fd00::2]:7000' })).toMatchObject({
    clusterId: 'blue',
    keyFile: '/etc/navstar/keys.json',
    seeds: [
      { address: '10.0.0.1', port: 62_501 },
      { address: 'fd00::2', port: 7000 },
    ],
  })
})

test.each([
  ['a cluster without keys', { 'cluster-id': 'blue' }, 'cluster-id needs gossip-key-file'],
  ['keys without a cluster', { 'gossip-key-file': '/k' }, 'gossip-key-file needs cluster-id'],
  ['seeds without a cluster', { 'gossip-seed': '10.0.0.1' }, 'gossip-seed needs cluster-id'],
])('rejects %s', (_name, flags, sentence) => {
  expect(() => gossipOf(flags)).toThrow(
    expect.objectContaining({
      code: 'CONFIG_INVALID',
      message: expect.stringContaining(sentence),
    }),
  )
})
