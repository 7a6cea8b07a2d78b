/** Simulates external changes to our IPVS services and to the host setup that they depend on. */
import fc from 'fast-check'
import {
  buildIpvsDestination,
  buildIpvsService,
  type IpvsOperation,
  type ObservedIpvsService,
} from '../../../src/kernel/ipvs.ts'
import {
  IPVS_ROUTE_PROTOCOL,
  listRequiredSysctls,
} from '../../../src/l4lb/dataplane/ipvs/host-setup.ts'
import { ip } from '../records.ts'
import { anyService } from '../services.ts'
import type { FakeIpvsNetwork } from './fake-ipvs-network.ts'

/** An external change to the kernel's state. `name` appears in counterexamples. */
export interface Tampering {
  readonly name: string
  readonly inflict: (network: FakeIpvsNetwork) => Promise<unknown>
}

type Breakage = readonly [
  name: string,
  (service: ObservedIpvsService, pick: number) => readonly IpvsOperation[],
]

/** Each of these changes is applied to one of our services. */
const BREAKAGES: readonly Breakage[] = [
  ['is deleted', ({ key }) => [{ kind: 'deleteService', key }]],
  [
    'has another scheduler',
    (service) => [{ kind: 'setService', service: edited(service, { scheduler: 'sh' }) }],
  ],
  [
    'has affinity',
    (service) => [
      {
        kind: 'setService',
        service: edited(service, { isPersistent: true, persistenceSeconds: 9 }),
      },
    ],
  ],
  [
    'has a flag',
    (service) => [{ kind: 'setService', service: edited(service, { schedulerFlags: 5 }) }],
  ],
  [
    'is marked as leaving',
    (service) => [{ kind: 'setService', service: edited(service, { schedulerFlags: 6 }) }],
  ],
  [
    'has an extra destination',
    ({ key }) => {
      const address = key.address.includes(':') ? 'fd66::6' : '10.66.6.6'
      const destination = buildIpvsDestination({ address: ip(address), port: 666 })
      return [{ kind: 'newDestination', key, destination }]
    },
  ],
  [
    'loses a destination',
    (service, pick) =>
      each(service, pick, (endpoint) => ({
        kind: 'deleteDestination',
        key: service.key,
        endpoint,
      })),
  ],
  [
    'weighs otherwise',
    (service, pick) =>
      each(service, pick, (held) => ({
        kind: 'setDestination',
        key: service.key,
        destination: { ...held, weight: 7 },
      })),
  ],
  [
    'drains',
    (service, pick) =>
      each(service, pick, (held) => ({
        kind: 'setDestination',
        key: service.key,
        destination: { ...held, weight: 0 },
      })),
  ],
  [
    'is limited',
    (service, pick) =>
      each(service, pick, (held) => ({
        kind: 'setDestination',
        key: service.key,
        destination: { ...held, upperThreshold: 5 },
      })),
  ],
  [
    'is not translated',
    (service, pick) =>
      each(service, pick, (held) => ({
        kind: 'setDestination',
        key: service.key,
        destination: { ...held, forwarding: 'direct' },
      })),
  ],
]

const brokenService = fc.tuple(fc.constantFrom(...BREAKAGES), fc.nat(50), fc.nat(50)).map(
  ([[name, change], index, pick]): Tampering => ({
    name: `service ${index} ${name} ${pick}`,
    inflict: async ({ ipvs }) => {
      const own = (await ipvs.observe()).filter(({ schedulerFlags }) => (schedulerFlags & 4) !== 0)
      const service = own[index % Math.max(1, own.length)]
      if (service !== undefined) await ipvs.apply(change(service, pick))
    },
  }),
)

const junkService = anyService.map(({ protocol, address, port }): Tampering => {
  const key = { protocol, address, port }
  const service = buildIpvsService({ key, scheduler: 'lc', schedulerFlags: 4 })
  return {
    name: `${protocol} ${address} ${port} is added`,
    inflict: ({ ipvs }) => ipvs.apply([{ kind: 'newService', service }]),
  }
})

const lostRoutes: Tampering = {
  name: 'our routes are deleted',
  inflict: async ({ routes }) => {
    const kept = (await routes.routes()).filter(({ protocol }) => protocol !== IPVS_ROUTE_PROTOCOL)
    routes.edit({ routes: kept })
  },
}

const wrongSource: Tampering = {
  name: 'our routes have no source',
  inflict: async ({ routes }) => {
    const changed = (await routes.routes()).map(({ preferredSource, ...route }) => route)
    routes.edit({ routes: changed })
  },
}

const otherSettings: Tampering = {
  name: 'sysctls are changed',
  inflict: async ({ sysctls, ipvs }) => {
    for (const { name } of listRequiredSysctls()) await sysctls.write(name, '7')
    await ipvs.setTcpTimeout(60)
  },
}

const lostGuard: Tampering = {
  name: 'the table is deleted',
  inflict: ({ nftables }) => nftables.transaction([{ kind: 'deleteTable', table: 'navstar-ipvs' }]),
}

const emptyGuard: Tampering = {
  name: 'the table is flushed',
  inflict: ({ nftables }) => nftables.load('navstar-ipvs', 'flush table inet navstar-ipvs'),
}

const otherLinks: Tampering = {
  name: 'a link is added',
  inflict: async ({ routes }) => {
    const links = await routes.links()
    const index = 3 + links.length
    const link = { index, name: `veth${index}`, isUp: true, isLoopback: false, mtu: 1500 }
    routes.edit({ links: [...links, link] })
  },
}

export const anyIpvsTampering: fc.Arbitrary<Tampering> = fc.oneof(
  { arbitrary: brokenService, weight: 6 },
  junkService,
  fc.constantFrom(lostRoutes, wrongSource, otherSettings, lostGuard, emptyGuard, otherLinks),
)

function edited(
  { destinations, ...service }: ObservedIpvsService,
  changes: Partial<ObservedIpvsService>,
) {
  return { ...service, ...changes }
}

function each(
  { destinations }: ObservedIpvsService,
  pick: number,
  operation: (destination: ObservedIpvsService['destinations'][number]) => IpvsOperation,
): readonly IpvsOperation[] {
  const chosen = destinations[pick % Math.max(1, destinations.length)]
  return chosen === undefined ? [] : [operation(chosen)]
}
