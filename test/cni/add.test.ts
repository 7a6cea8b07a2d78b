import { describe, expect, test } from 'vitest'
import { createCniFixture } from './calls.ts'

const DNS = { nameservers: ['198.51.100.1'] }
const FAMILIES = {
  ip4: {
    ip: '9.0.1.2/24',
    gateway: '9.0.1.1',
    routes: [{ dst: '0.0.0.0/0', gw: '9.0.1.1' }],
  },
  ip6: {
    ip: 'fd01:b::1:0:0:2/80',
    gateway: 'fd01:b::1:0:0:1',
    routes: [{ dst: '::/0', gw: 'fd01:b::1:0:0:1' }],
  },
}
const LISTS = {
  interfaces: [
    { name: 'm-dcos' },
    { name: 'nv-c1' },
    { name: 'eth0', mac: '02:6e:09:00:01:02', sandbox: '/run/netns/c1' },
  ],
  ips: [
    { interface: 2, address: '9.0.1.2/24', gateway: '9.0.1.1' },
    { interface: 2, address: 'fd01:b::1:0:0:2/80', gateway: 'fd01:b::1:0:0:1' },
  ],
  routes: [{ dst: '0.0.0.0/0' }, { dst: '::/0' }],
}
const TAGGED = {
  ...LISTS,
  ips: LISTS.ips.map((ip, index) => ({ version: index === 0 ? '4' : '6', ...ip })),
}

describe('ADD returns the result format of the configured cniVersion:', () => {
  test.for([
    [undefined, FAMILIES],
    ['0.1.0', FAMILIES],
    ['0.2.0', FAMILIES],
    ['0.3.0', TAGGED],
    ['0.3.1', TAGGED],
    ['0.4.0', TAGGED],
    ['1.0.0', LISTS],
    ['1.1.0', LISTS],
  ] as const)('%s', async ([cniVersion, expected]) => {
    const { ask } = await createCniFixture()
    const configuration = { cniVersion, name: 'dcos', type: 'navstar-cni', dns: DNS }
    const answer = await ask({ verb: 'ADD', configuration })
    const version = cniVersion === undefined ? {} : { cniVersion }
    expect(answer.result).toEqual({ ...version, ...expected, dns: DNS })
    expect(answer.wiring).toEqual({
      bridge: 'm-dcos',
      mac: '02:6e:09:00:01:02',
      addresses: [
        { address: '9.0.1.2', prefixLength: 24, gateway: '9.0.1.1' },
        { address: 'fd01:b::1:0:0:2', prefixLength: 80, gateway: 'fd01:b::1:0:0:1' },
      ],
    })
  })
})

describe('ADD', () => {
  test('returns the same addresses when a container is attached again', async () => {
    const { ask, attachments } = await createCniFixture()
    const call = { verb: 'ADD', configuration: { name: 'dcos', type: 'navstar-cni' } }
    const first = await ask(call)
    expect(await ask(call)).toEqual(first)
    expect(attachments()).toHaveLength(1)
  })

  test('returns only addresses when called as an IPAM plugin', async () => {
    const { ask } = await createCniFixture()
    const ipam = { type: 'navstar-cni', network: 'dcos' }
    const configuration = { cniVersion: '1.0.0', name: 'lab', type: 'bridge', ipam }
    const answer = await ask({ verb: 'ADD', configuration })
    const ips = LISTS.ips.map(({ interface: _, ...ip }) => ip)
    expect(answer).toEqual({
      kind: 'done',
      result: { cniVersion: '1.0.0', ips, routes: LISTS.routes },
    })
  })

  test('extends the result of earlier plugins in the chain', async () => {
    const { ask } = await createCniFixture()
    const prevResult = {
      interfaces: [{ name: 'lan0', sandbox: '/run/netns/c1' }],
      ips: [{ interface: 0, address: '10.1.0.5/16' }],
      dns: DNS,
    }
    const configuration = { cniVersion: '1.1.0', name: 'dcos', type: 'navstar-cni', prevResult }
    const { result } = await ask({ verb: 'ADD', configuration })
    expect(result).toEqual({
      cniVersion: '1.1.0',
      interfaces: [...prevResult.interfaces, ...LISTS.interfaces],
      ips: [...prevResult.ips, ...LISTS.ips.map((ip) => ({ ...ip, interface: 3 }))],
      routes: LISTS.routes,
      dns: DNS,
    })
  })

  test('applies the NetworkInfo that Mesos passes', async () => {
    const containerId = 'parent-1.nested-2'
    const { ask, attachments } = await createCniFixture()
    const info = {
      name: 'dcos',
      ip_addresses: [{ protocol: 'IPv4' }, { protocol: 'IPv4', ip_address: '9.0.1.77' }],
      port_mappings: [{ protocol: 'tcp', host_port: 16424, container_port: 10080 }],
      labels: { labels: [{ key: 'team', value: 'blue' }] },
    }
    const args = { 'org.apache.mesos': { network_info: info } }
    const configuration = { args, name: 'dcos', type: 'navstar-cni' }
    const answer = await ask({ verb: 'ADD', configuration, containerId })
    expect(answer.result).toMatchObject({ ip4: { ip: '9.0.1.77/24' } })
    expect(attachments()).toMatchObject([
      {
        runtime: 'mesos',
        containerId,
        portMappings: [{ protocol: 'tcp', hostPort: 16424, containerPort: 10080 }],
        labels: { team: 'blue' },
      },
    ])
  })

  test('takes addresses and ports from capabilities, arguments and CNI_ARGS', async () => {
    const mapping = { hostPort: 8080, containerPort: 80, protocol: 'udp', hostIP: '10.0.0.1' }
    const fromNomad = { HostPort: 8080, ContainerPort: 80, Protocol: 'udp', HostIP: '10.0.0.1' }
    const cases = [
      [{ runtimeConfig: { ips: ['9.0.1.9/24'], portMappings: [mapping] } }, ''],
      [{ runtimeConfig: { ips: ['9.0.1.9/24'], portMappings: [fromNomad] } }, ''],
      [{ args: { cni: { ips: ['9.0.1.9'] } } }, ''],
      [{}, 'IgnoreUnknown=1;IP=9.0.1.9;K8S_POD_NAME=x'],
    ] as const
    for (const [more, args] of cases) {
      const { ask, attachments } = await createCniFixture()
      const configuration = { cniVersion: '1.0.0', name: 'dcos', type: 'navstar-cni', ...more }
      const { result } = await ask({ verb: 'ADD', configuration, args })
      expect(result?.['ips']).toMatchObject([{ address: '9.0.1.9/24' }, {}])
      const [attachment] = attachments()
      const expected = { protocol: 'udp', hostPort: 8080, containerPort: 80, hostIp: '10.0.0.1' }
      expect(attachment?.portMappings).toEqual('runtimeConfig' in more ? [expected] : [])
    }
  })
})
