/**
 * Pins the wire format of the gossip records that carry DNS data.
 * These bytes must not change.
 */
import { expect, test } from 'vitest'
import { type DnsPayload, decodePayload, encodePayload } from '../../src/dns/zones/codec.ts'
import { ip, port } from '../l4lb/records.ts'

const GOLDEN: readonly { key: string; source: DnsPayload; hex: string }[] = [
  {
    key: 'task/3',
    source: {
      kind: 'task',
      isUnhealthy: true,
      suffix: 'x7k2f-s12',
      namespace: 'marathon',
      name: 'web',
      nodeIp: ip('10.0.0.1'),
      addresses: [ip('9.0.1.5'), ip('fd01::5')],
      ports: [
        {
          protocol: 'tcp',
          port: port(80),
          hostPort: port(31_000),
          name: 'http',
          vips: ['/web:80'],
        },
        { protocol: 'udp', vips: [] },
      ],
    },
    hex: '010978376b32662d733132086d61726174686f6e0377656203040a000001040900010506fd010000000000000000000000000005020600507918046874747001072f7765623a383011000000000000',
  },
  {
    key: 'node',
    source: {
      kind: 'node',
      address: ip('10.0.0.1'),
      hostName: 'worker1',
      agentPort: port(5051),
      schedulers: [{ address: ip('10.0.0.9'), namespace: 'marathon' }],
    },
    hex: '01040a00000107776f726b65723113bb0101040a000009086d61726174686f6e',
  },
  {
    key: 'masters',
    source: {
      kind: 'masters',
      sinceMs: 1_700_000_000_000,
      leaderPort: port(5050),
      addresses: [ip('10.0.0.8'), ip('10.0.0.7')],
    },
    hex: '0000018bcfe5680013ba02040a000008040a000007',
  },
]

test.for(GOLDEN)('encodes and decodes the record $key', ({ key, source, hex }) => {
  const record = { kind: 3, schema: 1, key, value: new Uint8Array(Buffer.from(hex, 'hex')) }
  expect(encodePayload(key, source)).toEqual(record)
  expect(decodePayload(record)).toEqual(source)
})
