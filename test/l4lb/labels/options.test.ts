import { describe, expect, test } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import { bindVips, parseVipOptionLabels } from '../../../src/model/vip-binding.ts'
import { port } from '../records.ts'

function parse(...labels: readonly (readonly [option: string, value: string])[]) {
  const found = labels.map(([option, value]) => ({ vip: '/web:80', option, value }))
  const { options, faults } = parseVipOptionLabels(found, '/web:80')
  return {
    options,
    problems: faults.map(
      ({ code, ...fault }) => `${code} ${new NavstarError(code, fault).message}`,
    ),
  }
}

describe('options of a VIP', () => {
  test.each([
    ['ALGORITHM', 'p2c-ewma', { algorithm: 'p2c-ewma' }],
    ['algorithm', ' Maglev ', { algorithm: 'maglev' }],
    ['AFFINITY', '300', { affinitySeconds: 300 }],
    ['AFFINITY', '5m', { affinitySeconds: 300 }],
    ['DRAIN', 'graceful', { drain: 'graceful' }],
    ['DRAIN', 'reset', { drain: 'reset' }],
    ['DRAIN', '30s', { drain: 30 }],
    ['LOCALITY', 'node', { locality: 'node' }],
    ['SLOW_START', '1h', { slowStartSeconds: 3600 }],
  ])('%s: %s', (option, value, options) => {
    expect(parse([option, value])).toEqual({ options, problems: [] })
  })

  test.each([
    ['ALGORITHM', 'fastest', 'random, rr, least-conn, p2c-ewma, maglev'],
    ['AFFINITY', '8d', 'at most 7d'],
    ['AFFINITY', '0', 'a time such as'],
    ['AFFINITY', '-1', 'a time such as'],
    ['DRAIN', 'later', 'graceful, reset'],
    ['LOCALITY', '', 'node, zone, none'],
    ['COLOUR', 'red', 'options are ALGORITHM'],
    ['CONSTRUCTOR', 'red', 'options are ALGORITHM'],
  ])('%s: %s is reported', (option, value, expected) => {
    const { options, problems } = parse([option, value])
    expect(options).toEqual({})
    expect(problems).toHaveLength(1)
    expect(problems[0]).toContain('VIP_OPTION_INVALID')
    expect(problems[0]).toContain(expected)
  })

  test('an invalid option does not affect the valid ones', () => {
    const { options, problems } = parse(['DRAIN', '?'], ['ALGORITHM', 'rr'])
    expect(options).toEqual({ algorithm: 'rr' })
    expect(problems).toHaveLength(1)
  })

  test('an unknown option is reported, and the task keeps its VIP', () => {
    const vipOptions = [{ vip: '/web:80', option: 'CONNECTION_LIMIT', value: '5' }]
    const ports = [{ protocol: 'tcp', port: port(8080), vips: ['/web:80'], vipOptions }] as const
    expect(bindVips({ ports, namespace: 'marathon' })[0]?.vips).toMatchObject([
      { target: { port: 80 }, faults: [{ code: 'VIP_OPTION_INVALID' }] },
    ])
  })

  test('two different values for one option conflict, but a repeated value does not', () => {
    expect(parse(['DRAIN', '1s'], ['drain', '1s']).options).toEqual({ drain: 1 })
    const { options, problems } = parse(['DRAIN', '1s'], ['drain', '2s'])
    expect(options).toEqual({})
    expect(problems[0]).toContain("it is both '1s' and '2s'")
  })
})
