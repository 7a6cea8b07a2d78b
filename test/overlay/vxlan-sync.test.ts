/** Tests what the VXLAN reconciler deletes, replaces and leaves alone in a kernel that is already configured. */
import { describe, expect, test, vi } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { KernelEvent } from '../../src/kernel/operation.ts'
import type { Link } from '../../src/kernel/routes.ts'
import type { RangeInUse } from '../../src/model/cidr.ts'
import { OVERLAY_DEFAULTS } from '../../src/overlay/config.ts'
import type { OverlayTables } from '../../src/overlay/context.ts'
import type { EncryptionStage, OverlayPeer } from '../../src/overlay/peers/peer.ts'
import { formatTunnelChange } from '../../src/overlay/vxlan/diff.ts'
import { VxlanSync } from '../../src/overlay/vxlan/sync.ts'
import { toOperationResult } from '../../testbed/fakes/errno.ts'
import { ip } from '../l4lb/records.ts'
import { cidr, networkOf, nodeIdOf, peerOf, seenBlockOf, tableOfNetworks } from './cluster.ts'
import {
  addressOf,
  createInputs,
  createKernel,
  linkOf,
  ONE,
  runRound,
  tableOf,
} from './fake-host.ts'

const TWO = networkOf('two', ['9.2.0.0/16 24'])
const PEER = peerOf(2, [ONE])
const [VTEP_INDEX, BRIDGE_INDEX] = [2, 3]
const VXLAN = { vni: 1024, port: 64_000, isLearning: false }
const OWN_VXLAN = { ...VXLAN, local: peerOf(1).nodeIp }

/** Returns a host on which a daemon has configured the tunnels of these networks. */
async function configureHost(networks = [ONE]) {
  const [kernel, inputs] = [createKernel(), createInputs(networks)]
  const { routes } = kernel
  const restart = (tables: OverlayTables = inputs) =>
    new VxlanSync(kernel, OVERLAY_DEFAULTS, tables)
  const sync = restart()
  // The second round adds the connected routes, which a real kernel adds itself.
  await runRound(restart())
  await runRound(sync)
  inputs.peers.onChange(({ keys }) => sync.markDirty(keys))
  const editLink = async (index: number, changes: Partial<Link>) =>
    routes.edit({
      links: (await routes.links()).map((link) =>
        link.index === index ? { ...link, ...changes } : link,
      ),
    })
  const destinations = async () => (await routes.routes()).map(({ destination }) => destination)
  return { routes, inputs, sync, restart, editLink, destinations }
}

async function changesOf(sync: VxlanSync): Promise<string[]> {
  return (await runRound(sync)).map(formatTunnelChange)
}

describe('a restarted daemon', () => {
  test.for(['networks', 'ownSubnets', 'peers'] as const)(
    'deletes nothing until the table %s is complete',
    async (table) => {
      const { routes, restart, destinations } = await configureHost([ONE, TWO])
      const inputs = createInputs()
      inputs.peers.replace(new Map())
      inputs[table].update([], false)
      const sync = restart(inputs)
      expect([await changesOf(sync), sync.hasDeferredChanges]).toEqual([[], true])
      inputs[table].update([], true)
      sync.invalidate()
      await runRound(sync)
      expect((await routes.links()).map(({ name }) => name)).toEqual(['eth0', 'vtep1024', 'm-one'])
      expect((await destinations()).sort()).toEqual(['44.128.0.0/20', '9.1.0.0/16', '9.1.1.0/24'])
      expect(await routes.neighbours()).toEqual([])
      expect(JSON.stringify(await routes.rules())).not.toContain('9.2.0.0')
    },
  )

  test('changes nothing until it knows its VTEP and its IP address', async () => {
    const { restart } = await configureHost()
    const inputs = createInputs([])
    expect(await changesOf(restart({ ...inputs, nodeIp: () => undefined }))).toEqual([])
    expect(await changesOf(restart({ ...inputs, vteps: new Table() }))).toEqual([])
    expect(await changesOf(restart(inputs))).toContain('delete link vtep1024')
    expect(await changesOf(restart(inputs))).toEqual([])
  })

  test('adds entries from saved peers, but overwrites none until the peers are complete', async () => {
    const { inputs, restart } = await configureHost()
    const moved = peerOf(2, [ONE], { address: peerOf(3).address })
    inputs.peers.update([[moved.node, moved]], false)
    const sync = restart()
    expect(await changesOf(sync)).toEqual([expect.stringMatching('put neighbour 44.128.0.3')])
    inputs.peers.update([], true)
    sync.invalidate()
    expect(await changesOf(sync)).toContain(
      'put route 9.1.2.0/24 table 254 via 44.128.0.3 dev vtep1024',
    )
  })

  test('remembers a replacement that it has held back', async () => {
    const { routes, inputs, restart } = await configureHost()
    const isDeferring = async () => {
      const sync = restart()
      expect(await changesOf(sync)).toEqual([])
      return sync.hasDeferredChanges
    }
    inputs.peers.update([], false)
    expect(await isDeferring()).toBe(false)
    routes.edit({
      neighbours: (await routes.neighbours()).map((each) =>
        each.isForwarding ? { ...each, address: peerOf(9).nodeIp } : each,
      ),
    })
    expect(await isDeferring()).toBe(true)
  })

  test('leaves the objects of the kernel and of other programs alone', async () => {
    const { routes, restart } = await configureHost()
    const neighbour = { address: ip('192.0.2.1'), mac: peerOf(7).mac }
    routes.edit({
      links: [
        ...(await routes.links()),
        linkOf(8, 'm-mesos', { kind: 'bridge' }),
        linkOf(9, 'docker0'),
      ],
      addresses: [
        ...(await routes.addresses()),
        addressOf(8, '192.0.2.8'),
        addressOf(9, '192.0.2.9'),
        addressOf(BRIDGE_INDEX, 'fe80::1', 253),
      ],
      routes: [
        ...(await routes.routes()),
        {
          destination: '9.1.9.0/24',
          table: 254,
          protocol: 4,
          scope: 0,
          type: 1,
          linkIndex: VTEP_INDEX,
        },
      ],
      rules: [...(await routes.rules()), { family: 4, priority: 20_000, table: 42 }],
      neighbours: [
        ...(await routes.neighbours()),
        { ...neighbour, linkIndex: VTEP_INDEX, state: 0x02 },
        { ...neighbour, linkIndex: BRIDGE_INDEX, state: 0x80 },
      ],
    })
    const sync = restart()
    expect([await changesOf(sync), sync.hasDeferredChanges, await sync.audit()]).toEqual([
      [],
      false,
      true,
    ])
  })

  test('removes the bridge and the routes of a network that was recreated with another id', async () => {
    const { inputs, restart, destinations } = await configureHost()
    const networks = tableOfNetworks([{ ...ONE, id: TWO.id }])
    const changes = await changesOf(restart({ ...inputs, networks }))
    expect(changes.filter((change) => change.includes('m-one'))).toEqual(['delete link m-one'])
    expect(await destinations()).not.toContain('9.1.2.0/24')
  })

  test('lowers the MTU at once, but raises it only when the peers are complete', async () => {
    const { routes, inputs, restart, editLink } = await configureHost()
    const mtuWith = async (mtu: number, isComplete: boolean) => {
      await editLink(1, { mtu })
      inputs.peers.update([], isComplete)
      await runRound(restart())
      return (await routes.links()).at(-1)?.mtu
    }
    expect([
      await mtuWith(1400, false),
      await mtuWith(9000, false),
      await mtuWith(9000, true),
    ]).toEqual([1350, 1350, 8950])
  })
})

describe('a link', () => {
  test.for<[string, string, number, Partial<Link>]>([
    ['with another VNI', 'makeLink', VTEP_INDEX, { vxlan: { ...OWN_VXLAN, vni: 1 } }],
    ['with another port', 'makeLink', VTEP_INDEX, { vxlan: { ...OWN_VXLAN, port: 4789 } }],
    ['with another source', 'makeLink', VTEP_INDEX, { vxlan: { ...VXLAN, local: PEER.nodeIp } }],
    ['of another kind', 'makeLink', BRIDGE_INDEX, { kind: 'dummy' }],
    ['without a source', 'changeLink', VTEP_INDEX, { vxlan: VXLAN }],
    [
      'that learns addresses',
      'changeLink',
      VTEP_INDEX,
      { vxlan: { ...OWN_VXLAN, isLearning: true } },
    ],
    ['that dcos-net created', 'changeLink', VTEP_INDEX, { alias: '' }],
    ['that Docker created', 'changeLink', BRIDGE_INDEX, { alias: '' }],
    ['that is down', 'changeLink', BRIDGE_INDEX, { isUp: false }],
    ['with another MAC', 'changeLink', BRIDGE_INDEX, { mac: PEER.mac }],
  ])('%s is repaired by %s', async ([, kind, index, changes]) => {
    const { routes, sync, editLink } = await configureHost()
    await editLink(index, changes)
    expect(await sync.audit()).toBe(false)
    expect((await runRound(sync))[0]?.kind).toBe(kind)
    expect(await routes.addresses()).toHaveLength(3)
    expect((await sync.preview()).filter((change) => 'link' in change)).toEqual([])
  })

  test('is not recreated while the node IP is missing from the host', async () => {
    const { routes, restart } = await configureHost()
    routes.edit({ addresses: (await routes.addresses()).slice(1) })
    expect(await changesOf(restart())).toEqual([])
  })

  test('of navstar is deleted under any name, and loses addresses that are not its own', async () => {
    const { routes, sync } = await configureHost()
    routes.edit({ links: [...(await routes.links()), linkOf(9, 'vtep1025', { alias: 'navstar' })] })
    expect(await changesOf(sync)).toEqual(['delete link vtep1025'])
    await routes.applyRoutes([{ kind: 'addAddress', address: addressOf(BRIDGE_INDEX, '9.1.2.1') }])
    expect(await changesOf(sync)).toEqual(['remove address 9.1.2.1 dev m-one length 24'])
  })
})

describe('a peer', () => {
  test.for([true, false])(
    'that is gone loses its entries only if the peers are complete (%s)',
    async (isComplete) => {
      const { routes, inputs, sync, destinations } = await configureHost()
      inputs.peers.update([[PEER.node, undefined]], isComplete)
      await runRound(sync)
      const isKept = !isComplete
      expect([
        (await destinations()).includes('9.1.2.0/24'),
        (await routes.neighbours()).length > 0,
        sync.hasDeferredChanges,
      ]).toEqual([isKept, isKept, isKept])
    },
  )

  test('takes over the route of another without its removal', async () => {
    const { inputs, sync } = await configureHost()
    inputs.peers.replace(new Map([[nodeIdOf(3), peerOf(3, [], { leases: PEER.leases })]]))
    const changes = await changesOf(sync)
    expect(changes.filter((change) => change.includes('9.1.2.0'))).toEqual([
      'put route 9.1.2.0/24 table 254 via 44.128.0.3 dev vtep1024',
    ])
    expect(await sync.preview()).toEqual([])
  })

  test('that is gone loses its entries although a write and a read have failed', async () => {
    const { routes, inputs, sync, destinations } = await configureHost()
    vi.spyOn(routes, 'applyRoutes').mockResolvedValueOnce([toOperationResult('EINVAL')])
    vi.spyOn(routes, 'rules').mockRejectedValueOnce(new Error('ENOBUFS'))
    inputs.peers.replace(new Map())
    expect(await sync.apply(sync.plan())).toHaveLength(1)
    await expect(sync.observe()).rejects.toThrow('ENOBUFS')
    await runRound(sync)
    expect(await destinations()).not.toContain('9.1.2.0/24')
  })

  test('gets no route while a read of the kernel is due', async () => {
    const { inputs, sync } = await configureHost()
    sync.invalidate()
    inputs.peers.update([[nodeIdOf(3), peerOf(3, [ONE])]])
    expect(sync.plan()).toEqual([])
    expect(await changesOf(sync)).not.toEqual([])
  })

  test.for<[string, Partial<OverlayPeer>]>([
    ['9.2.3.0/24', { leases: [seenBlockOf(TWO, 3)] }],
    ['192.0.2.0/24', {}],
    ['9.2.0.0/15', {}],
    ['9.2.3.0/24', { nodeIp: ip('2001:db8::3') }],
  ])(
    'gets no route to %s in another network, range or underlay (%#)',
    async ([subnet, changes]) => {
      const network = { ...TWO, id: ONE.id }
      const { inputs, sync, destinations } = await configureHost([network])
      const leases = [{ ...seenBlockOf(network, 3), subnets: [cidr(subnet)] }]
      inputs.peers.update([[nodeIdOf(3), peerOf(3, [], { leases, ...changes })]])
      await runRound(sync)
      expect(await destinations()).toContain('9.2.2.0/24')
      expect(await destinations()).not.toContain(subnet)
    },
  )

  test.for<[RangeInUse['kind'], string, boolean]>([
    ['uplink', '9.1.2.0/24', false],
    ['bridge', '9.1.2.0/24', false],
    ['route', '9.1.2.0/24', true],
    ['uplink', '9.1.2.0/25', true],
    ['uplink', '9.1.2.0/23', true],
  ])(
    'keeps its route to 9.1.2.0/24 next to the host’s %s %s: %s',
    async ([kind, range, isKept]) => {
      const { inputs, restart, destinations } = await configureHost()
      inputs.host.rangesInUse.update([[range, { name: kind, kind, cidr: cidr(range) }]])
      await runRound(restart())
      expect((await destinations()).includes('9.1.2.0/24')).toBe(isKept)
    },
  )

  test.for<[EncryptionStage, boolean]>([
    ['preparing', false],
    ['sending', true],
    ['enforcing', true],
  ])('in the stage %s is sent VXLAN through WireGuard: %s', async ([stage, isEncrypted]) => {
    const { routes, inputs, restart } = await configureHost()
    routes.edit({ links: [...(await routes.links()), linkOf(9, 'navstar-wg')] })
    const changes = await changesOf(
      restart({ ...inputs, encryption: tableOf([{ publicKey: '', stage }], () => nodeIdOf(1)) }),
    )
    expect(changes).toContain('put route 10.99.0.2/32 table 43 dev navstar-wg')
    expect(changes).toContain('put reject 10.99.0.2/32 table 43')
    expect(changes).toContain('put route 9.1.2.0/24 table 44 dev navstar-wg')
    expect(changes.join().includes('lookup 44')).toBe(stage === 'enforcing')
    expect(changes.includes('put rule iif lo dport 64000 lookup 43 priority 7')).toBe(isEncrypted)
  })
})

describe('an external change', () => {
  test.for(['deleted', 'diverted', 'duplicated'] as const)(
    'that has %s a route is found by the audit and undone',
    async (change) => {
      const { routes, sync } = await configureHost()
      const all = await routes.routes()
      const route = all.find(({ destination }) => destination === '9.1.2.0/24') ?? expect.fail()
      const diverted = { ...route, gateway: '44.128.0.9', priority: 5 }
      const replacements = { deleted: [], diverted: [diverted], duplicated: [diverted, route] }
      routes.edit({ routes: all.flatMap((each) => (each === route ? replacements[change] : each)) })
      expect(await sync.audit()).toBe(false)
      await runRound(sync)
      expect(new Set(await routes.routes())).toEqual(new Set(all))
    },
  )

  test('causes a read only if it concerns the tunnels', async () => {
    const { sync } = await configureHost()
    const cases: [
      KernelEvent['kind'],
      subject: string,
      added?: string | undefined,
      removed?: string | undefined,
    ][] = [
      ['overflow', 'routes', 'tables', 'tables'],
      ['link', 'vtep1024', 'tables', 'tables'],
      ['link', 'm-one', 'links', 'links'],
      ['link', 'eth0', 'underlay', 'underlay'],
      ['link', 'veth1'],
      ['address', '9.1.1.1/24', 'links', 'links'],
      ['address', '192.0.2.1/24', 'underlay', 'underlay'],
      ['address', 'fe80::1/64'],
      ['route', '9.1.2.0/24', 'tables', 'tables'],
      ['route', '9.1.0.0/16', 'tables', 'tables'],
      ['route', '9.1.1.0/24', undefined, 'tables'],
      ['route', '10.99.0.0/16', 'underlay', 'underlay'],
      ['route', '192.0.2.0/24'],
      ['rule', '7 43', 'tables', 'tables'],
      ['rule', '9999 100', 'tables', 'tables'],
      ['rule', '100 100', 'underlay', 'underlay'],
      ['neighbour', `2 44.128.0.2 ${PEER.mac}`, undefined, 'tables'],
      ['neighbour', `2 10.99.0.2 ${PEER.mac}`, undefined, 'tables'],
      ['neighbour', `2 10.99.0.9 ${PEER.mac}`, 'tables'],
      ['neighbour', '2 44.128.0.2 -', 'tables', 'tables'],
      ['neighbour', '2 44.128.0.9 -'],
      ['neighbour', `1 10.99.0.9 ${PEER.mac}`],
    ]
    for (const [kind, subject, added, removed] of cases)
      expect(
        [false, true].map((isRemoval) => sync.classifyEvent({ kind, subject, isRemoval })),
        subject,
      ).toEqual([added, removed])
  })
})
