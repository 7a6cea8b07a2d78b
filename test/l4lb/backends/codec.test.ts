import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  encodeBackends,
  MAX_RECORD_BACKENDS,
  parseBackends,
  peerBackendKey,
} from '../../../src/l4lb/backends/codec.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { type BackendRecord, backendRecordKeyOf, vipKeyOf } from '../../../src/model/backend.ts'
import { isIpv4, writeIp } from '../../../src/model/ip.ts'
import { parseZone } from '../../../src/model/node.ts'
import type { LocalRecord } from '../../../src/model/record.ts'
import { taskKeyOf } from '../../../src/model/task.ts'
import { ip, nodeId, port, RULES, record, task, vip } from '../records.ts'
import { anySet } from './backend-sets.ts'

const node = nodeId(1)

/** Returns the backends as a peer decodes them. */
function foreign(backend: BackendRecord): BackendRecord {
  const { key: _, local: __, ...fields } = { ...backend, node }
  return { key: peerBackendKey(node, backendRecordKeyOf(fields)), ...fields }
}

function written(...backends: readonly BackendRecord[]): LocalRecord {
  const { record: own, problem } = encodeBackends(backends)
  if (own === undefined) throw problem
  return own
}

function read(own: LocalRecord) {
  return parseBackends({ ...own, node })
}

function byKey(left: BackendRecord, right: BackendRecord): number {
  return left.key < right.key ? -1 : 1
}

describe('a backend set', () => {
  test('round-trips, and its bytes do not depend on the order of the backends', () => {
    fc.assert(
      fc.property(anySet, (backends) => {
        const own = written(...backends)
        expect(written(...backends.toReversed()).value).toEqual(own.value)
        const { backends: found, problem } = read(own)
        expect(problem).toBeUndefined()
        expect([...found].sort(byKey)).toEqual(backends.map(foreign).sort(byKey))
      }),
      { numRuns: 200 },
    )
  })

  test('takes at most 60 bytes per backend of a Marathon app, with a mapped port', () => {
    const hex = (index: number, length: number) =>
      Math.imul(index + 1, 0x9e3779b1)
        .toString(16)
        .replace('-', 'a')
        .padStart(length, '7')
    const backends = Array.from({ length: 1000 }, (_, index) =>
      record({
        port: port(20_000 + index),
        local: { address: ip('9.0.1.5'), port: port(80) },
        taskKey: taskKeyOf(
          'd7f1a9c0-26b1-4c9c-9d2a-4f7f6a2d1c11-0001',
          `web.instance-${hex(index, 8)}-b6a1-11ee-${hex(index * 7, 4).slice(0, 4)}-${hex(index * 31, 12)}._app.1`,
        ),
      }),
    )
    expect(written(...backends).value.length / 1000).toBeLessThan(60)
  })

  test('carries the zone of its node', () => {
    const zone = parseZone('eu/hall-1')
    const own = written(record({ options: { drain: 5 }, ...(zone && { zone }) }))
    expect(read(own).backends[0]).toMatchObject({ zone: 'eu/hall-1', options: { drain: 5 } })
    expect(read(written(record({ ...(zone && { zone }) }))).backends[0]?.zone).toBe('eu/hall-1')
  })

  test('omits the options that do not fit into the header', () => {
    const backends = Array.from({ length: 12 }, (_, index) =>
      record({ port: port(8000 + index), options: { drain: 10 + index } }),
    )
    const { record: own, problem } = encodeBackends(backends)
    expect(problem?.message).toContain('4 sets of options do not fit')
    const found = own === undefined ? [] : read(own).backends
    expect(found).toHaveLength(12)
    expect(found.filter(({ options }) => options !== undefined)).toHaveLength(8)
  })

  test('skips fields that newer versions append to backends and to the header', () => {
    const { value, ...own } = written(record(), record({ port: port(8081) }))
    const appended = Buffer.from([7, 7, 7])
    const fields: Uint8Array[] = [Buffer.from([0, 19]), value.subarray(2, 18), appended]
    for (let at = 18; at < value.length; ) {
      const size = Buffer.from(value).readUInt16BE(at)
      fields.push(Buffer.from([0, size + 3]), value.subarray(at + 2, at + 2 + size), appended)
      at += 2 + size
    }
    const found = read({ ...own, value: Buffer.concat(fields) })
    expect(found.problem).toBeUndefined()
    expect(found.backends).toEqual(read({ ...own, value }).backends)
    expect(found.backends).toHaveLength(2)
  })

  test('never throws, and decodes to a size bounded by its input', () => {
    const anyKey = fc.oneof(fc.string(), fc.constant('tcp/named:/web@marathon:80'))
    const anyBytes = fc.oneof(
      fc.uint8Array({ maxLength: 300 }),
      fc
        .tuple(anySet, fc.array(fc.tuple(fc.nat(), fc.nat(255)), { maxLength: 4 }))
        .map(([backends, damages]) => {
          const { value } = written(...backends)
          for (const [at, byte] of damages) value[at % value.length] = byte
          return value
        }),
    )
    fc.assert(
      fc.property(anyKey, anyBytes, (key, value) => {
        const { backends } = parseBackends({ node, key, schema: 1, value })
        expect(backends.length).toBeLessThanOrEqual(value.length / 15)
        for (const { key: each } of backends) expect(each.length).toBeLessThan(1500)
      }),
      { numRuns: 500 },
    )
  })

  test.each([
    ['another layout', { schema: 2 }],
    ['a key that is no VIP', { key: 'tcp/web:80' }],
    ['a key in another writing', { key: 'tcp/named:/web@marathon:080' }],
    ['no header', { value: new Uint8Array() }],
  ])('with %s is rejected', (_, change) => {
    const { backends, problem } = read({ ...written(record()), ...change })
    expect(backends).toEqual([])
    expect(problem?.code).toBe('RECORD_INVALID')
  })

  test('keeps the backends that precede a truncation', () => {
    const { value, ...own } = written(record(), record({ port: port(8081) }))
    const { backends, problem } = read({ ...own, value: value.subarray(0, value.length - 1) })
    expect(backends).toHaveLength(1)
    expect(problem?.code).toBe('RECORD_INVALID')
  })

  test('from a peer has no `local` endpoint and no non-routable address', () => {
    const local = { address: ip('9.0.1.5'), port: port(80) }
    const bad = ['127.0.0.1', '0.0.0.0', '224.0.0.1', '255.255.255.255', '::1', '::', 'ff02::1']
    expect(read(written(record({ local }))).backends).toEqual([foreign(record())])
    for (const address of bad.map(ip)) {
      const hostile = written(record({ address: ip(isIpv4(address) ? '10.0.0.9' : 'fd00::9') }))
      // The address follows the header, the backend's length, its flags and its weight.
      writeIp(address, hostile.value, 18 + 2 + 1 + 2)
      const { backends, problem } = read(hostile)
      expect(backends).toEqual([])
      expect(problem?.message).toContain('1 cannot be used')
    }
  })

  test('of any task that discovery accepts is decoded without an error', () => {
    const unit = fc.constantFrom('a', 'a', '.', '/', '@', '%', ':', '\n', 'é', '😀', '\ud800')
    const anyName = fc.oneof(fc.string({ unit }), fc.string({ unit, maxLength: 600, size: 'max' }))
    const anyAddress = fc
      .constantFrom('10.0.0.1', 'fd00::1', '127.0.0.1', '::', '224.0.0.1')
      .map(ip)
    const anyTask = fc
      .tuple(anyName, anyName, fc.array(anyName), fc.uniqueArray(anyAddress))
      .map(([id, namespace, names, addresses]) => {
        const vips = names.map((name) => `${name}:80`)
        return task({
          id,
          namespace,
          addresses,
          ports: [{ protocol: 'udp', port: port(1), vips }],
        })
      })
    const property = fc.property(anyTask, (each) => {
      const { records } = buildTaskBackends(each, { rules: RULES })
      for (const backends of Map.groupBy(records, vipKeyOf).values()) {
        const { record: own } = encodeBackends(backends)
        if (own === undefined) continue
        expect(read({ ...own, key: Buffer.from(own.key).toString() }).problem).toBeUndefined()
        expect(Buffer.from(own.key).toString()).toBe(own.key)
      }
    })
    fc.assert(property, { numRuns: 500 })
  })

  test('skips duplicates, and backends of a different family than its literal VIP', () => {
    const literal = record({ vip: vip('10.1.2.3'), address: ip('fd00::1') })
    expect(read(written(literal))).toMatchObject({
      backends: [],
      problem: { code: 'RECORD_INVALID' },
    })
    const twice = read(written(record(), record({ weight: 0 })))
    expect(twice.backends).toHaveLength(1)
    expect(twice.problem?.code).toBe('RECORD_INVALID')
  })

  test('reports backends that do not fit', () => {
    const long = encodeBackends([record({ vip: vip(`/${'x'.repeat(600)}`) })])
    expect(long).toMatchObject({ problem: { code: 'RECORD_TOO_LARGE' } })
    expect(long.record).toBeUndefined()
    const many = Array.from({ length: MAX_RECORD_BACKENDS + 2 }, (_, index) =>
      record({ taskKey: taskKeyOf('f', `${index}`) }),
    )
    const { record: own, problem } = encodeBackends(many)
    expect(problem?.message).toContain(`2 of ${MAX_RECORD_BACKENDS + 2} do not fit`)
    expect(own && read(own).problem).toBeUndefined()
    expect(own?.value.length).toBeLessThan(1_048_576)
  })
})

test('decodes no more backends than the peer’s quota has room for', () => {
  const encoded = encodeBackends([1, 2, 3].map((each) => record({ port: port(each) }))).record
  expect(encoded && parseBackends({ ...encoded, node: nodeId(2) }, 2).backends).toHaveLength(2)
})
