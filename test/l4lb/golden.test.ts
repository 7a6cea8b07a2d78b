/** Fixed bytes and files. Old and new daemons must agree on them. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { encodeBackends, parseBackends } from '../../src/l4lb/backends/codec.ts'
import { FailureReports } from '../../src/l4lb/health/failure-reports.ts'
import { toEndpointKey } from '../../src/l4lb/health/outlier-detector.ts'
import { decodeVipClaim, encodeVipClaim } from '../../src/l4lb/vips/allocator.ts'
import { openClaimFile } from '../../src/l4lb/vips/claims.ts'
import { type LocalityZone, parseZone } from '../../src/model/node.ts'
import type { LocalRecord } from '../../src/model/record.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, port, record } from './records.ts'

const CLAIM = {
  address: ip('11.0.0.37'),
  claimedAtMs: 1_700_000_000_000,
  releasedAtMs: 1_700_000_001_000,
}

const toHex = (own?: LocalRecord) =>
  own && { ...own, value: Buffer.from(own.value).toString('hex') }

test('a backend set keeps its encoding', () => {
  const golden = {
    kind: 1,
    schema: 1,
    key: 'tcp/named:/web@marathon:80',
    value:
      '003600000000000000000000ffff0a0000010122050000012cfffffffe020000001e0f02000000000000000000000000000000000000016100110000010a0000011f9000000003662f7400002a230000fd000000000000000000000000000001238200000000000000000000ffff0a0000020200000175',
  }
  const zone = parseZone('a') as LocalityZone
  const options = {
    algorithm: 'maglev',
    affinitySeconds: 300,
    drain: 'reset',
    locality: 'zone',
    slowStartSeconds: 30,
    retrySeconds: 15,
    standby: true,
  } as const
  const fields = [
    { zone, options },
    {
      zone,
      address: ip('fd00::1'),
      port: port(9090),
      nodeIp: ip('10.0.0.2'),
      weight: 0,
      drainReason: 'unhealthy',
      taskKey: taskKeyOf('f', 'u'),
    },
  ] as const
  expect(toHex(encodeBackends(fields.map((each) => record(each))).record)).toEqual(golden)
  const node = nodeId(2)
  expect(parseBackends({ ...golden, node, value: Buffer.from(golden.value, 'hex') })).toEqual({
    backends: fields.map((each) => record({ ...each, node })),
  })
})

test('an address claim keeps its encoding', () => {
  const golden = {
    kind: 6,
    schema: 1,
    key: '4/web.marathon',
    value: '040b0000250000018bcfe568000000018bcfe56be8',
  }
  expect(toHex(encodeVipClaim(golden.key, CLAIM))).toEqual(golden)
  const value = Buffer.from(golden.value, 'hex')
  expect(decodeVipClaim({ ...golden, node: nodeId(2), value })).toEqual({
    claim: CLAIM,
  })
})

test('a failure report keeps its encoding', () => {
  const reports = new FailureReports({
    self: nodeId(1),
    records: new Table(),
    members: new Table(),
  })
  reports.publish(new Set([toEndpointKey('tcp', record())]))
  expect([...reports.records.snapshot.rows.values()].map(toHex)).toEqual([
    { kind: 7, schema: 1, key: 'tcp/10.0.0.1:8080', value: '' },
  ])
})

test('address-claims.json keeps its format', async () => {
  const ctx = testContext()
  const value =
    '[["4/web.marathon",{"address":"11.0.0.37","claimedAtMs":1700000000000,"releasedAtMs":1700000001000}]]'
  writeFileSync(join(ctx.stateDirectory, 'address-claims.json'), `{"schema":2,"value":${value}}`)
  expect(openClaimFile(ctx).take()).toEqual([['4/web.marathon', CLAIM]])
})
