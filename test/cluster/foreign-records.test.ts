import { expect, test } from 'vitest'
import { RecordGuard } from '../../src/cluster/foreign-records.ts'
import { localIdOf, toRecordId } from '../../src/model/record.ts'
import { nodeId } from '../l4lb/records.ts'

const RECORD = { kind: 2, schema: 1, key: 'node', value: new Uint8Array() }

function idOf(node: number, key = RECORD.key) {
  return toRecordId(nodeId(node), localIdOf({ ...RECORD, key }))
}

function fail(): undefined {
  throw new TypeError('Cannot convert object to primitive value')
}

test.for<readonly [string, () => undefined]>([
  ['throws', fail],
  ['returns nothing', () => undefined],
])('a decoder that %s yields one RECORD_INVALID until the record is fixed', ([, decode]) => {
  const reported: string[] = []
  const guard = new RecordGuard(({ code }) => reported.push(code))
  for (let count = 0; count < 2; count++)
    expect(guard.decode(idOf(2), RECORD, decode)).toBeUndefined()
  expect(reported).toEqual(['RECORD_INVALID'])
  expect(guard.problems).toHaveLength(1)
  expect(guard.decode(idOf(2), RECORD, () => 'valid')).toBe('valid')
  expect(guard.problems).toEqual([])
})

test('the invalid records of one node do not hide those of another node', () => {
  const guard = new RecordGuard(() => undefined)
  for (let key = 0; key < 1000; key++) guard.decode(idOf(2, `${key}`), RECORD, fail)
  guard.decode(idOf(3), RECORD, fail)
  expect(guard.problems).toHaveLength(51)
  expect(guard.problems.at(-1)?.message).toContain(nodeId(3))
})

test('keeps at most 100 errors, and forgets that of a deleted record', () => {
  const guard = new RecordGuard(() => undefined)
  for (let node = 1; node <= 120; node++) guard.decode(idOf(node), RECORD, fail)
  expect(guard.problems).toHaveLength(100)
  guard.decode(idOf(1), undefined, fail)
  guard.forget(idOf(2))
  expect(guard.problems).toHaveLength(98)
})
