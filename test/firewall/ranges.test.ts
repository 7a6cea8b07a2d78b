import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { Scope } from '../../src/base/scope.ts'
import { Table } from '../../src/base/table.ts'
import { watchBridgeBackends, watchTraffic } from '../../src/firewall/rules.ts'
import type { BackendRecord, BackendRecordKey } from '../../src/model/backend.ts'
import type { RangeInUse } from '../../src/model/cidr.ts'
import type { Network, NetworkName } from '../../src/model/network.ts'
import { formatEndpoint, type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { testScope } from '../context.ts'
import { projectNetwork } from '../dns/project-network.ts'
import { ip, port, record } from '../l4lb/records.ts'
import { service, servicesOf } from '../l4lb/services.ts'
import { cidr } from '../overlay/cluster.ts'

test('a VIP range that the host starts to use is closed, except for the ports of its VIPs', () => {
  const scope = new Scope(() => expect.unreachable())
  onTestFinished(() => scope.close())
  const vip: Service = { protocol: 'tcp', address: ip('11.1.0.1'), port: port(80), backends: [] }
  const services = new Table<ServiceKey, Service>()
  services.replace(new Map([[serviceKeyOf(vip), vip]]))
  const rangesInUse = new Table<string, RangeInUse>()
  const vipRanges = [cidr('11.0.0.0/8')]
  const onChange = vi.fn()
  const read = watchTraffic(
    scope,
    { services, backends: new Table(), vipRanges, rangesInUse, bridges: [] },
    onChange,
  )
  expect(read()).toMatchObject({ vipRanges, endpoints: [] })
  onChange.mockClear()

  const subnet = { name: 'the subnet of eth0', cidr: cidr('11.5.0.0/24'), kind: 'uplink' } as const
  rangesInUse.replace(new Map([['11.5.0.0/24', subnet]]))
  expect(read()).toMatchObject({ vipRanges: [], endpoints: [vip] })
  expect(onChange).toHaveBeenCalled()
})

describe('the host’s firewall', () => {
  function watch() {
    const tables = {
      services: new Table<ServiceKey, Service>(),
      backends: new Table<BackendRecordKey, BackendRecord>(),
      networks: new Table<NetworkName, Network>(),
    }
    const [scope, ignore] = [testScope(), () => undefined]
    const read = watchTraffic(
      scope,
      { ...tables, vipRanges: [cidr('11.0.0.0/8')], bridges: ['m-'] },
      ignore,
    )
    return { tables, read, readBridged: watchBridgeBackends(scope, tables.backends, ignore) }
  }

  test.for<[string, Partial<BackendRecord>, string[], string[]]>([
    ['on the host', {}, [], []],
    ['on the overlay', { address: ip('10.56.0.2') }, [], []],
    ['on another network', { address: ip('192.168.0.2') }, ['192.168.0.2:8080'], []],
    [
      'with a mapped port',
      { local: { address: ip('172.17.0.2'), port: port(80) } },
      ['10.0.0.1:8080'],
      ['172.17.0.2:80'],
    ],
    [
      'for this host only',
      { address: ip('172.17.0.2'), isHostLocal: true },
      [],
      ['172.17.0.2:8080'],
    ],
  ])('opens no more than a backend %s needs, while it exists', ([, fields, forwarded, bridged]) => {
    const { tables, read, readBridged } = watch()
    const [network, backend] = [projectNetwork('shop', '10.56.0.0'), record(fields)]
    const open = () => [read().endpoints, readBridged()].map((list) => list.map(formatEndpoint))
    tables.networks.update([[network.name, network]])
    tables.backends.update([[backend.key, backend]])
    expect(open()).toEqual([forwarded, bridged])
    tables.backends.update([[backend.key, undefined]])
    expect(open()).toEqual([[], []])
  })

  test('opens a literal VIP, and leaves a published port to its own rules', () => {
    const { tables, read } = watch()
    const literal = service('tcp/10.1.2.3/80')
    tables.services.replace(
      servicesOf(literal, { ...service('tcp/10.0.0.1/80'), aliasOf: literal }),
    )
    expect(read()).toMatchObject({
      endpoints: [literal],
      literalVips: [literal],
      routedBackends: [],
    })
  })

  test.for(['services', 'backends', 'networks'] as const)(
    'is not closed before the %s are known',
    (missing) => {
      const { tables, read } = watch()
      for (const [name, table] of Object.entries(tables)) table.update([], name !== missing)
      expect(read()).toMatchObject({
        isComplete: false,
        bridges: missing === 'networks' ? ['m-'] : [],
      })
      tables[missing].update([], true)
      expect(read()).toMatchObject({ isComplete: true, bridges: [], vipRanges: [] })
    },
  )
})
