/** Calls the IPAM driver as Docker does, without running Docker. */
import { request } from 'node:http'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { beforeEach, expect, test } from 'vitest'
import { startDockerIpamDriver } from '../../src/cni/docker-ipam.ts'
import type { Attachment } from '../../src/model/attachment.ts'
import { blockOf, DCOS, tableOfBlocks } from '../overlay/cluster.ts'
import { openAddresses } from './calls.ts'

let attachments: () => readonly Attachment[]
let socketPath: string
let isContainerRunning: boolean

beforeEach(async () => {
  const { directory, ctx, addresses, ...open } = openAddresses()
  attachments = open.attachments
  socketPath = join(directory, 'plugins/navstar.sock')
  const leases = tableOfBlocks([blockOf(DCOS, 1)])
  isContainerRunning = false
  const isOnBridge = async () => isContainerRunning
  ctx.scope.own(await startDockerIpamDriver(ctx.log, socketPath, { addresses, leases, isOnBridge }))
})

async function call(method: string, body?: object): Promise<Record<string, unknown>> {
  const { promise, resolve, reject } = Promise.withResolvers<string>()
  const sent = request({ socketPath, path: `/${method}`, method: 'POST' }, (response) =>
    resolve(text(response)),
  )
  sent.once('error', reject)
  sent.end(body && JSON.stringify(body))
  return JSON.parse(await promise) as Record<string, unknown>
}

const [IPV4_POOL, IPV6_POOL] = ['dcos/4/9.0.1.0/24', 'dcos/6/fd01:b:0:0:1::/80']
const MAC = { 'com.docker.network.endpoint.macaddress': '02:42:09:00:01:02' }

test('allocates the pool of the network and one address of each family', async () => {
  expect(await call('Plugin.Activate')).toEqual({ Implements: ['IpamDriver'] })
  expect(await call('IpamDriver.GetCapabilities')).toMatchObject({ RequiresMACAddress: true })
  const shared = { AddressSpace: 'navstar', SubPool: '', Options: { network: 'dcos' } }
  const pools = [
    await call('IpamDriver.RequestPool', { ...shared, Pool: '9.0.1.0/24', V6: false }),
    await call('IpamDriver.RequestPool', { ...shared, Pool: 'fd01:b:0:0:1::/80', V6: true }),
  ]
  expect(pools).toMatchObject([
    { PoolID: 'dcos/4/9.0.1.0/24', Pool: '9.0.1.0/24' },
    { PoolID: 'dcos/6/fd01:b:0:0:1::/80', Pool: 'fd01:b:0:0:1::/80' },
  ])
  const gateway = {
    PoolID: IPV4_POOL,
    Options: { RequestAddressType: 'com.docker.network.gateway' },
  }
  expect(await call('IpamDriver.RequestAddress', gateway)).toMatchObject({ Address: '9.0.1.1/24' })
  const given = [
    await call('IpamDriver.RequestAddress', { PoolID: IPV4_POOL, Address: '', Options: MAC }),
    await call('IpamDriver.RequestAddress', { PoolID: IPV6_POOL, Address: '', Options: MAC }),
  ]
  expect(given).toMatchObject([{ Address: '9.0.1.2/24' }, { Address: 'fd01:b::1:0:0:2/80' }])
  expect(attachments()).toHaveLength(1)
  for (const [PoolID, Address] of [
    [IPV4_POOL, '9.0.1.2'],
    [IPV6_POOL, 'fd01:b::1:0:0:2'],
  ]) {
    expect(await call('IpamDriver.ReleaseAddress', { PoolID, Address })).toEqual({})
  }
  expect(attachments()).toHaveLength(0)
})

const requestAddress = (PoolID: string, Address = '') =>
  call('IpamDriver.RequestAddress', { PoolID, Address, Options: MAC })
const listLeasedAddresses = () =>
  attachments().flatMap(({ attached }) => attached.map(({ address }) => address))

test.for([
  ['', '9.0.1.2'],
  ['9.0.1.50', '9.0.1.50'],
])('a fixed IPv6 address keeps the lease of the IPv4 address %j', async ([requested, ipv4]) => {
  await requestAddress(IPV4_POOL, requested)
  await requestAddress(IPV6_POOL, 'fd01:b::1:0:0:77')
  expect(listLeasedAddresses()).toEqual([ipv4, 'fd01:b::1:0:0:77'])
})

test('refuses the MAC address of a running container, and leaves its lease alone', async () => {
  await requestAddress(IPV4_POOL)
  isContainerRunning = true
  for (const address of ['', '9.0.1.50'])
    expect(await requestAddress(IPV4_POOL, address)).toEqual({
      Error: expect.stringContaining('a running container has the same MAC address'),
    })
  expect(listLeasedAddresses()).toContain('9.0.1.2')
  isContainerRunning = false
  expect(await requestAddress(IPV4_POOL)).toMatchObject({ Address: '9.0.1.2/24' })
})

test.for([
  ['a subnet that is not the node’s', 'RequestPool', { Pool: '9.0.9.0/24' }, '9.0.1.0/24'],
  ['no subnet', 'RequestPool', { Pool: '' }, '--subnet 9.0.1.0/24'],
  ['an unknown network', 'RequestPool', { Options: { network: 'x' } }, 'NETWORK_UNKNOWN'],
  [
    'a pool whose subnet the node has lost',
    'RequestAddress',
    { PoolID: 'dcos/4/9.0.9.0/24', Options: MAC },
    '9.0.9.0/24 no longer belongs to this node',
  ],
  ['no MAC address', 'RequestAddress', { PoolID: IPV4_POOL }, 'macaddress'],
  [
    'an address of elsewhere',
    'RequestAddress',
    { PoolID: IPV4_POOL, Address: '9.2.0.1', Options: MAC },
    'ADDRESS_OUTSIDE',
  ],
  ['an unknown method', 'Dance', {}, 'no such method'],
] as const)('rejects %s with an explanation', async ([, method, body, words]) => {
  expect(await call(`IpamDriver.${method}`, body)).toEqual({
    Error: expect.stringContaining(words),
  })
  expect(attachments()).toHaveLength(0)
})
