import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { type IpvsApi, ipvsServiceKey } from '../../../src/kernel/ipvs.ts'
import { InheritedServices } from '../../../src/l4lb/balancer/inherited-services.ts'
import { diffServices } from '../../../src/l4lb/dataplane/diff.ts'
import { buildVirtualService, isRejecting } from '../../../src/l4lb/dataplane/ipvs/service.ts'
import { familyOf } from '../../../src/model/ip.ts'
import { serviceKeyOf } from '../../../src/model/vip.ts'
import { anyBackends, anyServices, type Services, service, servicesOf } from '../services.ts'
import { FakeIpvsNetwork } from './fake-ipvs-network.ts'
import { anyIpvsTampering } from './ipvs-tampering.ts'
import { converge, expectExactly, failuresOf, round, testRounds } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const API = service('tcp/11.0.0.2/443', '10.0.0.1:8080', '10.0.0.2:8081', '9.0.1.5:80 x2')
const DNS = service('udp/11.0.0.1/53', '10.0.0.1:53', '10.0.0.2:53')
const BLOCKS = ['11.0.0.0/8', 'fd01:c::/64']

describe('the ipvs dataplane on a fake network', () => {
  test('converges from any state without touching third-party objects', async () => {
    const held = fc.array(anyServices, { minLength: 1, maxLength: 3 })
    const tamperings = fc.array(anyIpvsTampering, { maxLength: 5 })
    await fc.assert(
      fc.asyncProperty(held, tamperings, fc.boolean(), async (states, tampering, isRestarted) => {
        const network = new FakeIpvsNetwork()
        await network.prepareForeign()
        const first = network.dataplane()
        const desired = states.at(-1) ?? new Map()
        for (const state of states) await converge(first, state)
        const foreign = await network.foreign()
        for (const { inflict } of tampering) await inflict(network)
        const dataplane = isRestarted ? network.dataplane() : first
        await converge(dataplane, desired)
        await expectExactly(network.dataplane(), desired)
        await converge(dataplane, desired)
        await dataplane.poll() // The audit sweeps the leaving objects, which have no connections here.
        await expectNothingElse(network, desired)
        expect(await dataplane.poll()).toBe(true)
        expect(await network.foreign()).toBe(foreign)
      }),
      { numRuns: 20 },
    )
  })

  test('accepts connections at every step while the backends are replaced', async () => {
    const usable = anyBackends(4).filter((backends) => backends.some(({ weight }) => weight > 0))
    await fc.assert(
      fc.asyncProperty(usable, usable, async (before, after) => {
        const network = new FakeIpvsNetwork()
        const dataplane = network.dataplane()
        await converge(dataplane, servicesOf({ ...WEB, backends: before }))
        network.onOperation = () => expectTaken(network.ipvs)
        await converge(dataplane, servicesOf({ ...WEB, backends: after }))
      }),
      { numRuns: 40 },
    )
  })

  test('reads the backends that an earlier daemon programmed, each with weight 1', async () => {
    const network = new FakeIpvsNetwork()
    const withoutBackends = service('tcp/11.0.0.3/80')
    const services = [API, DNS, withoutBackends]
    await converge(network.dataplane(), servicesOf(...services))
    const restarted = network.dataplane()
    await restarted.observe()
    const inherited = new Map(InheritedServices.listObserved(restarted))
    for (const each of services) {
      const backends = inherited.get(serviceKeyOf(each))
      expect(backends).toHaveLength(each.backends.length)
      const expected = each.backends.map((backend) => ({ ...backend, weight: 1 }))
      expect(backends).toEqual(expect.arrayContaining(expected))
    }
  })

  testRounds(() => new FakeIpvsNetwork())

  test('splits many changes into batches, because writing a batch blocks the event loop', async () => {
    const network = new FakeIpvsNetwork()
    const backends = Array.from({ length: 2500 }, (_, at) => `10.0.${at >> 8}.${at & 255}:80`)
    const desired = servicesOf(service('tcp/11.0.0.1/80', ...backends))
    await converge(network.dataplane(), desired)
    await expectExactly(network.dataplane(), desired)
    expect(network.mostAtOnce).toBeLessThanOrEqual(1000)
  })

  test('reports a conflicting third-party service and does not modify it', async () => {
    const network = new FakeIpvsNetwork()
    await network.ipvs.apply([
      { kind: 'newService', service: { ...buildVirtualService(WEB).service, schedulerFlags: 0 } },
    ])
    const foreign = await network.foreign()
    const outcomes = await round(network.dataplane(), servicesOf(WEB, API))
    expect(failuresOf(outcomes)).toEqual(['tcp/11.0.0.1/80 KERNEL_OPERATION_FAILED'])
    expect(await network.foreign()).toBe(foreign)
  })
})

describe('a removed backend', () => {
  const [kept, gone] = [WEB.backends[0], WEB.backends[1]]
  const without = { ...WEB, backends: kept ? [kept] : [] }
  const key = buildVirtualService(WEB).service.key

  test('stays with weight 0 until its TCP connections have closed', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    if (gone) network.ipvs.count(key, gone, { activeConnections: 1 })
    await converge(dataplane, servicesOf(without))
    await expectExactly(network.dataplane(), servicesOf(without))
    expect(await dataplane.poll()).toBe(true)
    expect(await weights(network.ipvs)).toEqual([1, 0])
    if (gone) network.ipvs.count(key, gone, { activeConnections: 0 })
    expect(await dataplane.poll()).toBe(true)
    expect(await weights(network.ipvs)).toEqual([1])
  })

  test('keeps its TCP connections when its service is removed too', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    if (gone) network.ipvs.count(key, gone, { activeConnections: 1 })
    for (const desired of [servicesOf(without), servicesOf({ ...WEB, backends: [] }), new Map()]) {
      const operations = diffServices({
        desired,
        programmed: dataplane.programmed,
        defects: [],
        mayPrune: true,
      })
      expect(failuresOf(await dataplane.apply(operations))).toEqual([])
    }
    expect(await dataplane.poll()).toBe(true)
    const [service] = await network.ipvs.observe()
    expect(service?.destinations.map(({ activeConnections }) => activeConnections)).toContain(1)
  })

  test('survives a flush of stale flows while the given service still lists it', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    if (gone) network.ipvs.count(key, gone, { activeConnections: 1 })
    await converge(dataplane, servicesOf(without))
    await dataplane.terminateStaleFlows([WEB])
    expect(await weights(network.ipvs)).toEqual([1, 0])
    await dataplane.terminateStaleFlows([without])
    expect(await weights(network.ipvs)).toEqual([1])
  })

  test('takes TCP connections again when it is added back', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    for (const state of [WEB, without, WEB]) await converge(dataplane, servicesOf(state))
    expect(await weights(network.ipvs)).toEqual([1, 1])
  })

  test('is neither reported as drift nor deleted when it is added back during an audit', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    for (const state of [WEB, without]) await converge(dataplane, servicesOf(state))
    const put = (each: typeof WEB) =>
      dataplane.apply([{ kind: 'put', key: serviceKeyOf(each), service: each }])
    const observe = network.ipvs.observe.bind(network.ipvs)
    const auditDuring = (change: typeof WEB) => {
      network.ipvs.observe = () => {
        network.ipvs.observe = observe
        return observe().finally(() => put(change))
      }
      return dataplane.poll()
    }
    expect(await auditDuring(WEB)).toBe(true)
    expect(await weights(network.ipvs)).toEqual([1, 1])
    expect(await auditDuring(without)).toBe(true)
    expect(failuresOf(await put(WEB)), 'it is known to wait').toEqual([])
    await network.ipvs.apply([{ kind: 'deleteService', key }])
    expect(await auditDuring(API), 'damage to other services is found').toBe(false)
  })

  test('stays for late UDP replies until its flows are terminated', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(DNS))
    await converge(dataplane, servicesOf({ ...DNS, backends: DNS.backends.slice(0, 1) }))
    expect(await weights(network.ipvs)).toEqual([1, 0])
    const leavers = DNS.backends.slice(1).map((backend) => ({ key: serviceKeyOf(DNS), backend }))
    await dataplane.terminateConnections(leavers)
    expect(await weights(network.ipvs)).toEqual([1])
    await converge(dataplane, new Map())
    expect(await network.ipvs.observe()).toEqual([])
  })

  test('is deleted together with its removed service once it has no connections', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    if (gone) network.ipvs.count(key, gone, { inactiveConnections: 1 })
    await converge(dataplane, new Map())
    await expectExactly(network.dataplane(), new Map())
    expect(await dataplane.poll()).toBe(true)
    expect(await network.ipvs.observe()).toHaveLength(1)
    if (gone) network.ipvs.count(key, gone, { inactiveConnections: 0 })
    expect(await dataplane.poll()).toBe(true)
    expect(await network.ipvs.observe()).toEqual([])
  })
})

describe('a literal VIP', () => {
  const outside = service('udp/192.0.2.80/80', '10.0.0.2:8080')
  const own = service('udp/10.0.0.1/80', '10.0.0.2:8080')

  test('has its own route while its service exists', async () => {
    const network = new FakeIpvsNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(outside, WEB))
    expect(await network.ownRoutes()).toEqual([...BLOCKS, '192.0.2.80/32'].sort())
    await converge(dataplane, servicesOf(WEB))
    expect(await network.ownRoutes()).toEqual(BLOCKS)
  })

  test('has no route if it is an address of the host', async () => {
    const network = new FakeIpvsNetwork()
    await converge(network.dataplane(), servicesOf(own))
    expect(await network.ownRoutes()).toEqual(BLOCKS)
  })
})

/** The kernel searches its trash list in that order. Any other order would take minutes. */
test('restores externally deleted services in the reverse of their dump order', async () => {
  const network = new FakeIpvsNetwork()
  const desired = servicesOf(DNS, WEB, API)
  await converge(network.dataplane(), desired)
  const dataplane = network.dataplane()
  await dataplane.observe()
  const told = await network.ipvs.observe()
  await network.ipvs.apply(told.map(({ key }) => ({ kind: 'deleteService', key })))
  await converge(dataplane, desired)
  const keysOf = (services: typeof told) => services.map(({ key }) => ipvsServiceKey(key))
  expect(keysOf(await network.ipvs.observe())).toEqual(keysOf(told).reverse())
})

/** Expects the kernel to hold exactly the desired services. */
async function expectNothingElse(network: FakeIpvsNetwork, desired: Services): Promise<void> {
  const own = (await network.ipvs.observe()).filter(({ schedulerFlags }) => schedulerFlags & 4)
  const sizes = own.map(({ key, destinations }) => {
    return [serviceKeyOf({ ...key, port: key.port as never }), destinations.length]
  })
  const wanted = [...desired].map(([key, each]) => [
    key,
    buildVirtualService(each).destinations.length,
  ])
  expect(sizes.sort()).toEqual(wanted.sort())
  const literal = [...desired.values()].filter(({ address }) => address === '10.1.2.3')
  const routes = literal.length > 0 ? [...BLOCKS, '10.1.2.3/32'] : BLOCKS
  expect(await network.ownRoutes()).toEqual([...routes].sort())
  for (const { address } of literal) expect(familyOf(address)).toBe(4)
}

/** Every service must accept connections and have no reject destination. */
async function expectTaken(ipvs: IpvsApi): Promise<void> {
  for (const observed of await ipvs.observe()) {
    const usable = observed.destinations.filter(({ weight }) => weight > 0)
    expect(usable.length).toBeGreaterThan(0)
    expect(usable.some((each) => isRejecting(observed, each))).toBe(false)
  }
}

async function weights(ipvs: IpvsApi): Promise<number[]> {
  const services = await ipvs.observe()
  return services.flatMap(({ destinations }) => destinations.map(({ weight }) => weight))
}
