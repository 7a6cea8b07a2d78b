/** Contract tests for links, routes, rules and neighbours, run against the fake and the kernel. */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import type {
  Link,
  LinkAddress,
  LinkOperation,
  Neighbour,
  Route,
  RoutingRule,
  RtnetlinkApi,
} from '../../src/kernel/routes.ts'
import type { Ip } from '../../src/model/ip.ts'
import { type Mac, parseMac } from '../../src/model/mac.ts'

const PROTOCOL = 77
const REMOTE = mac('70:b3:d5:00:00:02')
const VXLAN = {
  kind: 'addLink',
  name: 'nsv-vtep',
  linkKind: 'vxlan',
  mtu: 1450,
  mac: mac('70:b3:d5:00:00:01'),
  vxlan: { vni: 7, port: 64_000, local: '10.0.0.1' as Ip, isLearning: false },
} as const satisfies LinkOperation

/** @param open returns, for each test, a namespace that has at most `lo`, which is up */
export function routesContract(
  name: string,
  open: (ctx: TestContext) => Promise<RtnetlinkApi>,
): void {
  describe(name, () => {
    let routes: RtnetlinkApi
    beforeEach(async (ctx) => {
      routes = await open(ctx)
    })

    test('create, change and delete links, including the objects on them', async () => {
      const bridge: LinkOperation = { kind: 'addLink', name: 'nsv-br', linkKind: 'bridge' }
      expect(await names(routes, [VXLAN, bridge, bridge])).toEqual(['OK', 'OK', 'EEXIST'])
      const { kind: _, linkKind: kind, ...made } = VXLAN
      const link = await linkOf(routes, 'nsv-vtep')
      expect(link).toMatchObject({ kind, isUp: false, ...made })
      const changes = { mtu: 1300, alias: 'a tunnel', isUp: true }
      expect(
        await names(routes, [
          { kind: 'setLink', index: link.index, ...changes },
          { kind: 'setLink', index: 999, mtu: 1300 },
        ]),
      ).toEqual(['OK', 'ENODEV'])
      expect(await linkOf(routes, 'nsv-vtep')).toMatchObject({ ...made, ...changes })

      expect(await names(routes, [{ kind: 'replaceRoute', route: via(link.index) }])).toEqual([
        'OK',
      ])
      const gone = { kind: 'deleteLink', index: link.index } as const
      expect(await names(routes, [gone, gone])).toEqual(['OK', 'ENODEV'])
      expect(await routes.routes(PROTOCOL)).toEqual([])
    })

    test('reject a second VXLAN device with the same VNI and port', async () => {
      expect(await names(routes, [VXLAN, { ...VXLAN, name: 'nsv-other' }])).toEqual([
        'OK',
        'EEXIST',
      ])
    })

    test('filter routes by protocol', async () => {
      const index = await makeTunnel(routes)
      const route = via(index)
      const foreign = { ...route, destination: '9.0.3.0/24', protocol: 78 }
      expect(
        await names(routes, [
          { kind: 'addRoute', route },
          { kind: 'addRoute', route },
          { kind: 'replaceRoute', route },
          { kind: 'addRoute', route: foreign },
        ]),
      ).toEqual(['OK', 'EEXIST', 'OK', 'OK'])
      expect(await routes.routes(PROTOCOL)).toMatchObject([route])
      const gone = { kind: 'deleteRoute', route } as const
      expect(await names(routes, [gone, gone])).toEqual(['OK', 'ESRCH'])
      expect(await routes.routes(78)).toMatchObject([foreign])
    })

    test('add IPv4 and IPv6 addresses once, and accept them as a preferred source', async () => {
      const linkIndex = await makeTunnel(routes)
      const addresses = ['44.128.0.1', 'fd01:d::1'].map(
        (address): LinkAddress => ({
          linkIndex,
          address: address as Ip,
          prefixLength: 24,
          scope: 0,
        }),
      )
      const add = addresses.map((address) => ({ kind: 'addAddress', address }) as const)
      expect(await names(routes, [...add, ...add])).toEqual(['OK', 'OK', 'EEXIST', 'EEXIST'])
      expect(await routes.addresses()).toEqual(expect.arrayContaining(addresses))
      const route: Route = {
        destination: 'fd01:c::/64',
        linkIndex,
        preferredSource: 'fd01:d::1',
        priority: 1024,
        table: 254,
        protocol: PROTOCOL,
        scope: 0,
        type: 1,
      }
      expect(await names(routes, [{ kind: 'addRoute', route }])).toEqual(['OK'])
      expect(await routes.routes(PROTOCOL)).toEqual([route])
      const remove = addresses.map((address) => ({ kind: 'deleteAddress', address }) as const)
      const answers = ['OK', 'OK', 'EADDRNOTAVAIL', 'EADDRNOTAVAIL']
      expect(await names(routes, [...remove, ...remove])).toEqual(answers)
    })

    test('key neighbours by address and FDB entries by MAC', async () => {
      const linkIndex = await makeTunnel(routes)
      const neighbour: Neighbour = {
        linkIndex,
        address: '44.128.0.2' as Ip,
        mac: REMOTE,
        state: 0x80,
      }
      const entry: Neighbour = { ...neighbour, address: '10.0.0.2' as Ip, isForwarding: true }
      const moved: Neighbour = { ...entry, address: '10.0.0.3' as Ip }
      expect(
        await names(routes, [
          { kind: 'replaceNeighbour', neighbour },
          { kind: 'replaceNeighbour', neighbour: entry },
          { kind: 'replaceNeighbour', neighbour: moved },
        ]),
      ).toEqual(['OK', 'OK', 'OK'])
      expect(await permanent(routes, linkIndex)).toEqual([neighbour, moved])
      expect(await routes.neighbours([999])).toEqual([])
      expect(
        await names(routes, [
          { kind: 'deleteNeighbour', neighbour },
          { kind: 'deleteNeighbour', neighbour },
          { kind: 'deleteNeighbour', neighbour: moved },
          { kind: 'deleteNeighbour', neighbour: moved },
        ]),
      ).toEqual(['OK', 'ENOENT', 'OK', 'ENOENT'])
      expect(await permanent(routes, linkIndex)).toEqual([])
    })

    test('add a rule once and delete it once', async () => {
      const rule: RoutingRule = {
        family: 4,
        priority: 9999,
        table: 42,
        source: '9.0.0.0/8',
        protocol: PROTOCOL,
      }
      const [add, remove] = [
        { kind: 'addRule', rule } as const,
        { kind: 'deleteRule', rule } as const,
      ]
      expect(await names(routes, [add, add])).toEqual(['OK', 'EEXIST'])
      const held = (await routes.rules()).filter(({ protocol }) => protocol === PROTOCOL)
      expect(held).toMatchObject([rule])
      expect(await names(routes, [remove, remove])).toEqual(['OK', 'ENOENT'])
    })
  })
}

function via(linkIndex: number): Route {
  return {
    destination: '9.0.2.0/24',
    gateway: '44.128.0.2',
    linkIndex,
    table: 254,
    protocol: PROTOCOL,
    scope: 0,
    type: 1,
    isOnlink: true,
  }
}

async function names(
  routes: RtnetlinkApi,
  operations: Parameters<RtnetlinkApi['applyRoutes']>[0],
): Promise<readonly string[]> {
  return (await routes.applyRoutes(operations)).map(({ name }) => name)
}

/** Creates a VXLAN device, sets it up and returns its index. */
async function makeTunnel(routes: RtnetlinkApi): Promise<number> {
  await names(routes, [VXLAN])
  const { index } = await linkOf(routes, 'nsv-vtep')
  await names(routes, [{ kind: 'setLink', index, isUp: true }])
  return index
}

async function linkOf(routes: RtnetlinkApi, name: string): Promise<Link> {
  const link = (await routes.links()).find((each) => each.name === name)
  if (link === undefined) throw new Error(`no link ${name}`)
  return link
}

/** Lists neighbours, except the multicast entries that the kernel adds. */
async function permanent(routes: RtnetlinkApi, link: number): Promise<readonly Neighbour[]> {
  const all = await routes.neighbours([link])
  return all
    .filter(({ state }) => state === 0x80)
    .toSorted((left, right) => Number(left.isForwarding ?? 0) - Number(right.isForwarding ?? 0))
}

function mac(text: string): Mac {
  const parsed = parseMac(text)
  if (parsed === undefined) throw new Error(`no MAC: ${text}`)
  return parsed
}
