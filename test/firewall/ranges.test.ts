import { expect, onTestFinished, test, vi } from 'vitest'
import { Scope } from '../../src/base/scope.ts'
import { Table } from '../../src/base/table.ts'
import { watchTraffic } from '../../src/firewall/rules.ts'
import type { RangeInUse } from '../../src/model/cidr.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { ip, port } from '../l4lb/records.ts'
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
