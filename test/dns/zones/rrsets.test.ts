import { expect, test } from 'vitest'
import { RrSetTable } from '../../../src/dns/zones/rrsets.ts'

const KEY = 'slave.mesos A'
const ROW = `record ${KEY}`

function openTable() {
  const sets = new RrSetTable()
  const changed: string[] = []
  sets.onChange(({ keys }) => changed.push(...keys))
  /** Returns the RRset's value and the keys that were reported since the last call. */
  const flush = () => {
    sets.flush([], true)
    return { value: sets.get(ROW)?.value, changed: changed.splice(0) }
  }
  return { sets, flush }
}

test('keeps a record until its last contributor withdraws it, and reports only visible changes', () => {
  const { sets, flush } = openTable()
  const records = [{ key: KEY, data: 'CgAAAQ==' }]
  sets.put(records)
  expect(flush()).toEqual({ value: '5 CgAAAQ==', changed: [ROW] })
  sets.put(records)
  expect(flush()).toEqual({ value: '5 CgAAAQ==', changed: [] })
  sets.drop(records)
  expect(flush()).toEqual({ value: '5 CgAAAQ==', changed: [] })
  sets.drop(records)
  expect(flush()).toEqual({ value: undefined, changed: [ROW] })
})

test('serves and reports an RRset that grows to 100 records and shrinks to none', () => {
  const { sets, flush } = openTable()
  const texts = Array.from({ length: 100 }, (_, index) => `A${100 + index}`)
  for (const [index, data] of texts.entries()) {
    sets.put([{ key: KEY, data }])
    expect(flush()).toEqual({ value: `5 ${texts.slice(0, index + 1)}`, changed: [ROW] })
    expect([...sets.keys()]).toEqual([ROW])
  }
  sets.drop(texts.slice(1).map((data) => ({ key: KEY, data })))
  expect(flush()).toEqual({ value: '5 A100', changed: [ROW] })
  sets.put(texts.slice(1).map((data) => ({ key: KEY, data })))
  flush()
  sets.drop(texts.map((data) => ({ key: KEY, data })))
  expect(flush()).toEqual({ value: undefined, changed: [ROW] })
})

test('reports every RRset of a bulk load', () => {
  const { sets, flush } = openTable()
  for (let index = 0; index < 5000; index++) sets.put([{ key: `n${index} A`, data: 'CgAAAQ==' }])
  expect(new Set(flush().changed).size).toBe(5000)
})
