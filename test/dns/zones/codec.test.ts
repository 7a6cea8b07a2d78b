import fc from 'fast-check'
import { expect, test } from 'vitest'
import { decodePayload, encodePayload, type TaskPayload } from '../../../src/dns/zones/codec.ts'
import { ip, port } from '../../l4lb/records.ts'
import { arbitraryDnsSourceData, getGossipRecordKey } from './any-name-source.ts'

test('a name source round-trips through its encoding', () => {
  fc.assert(
    fc.property(arbitraryDnsSourceData, (source) => {
      const record = encodePayload(getGossipRecordKey(source), source)
      expect(decodePayload(record)).toEqual(source)
      expect(decodePayload({ ...record, schema: 2 })).toBeUndefined()
      expect(decodePayload({ ...record, key: 'something new' })).toBeUndefined()
      const longer = Buffer.concat([record.value, Buffer.from('of a newer node')])
      expect(decodePayload({ ...record, value: longer })).toEqual(source)
      const cut = record.value.subarray(0, -1)
      expect(decodePayload({ ...record, value: cut })).toBeUndefined()
    }),
  )
})

const WEB: TaskPayload = {
  kind: 'task',
  isUnhealthy: false,
  suffix: 'x7k2f-s12',
  namespace: 'marathon',
  name: 'web',
  nodeIp: ip('10.0.0.1'),
  addresses: [ip('9.0.1.5')],
  ports: [
    { protocol: 'tcp', port: port(80), hostPort: port(31_000), name: 'http', vips: ['/web:80'] },
  ],
}

test('a typical task encodes to about 50 bytes', () => {
  expect(encodePayload('task/1', WEB).value.length).toBeLessThan(60)
})

test.each([{}, { claimTimesMs: [5] }])(
  'addresses without PTR are appended to a task with %j',
  (times) => {
    const before = encodePayload('task/1', { ...WEB, ...times }).value
    const source = { ...WEB, ...times, addressesWithoutPtr: WEB.addresses }
    const record = encodePayload('task/1', source)
    expect(decodePayload(record)).toEqual(source)
    expect(record.value.subarray(0, before.length)).toEqual(before)
  },
)

test('a task with too many labels is published without its ports', () => {
  const vips = Array.from({ length: 255 }, (_, index) => `/${'x'.repeat(250)}${index}:80`)
  const ports = [1, 2, 3].map((number) => ({ protocol: 'tcp' as const, port: port(number), vips }))
  const record = encodePayload('task/1', { ...WEB, ports })
  expect(decodePayload(record)).toEqual({ ...WEB, ports: [] })
})
