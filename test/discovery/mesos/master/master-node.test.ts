import { describe, expect, test } from 'vitest'
import { parseZnode, sortZnodes } from '../../../../src/discovery/mesos/master/leader.ts'

function masterIn(content: unknown, isTls = false) {
  const text = typeof content === 'string' ? content : JSON.stringify(content)
  return parseZnode('json.info_0000000001', Buffer.from(text), isTls)
}

test('the lowest sequence number leads, and other children are ignored', () => {
  const names = [
    'json.info_0000000012',
    'log_replicas',
    'info_0000000011',
    'json.info_0000000100',
    '0000000001',
    'json.info_1',
    'json.info_-2147483648',
    'json.information_0000000000',
  ]
  expect(sortZnodes(names)).toEqual([
    'json.info_-2147483648',
    'json.info_0000000012',
    'json.info_0000000100',
  ])
})

/** MasterInfo as Mesos 1.11 writes it, with different addresses in the fields that must be ignored. */
const AS_WRITTEN = {
  address: { hostname: 'm1', ip: '10.1.1.9', port: 5051 },
  capabilities: [{ type: 'AGENT_UPDATE' }],
  hostname: 'm2',
  id: '3a1b2c',
  ip: 16843009,
  pid: 'master@10.1.1.8:5050',
  port: 5050,
  version: '1.11.0',
}

describe('the address of a master', () => {
  test.each<[string, object, string]>([
    ['address.ip', AS_WRITTEN, '10.1.1.9:5051'],
    ['the number', { ip: 151060746, port: 5050, hostname: 'm1' }, '10.1.1.9:5050'],
    ['a number of high bytes', { ip: 4278124286, port: 5050 }, '254.254.254.254:5050'],
    ['the pid', { pid: 'master@10.1.1.9:5055', hostname: 'm1' }, '10.1.1.9:5055'],
    ['an IPv6 pid', { pid: 'master@[fd01::1]:5055' }, '[fd01::1]:5055'],
    ['the host name', { hostname: 'm1.example', port: 7 }, 'm1.example:7'],
    [
      'the host name of the address, as the address is a wildcard',
      { address: { hostname: 'm1', ip: '0.0.0.0', port: 5050 }, ip: 0 },
      'm1:5050',
    ],
    ['the default port', { address: { ip: '10.1.1.9' } }, '10.1.1.9:5050'],
    ['an IPv6 address', { address: { ip: 'FD01::1', port: 1 } }, '[fd01::1]:1'],
  ])('comes from %s', (_from, content, place) => {
    expect(masterIn(content)).toBe(`http://${place}`)
  })

  test('uses https if the masters use TLS', () => {
    expect(masterIn(AS_WRITTEN, true)).toBe('https://10.1.1.9:5051')
  })

  test.each([
    ['nothing', ''],
    ['no JSON', 'master@10.0.0.1:5050'],
    ['cut JSON', '{"address":{"ip":"10.'],
    ['a list', []],
    ['no address', { id: 'x' }],
    ['an address of the wrong type', { address: '10.0.0.1' }],
    ['a port that is none', { address: { ip: '10.0.0.1', port: 70_000 } }],
    ['a port of the wrong type', { address: { ip: '10.0.0.1', port: '5050' } }],
    ['a host name that leads elsewhere', { hostname: 'a/b@c' }],
    ['the wildcard alone', { address: { ip: '0.0.0.0', port: 5050 } }],
  ])('is rejected in %s', (_what, content) => {
    expect(() => masterIn(content)).toThrow(expect.objectContaining({ code: 'MASTER_INVALID' }))
  })

  test('is rejected if the data is not UTF-8', () => {
    const bytes = Buffer.from([0x7b, 0xff, 0x7d])
    expect(() => parseZnode('json.info_0000000001', bytes, false)).toThrow('json.info_0000000001')
  })
})
