import { expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { listServers } from '../../../src/config/addresses.ts'
import { composeConfig } from '../../../src/config/config.ts'
import { watchMasterAddresses } from '../../../src/dns/dns.ts'
import { encodePayload } from '../../../src/dns/zones/codec.ts'
import type { Gossip } from '../../../src/gossip/gossip.ts'
import type { HostLink } from '../../../src/kernel/host-links.ts'
import { createLocalAddressTest, readReserved } from '../../../src/l4lb/vips/host-addresses.ts'
import { watchReserved } from '../../../src/l4lb/vips/reserved-addresses.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import type { Member } from '../../../src/model/node.ts'
import { type ClusterRecord, localIdOf, toRecordId } from '../../../src/model/record.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { hostLinks } from '../../kernel/links.ts'
import { waitFor } from '../../wait.ts'
import { ip, nodeId } from '../records.ts'

test('addresses of nodes, containers, masters, ZooKeeper and resolvers are taken while they are theirs', async () => {
  const flags = {
    masters: 'zk://10.50.0.1:2181,[fd50::1]:2181/mesos',
    mesos: 'http://127.0.0.1:5051',
  }
  const config = composeConfig({ environment: {}, flags })
  const { ranges: taken, policy: rules } = await readReserved(
    config.l4lb,
    config.gossip.listen.port,
    [],
  )
  const members: Gossip['members'] = new Table()
  const records: Gossip['records'] = new Table()
  const networks: Table<NetworkName, Network> = new Table()
  const clock = new VirtualClock()
  const links = new Table<string, HostLink>()
  const ctx = testContext(clock)
  watchReserved(ctx, taken, {
    members,
    links,
    networks,
    masters: watchMasterAddresses(ctx.scope, records),
    vtepRanges: [{ base: ip('10.61.0.0'), prefixLength: 20 }],
    resolvers: ['10.50.0.2:53'],
    listServers: () => listServers(config, 'http://[fd50::2]:5050'),
  })
  const [node, network] = [nodeId(7), 'web' as NetworkName]
  const cidr = { base: ip('10.60.0.0'), prefixLength: 16 }
  members.update([[node, { endpoint: { address: ip('10.50.0.3') } } as Member]])
  networks.update([[network, { name: network, ranges: [{ cidr }] } as unknown as Network]])

  const reasons = (...addresses: readonly string[]) =>
    addresses.map((each) => rules.refusalOf(ip(each)))
  const soon = (check: () => void) =>
    waitFor(async () => {
      // Time passes only while both loops sleep, so the periodic refresh is not what detects a change.
      if (clock.sleeperCount === 2 && clock.nowMs() < 9_500) await clock.advance(250)
      check()
    })
  await soon(() =>
    expect(
      reasons('10.50.0.1', 'fd50::1', 'fd50::2', '10.50.0.2', '10.50.0.3', '10.60.1.2'),
    ).toEqual([
      'it belongs to a ZooKeeper server',
      'it belongs to a ZooKeeper server',
      'it belongs to a Mesos master',
      'it belongs to a resolver',
      'it belongs to node 10.50.0.3',
      'it belongs to container network web',
    ]),
  )
  expect(reasons('10.61.0.9')).toEqual(['it belongs to the tunnels between nodes'])
  const addresses = [ip('10.50.0.7'), ip('fd50::7')]
  const report = encodePayload('masters', { kind: 'masters', sinceMs: 1, addresses })
  const id = toRecordId(node, localIdOf(report))
  records.update([[id, { ...report, node } as ClusterRecord]])
  const isMaster = 'it belongs to a Mesos master'
  await soon(() => expect(reasons(...addresses)).toEqual([isMaster, isMaster]))
  records.update([[id, undefined]])
  await soon(() => expect(reasons('10.50.0.7')).toEqual([undefined]))
  members.update([[node, undefined]])
  await soon(() => expect(reasons('10.50.0.3')).toEqual([undefined]))
  networks.update([[network, undefined]])
  await soon(() => expect(reasons('10.60.1.2')).toEqual([undefined]))
})

test('so are broadcasts, metadata servers and the port of gossip', async () => {
  const { l4lb, gossip } = composeConfig({ environment: {}, flags: {} })
  const { ranges: taken, policy: rules } = await readReserved(
    l4lb,
    gossip.listen.port,
    hostLinks({ name: 'lo', isLoopback: true, address: '127.0.0.1/8' }),
  )
  expect(taken.snapshot.rows.get('127.255.255.255/32')?.name).toBe('broadcasts in 127.0.0.0/8')
  expect(rules.refusalOf(ip('fd00:ec2::254'))).toContain('metadata')
  expect(rules.refusalOf(ip('10.50.0.9'), 62501)).toBe('nodes gossip on port 62501')
  expect(rules.refusalOf(ip('10.50.0.9'), 80)).toBeUndefined()
})

test('the role of a link, and not its name, decides who may use its subnet', async () => {
  const flags = { 'vip-allow': '10.71.0.9/32,10.72.0.9/32' }
  const { l4lb, gossip } = composeConfig({ environment: {}, flags })
  const links = hostLinks(
    { name: 'br-lan', kind: 'bridge', address: '10.71.0.1/24', ports: [{ name: 'eth1' }] },
    { name: 'shop', kind: 'bridge', address: '10.72.0.1/24' },
    { name: 'wg0', kind: 'wireguard', address: '10.73.0.1/24' },
  )
  const { policy } = await readReserved(l4lb, gossip.listen.port, links)
  expect(policy.refusalOf(ip('10.71.0.9'))).toBeUndefined()
  expect(policy.refusalOf(ip('10.72.0.9'))).toBe('it belongs to the containers on shop')
  const isBackend = (text: string) => !policy.backendRefusalOf(ip(text), ip('10.0.0.1'))
  expect(['10.71.0.8', '10.72.0.8', '10.73.0.8'].filter(isBackend)).toEqual(['10.72.0.8'])
})

test('the VIPs of dcos-net and the addresses of a link that is down are not reserved', async () => {
  const links = hostLinks(
    { name: 'minuteman', kind: 'dummy', address: '10.71.0.1/32' },
    { name: 'eth1', isUp: false, address: '10.72.0.1/24' },
    { name: 'eth2', address: '10.73.0.1/24' },
  )
  const { policy } = await readReserved({ ranges: [], allowed: [] }, 62501, links)
  expect(
    ['10.71.0.1', '10.72.0.1', '10.73.0.1'].filter((each) => policy.refusalOf(ip(each))),
  ).toEqual(['10.73.0.1'])
})

test('the host and its containers are local, and its neighbours are not', () => {
  const isLocal = createLocalAddressTest(
    hostLinks(
      { name: 'eth1', address: '10.71.0.1/24' },
      { name: 'shop', kind: 'bridge', address: '10.72.0.1/24' },
    ),
  )
  const addresses = ['10.71.0.1', '10.71.0.2', '10.72.0.2'].map(ip)
  expect(addresses.filter((each) => isLocal(each, ip('10.0.0.1')))).toEqual([
    '10.71.0.1',
    '10.72.0.2',
  ])
  expect(isLocal(ip('10.72.0.2'), ip('10.72.0.1'))).toBe(false)
})
