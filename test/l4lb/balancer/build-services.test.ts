import { describe, expect, test } from 'vitest'
import { buildServices } from '../../../src/l4lb/balancer/desired-state.ts'
import type { BackendRecord } from '../../../src/model/backend.ts'
import { parseZone } from '../../../src/model/node.ts'
import { type DrainReason, formatEndpoint } from '../../../src/model/vip.ts'
import { ip, nodeId, port, record, vip } from '../records.ts'

const nodeIp = ip('10.0.0.1')

function addressOf(name: string, family: 4 | 6) {
  if (name !== 'web.marathon') return undefined
  return ip(family === 4 ? '11.0.0.37' : 'fd01:c::37')
}

/** Formats each service as its key, followed by its endpoints and their weights. */
function desired(...records: readonly BackendRecord[]): Record<string, string[]> {
  const services = buildServices(records, addressOf, { nodeIp })
  return Object.fromEntries(
    [...services].map(([key, { backends }]) => [
      key,
      backends.map((backend) => `${formatEndpoint(backend)} x${backend.weight}`),
    ]),
  )
}

describe('desired services', () => {
  test.for<[DrainReason[], string]>([
    [['killing', 'starting', 'unbound'], '010'],
    [['killing', 'unchecked', 'unbound'], '100'],
    [['stalled', 'unhealthy', 'unbound'], '101'],
    [['standby', 'unhealthy', 'unchecked'], '000'],
  ])('without an active backend use the best last resorts of %s', ([reasons, expected]) => {
    const records = reasons.map((drainReason, at) =>
      record({ port: port(8001 + at), weight: 0, drainReason }),
    )
    const weightsOf = (all: BackendRecord[]) =>
      desired(...all)
        ['tcp/11.0.0.37/80']?.map((each) => each.at(-1))
        .join('')
    expect(weightsOf(records)).toBe(expected)
    expect(weightsOf([...records, record()])).toBe('0001')
  })

  test('are one per address, port and protocol', () => {
    expect(
      desired(
        record(),
        record({ protocol: 'udp' }),
        record({ vipPort: port(443) }),
        record({ address: ip('fd00::1') }),
        record({ vip: vip('10.1.2.3') }),
      ),
    ).toEqual({
      'tcp/11.0.0.37/80': ['10.0.0.1:8080 x1'],
      'udp/11.0.0.37/80': ['10.0.0.1:8080 x1'],
      'tcp/11.0.0.37/443': ['10.0.0.1:8080 x1'],
      'tcp/fd01:c::37/80': ['[fd00::1]:8080 x1'],
      'tcp/10.1.2.3/80': ['10.0.0.1:8080 x1'],
    })
  })

  test('have sorted backends, with the highest weight for a duplicate endpoint', () => {
    const other = { address: ip('10.0.0.2') }
    const records = [
      record({ ...other, weight: 0 }),
      record(),
      record({ ...other, weight: 1 }),
      record({ weight: 0 }),
    ]
    const expected = { 'tcp/11.0.0.37/80': ['10.0.0.1:8080 x1', '10.0.0.2:8080 x1'] }
    expect(desired(...records)).toEqual(expected)
    expect(desired(...records.toReversed())).toEqual(expected)
  })

  test('bypass the port mapping only for backends on this node', () => {
    const local = { address: ip('9.0.1.5'), port: port(80) }
    const here = record({ port: port(31000), local })
    const there = record({
      address: ip('10.0.0.2'),
      nodeIp: ip('10.0.0.2'),
      port: port(31000),
    })
    expect(desired(here, there)).toEqual({
      'tcp/11.0.0.37/80': ['10.0.0.2:31000 x1', '9.0.1.5:80 x1'],
    })
  })

  test.each([
    ['x1? x1', ['x0', 'x1']],
    ['x1? x0', ['x1', 'x0']],
    ['x1? x0?', ['x1', 'x0']],
    ['x1? x1?', ['x1', 'x1']],
    ['x1 x1', ['x1', 'x1']],
  ])('with backends %s (suspect ones marked) send connections to %j', (given, expected) => {
    const records = given.split(' ').map((text, index) =>
      record({
        address: ip(`10.0.0.${index + 1}`),
        weight: Number(text[1]),
        ...(text.endsWith('?') && { reachability: 'suspect' }),
      }),
    )
    const weights = desired(...records)['tcp/11.0.0.37/80']?.map((each) => each.split(' ')[1])
    expect(weights).toEqual(expected)
  })

  test.each([
    ['killing', ['x1']],
    ['killing unhealthy', ['x1', 'x0']],
    ['killing none', ['x0', 'x1']],
    ['unhealthy', ['x0']],
  ])('whose tasks drain because of %s send connections to %j', (given, expected) => {
    const records = given.split(' ').map((reason, index) =>
      record({
        address: ip(`10.0.0.${index + 1}`),
        ...(reason === 'none' ? {} : { weight: 0, drainReason: reason as DrainReason }),
      }),
    )
    const weights = desired(...records)['tcp/11.0.0.37/80']?.map((each) => each.split(' ')[1])
    expect(weights).toEqual(expected)
  })

  test.each([
    ['dead none', ['2 x1']],
    ['dead dead', ['1 x1', '2 x1']],
    ['dead suspect', ['2 x1']],
    ['dead killing', ['2 x1']],
    ['dead unhealthy', ['1 x1', '2 x0']],
    ['closed none', ['2 x1']],
    ['closed dead', ['2 x1']],
    ['closed', []],
  ])('with backends that are %s keep the backends %j', (given, expected) => {
    const variants: Record<string, Partial<BackendRecord>> = {
      dead: { reachability: 'dead' },
      suspect: { reachability: 'suspect' },
      closed: { reachability: 'closed' },
      killing: { weight: 0, drainReason: 'killing' },
      unhealthy: { weight: 0, drainReason: 'unhealthy' },
    }
    const records = given
      .split(' ')
      .map((name, index) => record({ address: ip(`10.0.0.${index + 1}`), ...variants[name] }))
    const backends = desired(...records)['tcp/11.0.0.37/80']
    expect(backends?.map((each) => each.replace(/10\.0\.0\.(\d):8080/, '$1'))).toEqual(expected)
  })

  test('avoid suspect nodes per family, and keep an endpoint that a live node also publishes', () => {
    const suspect = record({ address: ip('fd00::2'), reachability: 'suspect' })
    const known = { node: nodeId(2), reachability: 'suspect' } as const
    expect(desired(record(), record(known), suspect)).toEqual({
      'tcp/11.0.0.37/80': ['10.0.0.1:8080 x1'],
      'tcp/fd01:c::37/80': ['[fd00::2]:8080 x1'],
    })
  })
})

describe('a service that prefers nearby backends', () => {
  const zone = parseZone('hall-1')
  const far = { nodeIp: ip('10.0.0.9'), address: ip('10.0.0.9') }

  function nearOf(record: BackendRecord): string | undefined {
    const [service] = buildServices([record], addressOf, {
      nodeIp,
      zone,
    }).values()
    return service?.backends[0]?.near
  }

  test('marks the backends on this node and in its zone', () => {
    const options = { locality: 'node' } as const
    expect(nearOf(record({ options }))).toBe('node')
    expect(nearOf(record({ options, ...far, ...(zone && { zone }) }))).toBe('zone')
    expect(nearOf(record({ options, ...far }))).toBeUndefined()
  })

  test('is the only kind of service with such marks', () => {
    expect(nearOf(record())).toBeUndefined()
    expect(nearOf(record({ options: { locality: 'none' } }))).toBeUndefined()
  })
})
