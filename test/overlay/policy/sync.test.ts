import { describe, expect, test, vi } from 'vitest'
import { ifnameToHex } from '../../../src/kernel/nftables-sets.ts'
import type { RangeInUse } from '../../../src/model/cidr.ts'
import type { Network } from '../../../src/model/network.ts'
import type { Port } from '../../../src/model/port.ts'
import { isClosed, type PolicyInputs, snapshotPolicy } from '../../../src/overlay/policy/model.ts'
import { PolicySync } from '../../../src/overlay/policy/sync.ts'
import { hostLinks } from '../../kernel/links.ts'
import { ip } from '../../l4lb/records.ts'
import { cidr, DCOS, nodeIdOf, peerOf } from '../cluster.ts'
import {
  createInputs,
  createKernel,
  linkOf,
  ONE,
  runRound,
  tableOfAttachments,
} from '../fake-host.ts'
import { attachment, network } from './facts.ts'

const [POLICY, GUARD] = ['navstar-overlay', 'navstar-forwarding']
const [FORWARD, LOCALNET] = ['ipv4/ip_forward', 'ipv4/conf/m-one/route_localnet']
const RESOLVER = attachment('dns', '9.1.1.2', [
  { protocol: 'udp', hostPort: 53 as Port, containerPort: 53 as Port },
])

function createHost(sysctls: Record<string, string> = { [FORWARD]: '1' }) {
  const links = [linkOf(2, 'vtep1024', { kind: 'vxlan' }), linkOf(3, 'm-one', { kind: 'bridge' })]
  const [kernel, inputs] = [createKernel(links, sysctls), createInputs()]
  const restart = () => new PolicySync(kernel, inputs, () => undefined)
  const keysOf = async (table: string, set: string, keyLength: number) =>
    Buffer.from((await kernel.nftables.elements({ table, set, keyLength, valueLength: 0 })).keys)
  /** Returns the numbers of the nodes whose tunnel packets are accepted. */
  const admitted = async () =>
    [...(await keysOf(POLICY, 'nodes4', 4))].filter((_, at) => at % 4 === 3).sort()
  const settings = async () => Object.fromEntries(await kernel.sysctls.read([FORWARD, LOCALNET]))
  return { ...kernel, inputs, sync: restart(), restart, keysOf, admitted, settings }
}

describe('the table', () => {
  test.for(['networks', 'ownSubnets', 'attachments'] as const)(
    'is deleted with the last network, but only once %s is complete',
    async (table) => {
      const { nftables, inputs, sync, restart } = createHost()
      await runRound(restart())
      inputs.networks.replace(new Map())
      inputs[table].update([], false)
      expect([await runRound(sync), nftables.tableNames]).toEqual([[], [POLICY]])
      inputs[table].update([], true)
      await sync.apply(sync.plan())
      expect(nftables.tableNames).toEqual([])
    },
  )

  test('admits the peers of existing tunnels only until the peers are complete', async () => {
    const { routes, inputs, sync, restart, admitted } = createHost()
    const entryOf = (number: number, linkIndex: number, isForwarding: boolean) => ({
      linkIndex,
      address: peerOf(number).nodeIp,
      state: 0x80,
      isForwarding,
    })
    routes.edit({ neighbours: [entryOf(3, 2, true), entryOf(4, 2, false), entryOf(5, 1, true)] })
    inputs.peers.update([], false)
    await runRound(restart())
    routes.edit({ neighbours: [] })
    await runRound(sync)
    expect(await admitted()).toEqual([2, 3])
    inputs.peers.update([], true)
    await sync.apply(sync.plan())
    expect(await admitted()).toEqual([2])
  })

  test('admits new peers between rounds in a cluster of more than 200', async () => {
    const { inputs, sync, admitted } = createHost()
    await runRound(sync)
    const peers = Array.from({ length: 201 }, (_, at) => peerOf(at + 2, []))
    inputs.peers.update(peers.map((peer) => [peer.node, peer]))
    await Promise.all([3, 4].map((number) => sync.admitNodes([nodeIdOf(999), nodeIdOf(number)])))
    await sync.admitNodes([nodeIdOf(5)])
    expect(await admitted()).toEqual([2, 3, 4, 5])
  })

  test.for([POLICY, GUARD])(
    '%s is restored after its deletion, also by a later daemon',
    async (table) => {
      const { nftables, sync, restart } = createHost({ [FORWARD]: '0' })
      await runRound(restart())
      expect([await runRound(sync), await sync.audit()]).toEqual([[], true])
      await nftables.transaction([{ kind: 'deleteTable', table }])
      expect(await sync.audit()).toBe(false)
      await sync.apply(sync.plan())
      expect(nftables.tableNames).toContain(table)
      await nftables.transaction([{ kind: 'deleteTable', table }])
      sync.invalidateTable()
      await runRound(sync)
      expect(nftables.tableNames).toContain(table)
    },
  )
})

describe('forwarding', () => {
  test.for([POLICY, GUARD])(
    'and route_localnet stay off while %s cannot be written',
    async (table) => {
      const { nftables, sync, settings } = createHost({ [FORWARD]: '0', [LOCALNET]: '0' })
      const transaction = nftables.transaction.bind(nftables)
      nftables.transaction = (operations) =>
        operations.some((each) => each.table === table)
          ? Promise.reject(new Error('ENOMEM'))
          : transaction(operations)
      await sync.observe()
      expect(await sync.apply(sync.plan())).toHaveLength(1)
      expect(await settings()).toEqual({ [FORWARD]: '0', [LOCALNET]: '0' })
      nftables.transaction = transaction
      await runRound(sync)
      expect([await settings(), sync.plan()]).toEqual([{ [FORWARD]: '1', [LOCALNET]: '1' }, []])
    },
  )

  test.for(['0', '1'])(
    'from an uplink is restricted unless the operator had enabled it there (%s)',
    async (value) => {
      const { sync, keysOf } = createHost({ [FORWARD]: '0', 'ipv4/conf/eth0/forwarding': value })
      await runRound(sync)
      expect((await keysOf(GUARD, 'external', 16)).toString('hex')).toBe(ifnameToHex('eth0'))
      expect((await keysOf(GUARD, 'routed', 20)).includes('eth0')).toBe(value === '1')
      expect(await keysOf(GUARD, 'bridged', 32)).toHaveLength(0)
    },
  )

  test.for([
    ['0', '1', '2'],
    ['0', '0', '0'],
    ['1', '1', '1'],
  ] as const)(
    'of IPv6, found at %s, takes an uplink’s accept_ra from %s to %s, and turns off that of a bridge',
    async ([forwarding, found, expected]) => {
      const [all, uplink, bridge] = [
        'ipv6/conf/all/forwarding',
        'ipv6/conf/eth0/accept_ra',
        'ipv6/conf/m-one/accept_ra',
      ]
      const { sysctls, nftables, inputs, sync } = createHost({
        [all]: forwarding,
        [uplink]: found,
        [bridge]: '1',
      })
      inputs.networks.update([
        [ONE.name, { ...DCOS, name: ONE.name }],
        [DCOS.name, network('dcos', '10.7.0.0/16')],
      ])
      await runRound(sync)
      expect([...(await sysctls.read([all, uplink, bridge])).values()]).toEqual([
        '1',
        expected,
        '0',
      ])
      expect([nftables.tableNames.includes(GUARD), await sync.audit()]).toEqual([
        forwarding === '0',
        true,
      ])
      await sysctls.write(bridge, '1')
      expect(await sync.audit()).toBe(false)
    },
  )

  test('that is disabled during a round is not enabled before it is restricted', async () => {
    const { sysctls, nftables, sync, settings } = createHost({ [FORWARD]: '0' })
    vi.spyOn(sysctls, 'read').mockResolvedValueOnce(new Map([[FORWARD, '1']]))
    await runRound(sync)
    expect([await settings(), nftables.tableNames]).toEqual([{ [FORWARD]: '0' }, [POLICY]])
    await runRound(sync)
    expect([await settings(), nftables.tableNames]).toEqual([{ [FORWARD]: '1' }, [POLICY, GUARD]])
  })
})

test('ends the UDP flows to a removed container once', async () => {
  const { conntrack, inputs, sync, admitted } = createHost()
  inputs.attachments.replace(tableOfAttachments(RESOLVER).snapshot.rows)
  await runRound(sync)
  const endFlows = vi.spyOn(conntrack, 'delete')
  inputs.attachments.replace(new Map())
  await runRound(sync)
  expect(endFlows.mock.calls).toMatchObject([[[{ replySource: { address: '9.1.1.2' } }, {}]]])
  expect([await admitted(), await runRound(sync)]).toEqual([[2], []])
})

describe('a snapshot', () => {
  const linksWith = (...addresses: string[]) =>
    hostLinks(...addresses.map((address, at) => ({ name: `eth${at}`, address: `${address}/24` })))

  test.for<[RangeInUse['kind'], string[]]>([
    ['uplink', ['10.0.0.1', '11.0.0.1']],
    ['route', ['10.0.0.1']],
    ['server', ['10.0.0.1']],
  ])(
    'maps ports in a reserved range only on the host’s real addresses (%s)',
    ([kind, expected]) => {
      const dualStack = {
        ...RESOLVER,
        attached: [...RESOLVER.attached, ...attachment('', 'fd01::2', []).attached],
      }
      const inputs = {
        ...createInputs(),
        attachments: tableOfAttachments(dualStack),
        reserved: [cidr('11.0.0.0/8')],
      }
      inputs.host.rangesInUse.update([[kind, { name: kind, kind, cidr: cidr('11.0.0.0/24') }]])
      const facts = snapshotPolicy(
        inputs,
        linksWith('10.0.0.1', '11.0.0.1', '11.9.9.9', 'fe80::1', '::1'),
      )
      expect(facts?.ports.map(({ host }) => host.address)).toEqual(expected)
    },
  )

  test.for<[string | undefined, boolean, string[]]>([
    ['10.0.0.1', true, ['10.0.0.1']],
    ['192.0.2.1', false, ['192.0.2.1']],
    ['192.0.2.1', true, ['192.0.2.1', '10.0.0.1', '10.1.0.1']],
    [undefined, false, ['10.0.0.1', '10.1.0.1']],
  ])(
    'with node IP %s (NAT possible: %s) ends the tunnels at %j',
    ([nodeIp, mayBeBehindNat, expected]) => {
      const inputs: PolicyInputs = {
        ...createInputs(),
        mayBeBehindNat,
        nodeIp: () => (nodeIp === undefined ? undefined : ip(nodeIp)),
      }
      expect(snapshotPolicy(inputs, linksWith('10.0.0.1', '10.1.0.1'))?.tunnelAddresses).toEqual(
        expected,
      )
    },
  )

  test.for([
    [undefined, undefined],
    [true, false],
    [false, true],
  ])(
    'lets the tunnel bypass conntrack only if no firewall needs it (%s)',
    ([isNeeded, isTunnelUntracked]) => {
      const inputs = createInputs()
      inputs.host.trackingNeeds.update([['udp', isNeeded]])
      expect(snapshotPolicy(inputs, [])).toMatchObject({ isTunnelUntracked, hasFastPath: false })
    },
  )
})

test.for<[Partial<Network>, boolean]>([
  [{}, false],
  [{ isIsolated: true }, true],
  [{ isIsolated: true, project: { name: 'shop', names: [] } }, false],
  [{ isInternal: true, project: { name: 'shop', names: [] } }, true],
])('a network with %j closes its published ports: %s', ([fields, expected]) => {
  expect(isClosed({ ...ONE, ...fields })).toBe(expected)
})
