import { expect, test } from 'vitest'
import { bindVips } from '../../src/model/vip-binding.ts'
import { port } from '../l4lb/records.ts'

const portsWith = (option: string, value: string) =>
  [
    {
      protocol: 'tcp',
      port: port(80),
      vips: ['/web:80'],
      vipOptions: [{ vip: '/web:80', option, value }],
    },
  ] as const

test.for([
  ['FRAMEWORK', 'shared', ['shared'], false],
  ['FRAMEWORK', 'own,shared', ['own', 'shared'], false],
  ['FRAMEWORK', 'bank', ['own'], true],
  ['FRAMEWORK', 'shared,bank', ['own'], true],
  ['ALGORITHM', 'shared', ['own'], true],
] as const)(
  'the option %s=%s serves the VIP in the namespaces %j',
  ([option, value, namespaces, isReported]) => {
    const vips = bindVips({ ports: portsWith(option, value), namespace: 'own' }, [
      'shared',
    ]).flatMap((each) => each.vips)
    expect(vips.map(({ namespace }) => namespace)).toEqual(namespaces)
    expect(vips.some(({ faults }) => faults)).toBe(isReported)
  },
)

test('tasks of two namespaces that have the same ports serve different VIPs', () => {
  const ports = portsWith('ALGORITHM', 'rr')
  expect(
    ['own', 'bank'].map((namespace) => bindVips({ ports, namespace })[0]?.vips[0]?.namespace),
  ).toEqual(['own', 'bank'])
})
