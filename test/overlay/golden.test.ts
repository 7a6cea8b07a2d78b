/**
 * Pins the formats that daemons of different versions share. The literals are the output.
 * A failure means that a mixed cluster or an upgrade would break.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { Manifest } from '../../src/overlay/networks/registry.ts'
import { decodeVtep, encodeVtep } from '../../src/overlay/peers/peer.ts'
import { LeaseFile } from '../../src/overlay/subnets/allocator.ts'
import {
  encodeLease,
  encodeOwner,
  LEASES_PATH,
  MANIFEST_PATH,
  parseLease,
  parseOwner,
  RELEASED,
  subnetsPathOf,
  VTEPS_PATH,
} from '../../src/overlay/subnets/schema.ts'
import { testContext } from '../context.ts'
import { DCOS, documentOf, nodeIdOf, peerOf, seenBlockOf } from './cluster.ts'

test('encodes and decodes the VTEP record', () => {
  const json =
    '{"nodeIp":"10.99.0.5","address":"44.128.0.5","address6":"fd01:a::5","mac":"aa:38:32:25:a7:52","leases":[{"network":"dcos","id":"477051318e2d74b3","index":5,"version":1,"subnets":["9.0.5.0/24","fd01:b:0:0:5::/80"],"used":3,"leaked":1,"free":250}]}'
  const usage = { used: 3, leaked: 1, free: 250 }
  const peer = peerOf(5, [], { leases: [{ ...seenBlockOf(DCOS, 5), usage }] })
  const value = Buffer.from(json)
  expect(encodeVtep(peer)).toEqual({ kind: 2, schema: 1, key: 'node', value })
  expect(decodeVtep({ node: peer.node, schema: 1, value })).toStrictEqual({ peer })
})

test('encodes and decodes the WireGuard key in the VTEP record', () => {
  const encryption = { publicKey: '0b'.repeat(32), stage: 'sending' } as const
  const peer = peerOf(5, [], { encryption })
  const record = encodeVtep(peer)
  expect(`${record.value}`).toContain(
    `"encryption":{"publicKey":"${'0b'.repeat(32)}","stage":"sending"}`,
  )
  expect(decodeVtep({ ...record, node: peer.node })).toStrictEqual({ peer })
})

test('keeps the paths and claim values of the store', () => {
  expect([MANIFEST_PATH, LEASES_PATH, VTEPS_PATH, RELEASED]).toEqual([
    'networks',
    'nodes',
    'vteps',
    '{}',
  ])
  expect(subnetsPathOf(DCOS.id)).toBe(`subnets/${DCOS.id}`)
  const json = '{"node":"db4eb995b23ea8eff049b0bd460bb9f4"}'
  expect(encodeOwner(nodeIdOf(1))).toBe(json)
  expect(parseOwner(json)).toBe(nodeIdOf(1))
})

test('encodes and decodes a lease', () => {
  const json = '{"life":"a","holds":{"vteps":[5]},"frees":{"subnets/1":[7,9]},"isLapsed":true}'
  const lease = {
    instanceId: 'a',
    holds: new Map([['vteps', [5]]]),
    frees: new Map([['subnets/1', [7, 9]]]),
    isExpired: true,
  }
  expect(encodeLease(lease)).toBe(json)
  expect(parseLease(json)).toEqual(lease)
  expect(parseLease('{')).toEqual({
    instanceId: '',
    holds: new Map(),
    frees: new Map(),
    isExpired: false,
  })
})

test('encodes and decodes the network manifest', () => {
  const json =
    '{"networks":{"dcos":{"id":"477051318e2d74b3","subnets":["9.0.0.0/8/24","fd01:b::/64/80"],"mtu":1400,"isolated":true}},"former":{}}'
  const network = { ...DCOS, mtu: 1400, isIsolated: true } as const
  expect(documentOf([network]).text).toBe(json)
  expect([...Manifest.parse(json).networks.values()]).toEqual([network])
})

test('reads and writes overlay-claims.json', () => {
  const json =
    '{"schema":2,"value":{"boot":"b","lease":{"claim":{"value":"{}","version":4},"since":{"nowMs":10,"wallMs":20}},"held":[{"pool":"vteps","index":5,"version":1}]}}'
  const ctx = testContext()
  const path = join(ctx.stateDirectory, 'overlay-claims.json')
  writeFileSync(path, `${json}\n`)
  const file = new LeaseFile(ctx, { id: 'b', uptimeMs: () => ctx.clock.nowMs() })
  file.save(file.saved)
  expect(readFileSync(path, 'utf8')).toBe(json)
})
