/** Contract tests for `Ipvs`, run against both the fake and the kernel, which is the reference. */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import {
  buildIpvsService,
  formatIpvsEndpoint,
  type IpvsApi,
  type IpvsDestination,
  type IpvsOperation,
  type IpvsService,
  ipvsServiceKey,
  type ObservedIpvsService,
} from '../../src/kernel/ipvs.ts'
import * as ipvs from './ipvs-cases.ts'

/** A service's configuration and destinations, without counters. */
interface Made {
  readonly service: IpvsService
  readonly destinations: readonly IpvsDestination[]
}

/** @param open returns an IPVS table without services for each test */
export function ipvsContract(title: string, open: (ctx: TestContext) => Promise<IpvsApi>): void {
  describe(title, () => {
    let kernel: IpvsApi
    beforeEach(async (ctx) => {
      kernel = await open(ctx)
      expect(await kernel.observe()).toEqual([])
      expect(await answersTo(kernel, ipvs.PREPARATION)).toMatch(/^(OK ?)+$/)
    })

    test.for(Object.entries(ipvs.CASES))('%s', async ([, [answers, ...operations]]) => {
      const before = await madeOf(kernel)
      const results = await kernel.apply(operations)
      expect(results.map(({ name }) => name).join(' ')).toBe(answers)
      expect(results.map(({ applied }) => applied)).toEqual(results.map(({ errno }) => errno === 0))
      expect(await madeOf(kernel)).toEqual(expected(before, operations, answers.split(' ')))
    })

    test('lists services and destinations as they were created, with zero counters', async () => {
      const observed = await kernel.observe()
      expect(sorted(observed.map(asMade))).toEqual(
        sorted(
          ipvs.SERVICES.map((service) => ({
            service,
            destinations:
              service.key === ipvs.WEB
                ? [ipvs.ONE, ipvs.TWO]
                : service.key === ipvs.WEB6
                  ? [ipvs.SIX]
                  : [],
          })),
        ),
      )
      for (const one of observed.flatMap(({ destinations }) => destinations)) {
        expect(Object.values(one.statistics)).toEqual(Array(5).fill(0))
        const { activeConnections, inactiveConnections, persistentConnections } = one
        expect([activeConnections, inactiveConnections, persistentConnections]).toEqual([0, 0, 0])
      }
    })

    test('preserves every flag of a service', async () => {
      const key = ipvs.keyOf('11.0.0.7', 80)
      const flags = [
        { isPersistent: true, isOnePacket: false, schedulerFlags: 0, persistenceSeconds: 1 },
        { isPersistent: false, isOnePacket: false, schedulerFlags: 4 },
        { isPersistent: false, isOnePacket: true, schedulerFlags: 7 },
        { isPersistent: false, isOnePacket: false, schedulerFlags: 0 },
      ]
      for (const [index, given] of flags.entries()) {
        const service = buildIpvsService({ key, scheduler: 'sh', ...given })
        const kind = index === 0 ? 'newService' : 'setService'
        expect(await answersTo(kernel, [{ kind, service }])).toBe('OK')
        const found = (await kernel.observe()).find((one) => sameKey(one, service))
        expect(found && asMade(found)).toEqual({ service, destinations: [] })
      }
    })

    test('includes a message in errors but not in successes', async () => {
      const [refused, done] = await kernel.apply([
        { kind: 'deleteService', key: ipvs.keyOf('11.0.0.9', 80) },
        { kind: 'deleteService', key: ipvs.WEB },
      ])
      expect(refused).toMatchObject({ errno: 3, name: 'ESRCH', applied: false })
      expect(refused?.message).toMatch(/./)
      expect(done).toEqual({ errno: 0, name: 'OK', applied: true })
    })

    test('sets the TCP timeout and rejects one that is too large', async () => {
      expect(await kernel.tcpTimeoutSeconds()).toBe(900)
      await kernel.setTcpTimeout(7200)
      const endless = kernel.setTcpTimeout(0xffff_ffff)
      await expect(endless).rejects.toMatchObject({ code: 'KERNEL_OPERATION_FAILED' })
      expect(await kernel.tcpTimeoutSeconds()).toBe(7200)
    })

    test('reports its version', async () => {
      expect(await kernel.version()).toBe('1.2.1')
    })

    test('accepts an empty batch', async () => {
      expect(await kernel.apply([])).toEqual([])
    })

    test("lists all of a service's hundreds of destinations", async () => {
      const key = ipvs.keyOf('11.0.1.2', 80)
      const addresses = Array.from({ length: 300 }, (_, n) => `10.0.${1 + (n >> 8)}.${n & 255}`)
      const added = addresses.map((address) => ipvs.add(key, ipvs.backend(address)))
      const service = buildIpvsService({ key, scheduler: 'wrr' })
      await kernel.apply([{ kind: 'newService', service }, ...added])
      const ours = (await kernel.observe()).find(
        (one) => ipvsServiceKey(one.key) === ipvsServiceKey(key),
      )
      expect(ours?.destinations.map(({ address }) => address).sort()).toEqual(addresses.sort())
    })

    test('adds and deletes a thousand services with three destinations each', async () => {
      const keys = Array.from({ length: 1000 }, (_, index) => ipvs.keyOf('11.0.1.1', index + 100))
      const destinations = [1, 2, 3].map((number) => ipvs.backend(`10.0.0.${number}`))
      const operations = keys.flatMap((key): IpvsOperation[] => [
        { kind: 'newService', service: buildIpvsService({ key, scheduler: 'wlc' }) },
        ...destinations.map((destination) => ipvs.add(key, destination)),
      ])
      expect(new Set((await answersTo(kernel, operations)).split(' '))).toEqual(new Set(['OK']))
      const observed = await kernel.observe()
      expect(observed).toHaveLength(1000 + ipvs.SERVICES.length)
      const ours = observed.filter(({ key }) => key.address === '11.0.1.1')
      expect(new Set(ours.map(({ key }) => ipvsServiceKey(key))).size).toBe(1000)
      for (const one of ours) expect(asMade(one).destinations).toEqual(destinations)
      await kernel.apply(keys.map((key) => ({ kind: 'deleteService', key })))
      expect(await kernel.observe()).toHaveLength(ipvs.SERVICES.length)
    })
  })
}

async function answersTo(kernel: IpvsApi, operations: readonly IpvsOperation[]): Promise<string> {
  return (await kernel.apply(operations)).map(({ name }) => name).join(' ')
}

async function madeOf(kernel: IpvsApi): Promise<readonly Made[]> {
  return sorted((await kernel.observe()).map(asMade))
}

function asMade(observed: ObservedIpvsService): Made {
  const { destinations, ...service } = observed
  return {
    service,
    destinations: byName(
      destinations.map(({ address, port, forwarding, weight, upperThreshold, lowerThreshold }) => ({
        address,
        port,
        forwarding,
        weight,
        upperThreshold,
        lowerThreshold,
      })),
    ),
  }
}

function byName(destinations: readonly IpvsDestination[]): readonly IpvsDestination[] {
  return destinations.toSorted((left, right) =>
    formatIpvsEndpoint(left) < formatIpvsEndpoint(right) ? -1 : 1,
  )
}

function sorted(made: readonly Made[]): readonly Made[] {
  return made.toSorted((left, right) =>
    ipvsServiceKey(left.service.key) < ipvsServiceKey(right.service.key) ? -1 : 1,
  )
}

function sameKey(left: IpvsService, right: IpvsService): boolean {
  return ipvsServiceKey(left.key) === ipvsServiceKey(right.key)
}

/** Returns the expected table after applying the operations whose result is OK. */
function expected(
  before: readonly Made[],
  operations: readonly IpvsOperation[],
  answers: readonly string[],
): readonly Made[] {
  const made = new Map(before.map((one) => [ipvsServiceKey(one.service.key), one]))
  for (const operation of operations.filter((_, index) => answers[index] === 'OK')) {
    const key = ipvsServiceKey('service' in operation ? operation.service.key : operation.key)
    const after = madeAfter(made.get(key), operation)
    if (after === undefined) made.delete(key)
    else made.set(key, after)
  }
  return sorted([...made.values()])
}

/** Applies an operation to the model of a service. */
function madeAfter(existing: Made | undefined, operation: IpvsOperation): Made | undefined {
  if ('service' in operation) return { destinations: [], ...existing, service: operation.service }
  if (existing === undefined || operation.kind === 'deleteService') return undefined
  const isSet = 'destination' in operation
  const name = formatIpvsEndpoint(isSet ? operation.destination : operation.endpoint)
  const others = existing.destinations.filter((one) => formatIpvsEndpoint(one) !== name)
  return {
    ...existing,
    destinations: isSet ? byName([...others, operation.destination]) : others,
  }
}
