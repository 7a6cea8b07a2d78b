import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  encodeEndpoint,
  encodeVipBackendKey,
  encodeVipKey,
  STRUCT_SIZES,
} from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { packUint32s } from '../../../src/l4lb/dataplane/slots.ts'
import type { Port } from '../../../src/model/port.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ip } from '../records.ts'
import { anyServices, service, servicesOf } from '../services.ts'
import { anyTampering } from './ebpf-tampering.ts'
import { FakeEbpf, vipValue } from './fake-ebpf.ts'
import { converge, expectExactly, failuresOf, round, testRounds } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const API = service('tcp/11.0.0.2/443', '10.0.0.1:8080', '10.0.0.2:8081')

const GONE = ip('10.0.0.9')

describe('the ebpf dataplane on fake maps', () => {
  test('converges to the desired services from any state', async () => {
    const held = fc.array(anyServices, { minLength: 1, maxLength: 3 })
    const tamperings = fc.array(anyTampering, { maxLength: 6 })
    await fc.assert(
      fc.asyncProperty(held, tamperings, fc.boolean(), async (states, tampering, isRestarted) => {
        const kernel = new FakeEbpf()
        const dataplane = kernel.dataplane()
        const desired = states.at(-1) ?? new Map()
        for (const state of states) await converge(dataplane, state)
        for (const { inflict } of tampering) inflict(kernel)
        await converge(isRestarted ? kernel.dataplane() : dataplane, desired)
        await expectExactly(kernel.dataplane(), desired)
      }),
      { numRuns: 60 },
    )
  })

  test('deletes the counters of backends that were removed while no daemon was running', async () => {
    const kernel = new FakeEbpf()
    await converge(kernel.dataplane(), servicesOf(WEB))
    const { measures, cursors } = kernel.contents
    for (const each of [WEB, API]) {
      const [backend] = each.backends
      const key = encodeVipKey(each)
      cursors.edit(key, new Uint8Array(STRUCT_SIZES.cursor))
      if (backend)
        measures.edit(encodeVipBackendKey(key, backend), new Uint8Array(STRUCT_SIZES.measure))
    }
    await converge(kernel.dataplane(), servicesOf(WEB))
    expect([...cursors.entries.keys()]).toEqual([Buffer.from(encodeVipKey(WEB)).toString('hex')])
    expect(measures.entries.size).toBe(1)
  })

  test('dumps each map at most once when terminating stale flows', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    const dns = service('udp/11.0.0.3/53', '10.0.0.1:53')
    const kept = { ...service('udp/11.0.0.4/53', '10.0.0.1:53'), options: { affinitySeconds: 60 } }
    await converge(dataplane, servicesOf(WEB, dns, kept))
    const { connections, origins, flows, affinities } = kernel.contents
    const dumps = () => [connections, origins, flows, affinities].map((each) => each.dumps)
    const members = (...services: readonly Service[]) =>
      services.map((each) => ({ key: serviceKeyOf(each), backend: { ...each, address: GONE } }))
    await dataplane.terminateConnections(members(WEB))
    expect(dumps()).toEqual([1, 0, 0, 0])
    await dataplane.terminateConnections(members(WEB, dns))
    expect(dumps()).toEqual([2, 1, 1, 0])
    await dataplane.terminateConnections(members(WEB, dns, kept))
    expect(dumps()).toEqual([3, 2, 2, 1])
    await dataplane.terminateStaleFlows([WEB, dns])
    expect(dumps()).toEqual([4, 3, 3, 1])
  })

  test('does not count a socket without a SYN, and deletes its entry in the second sweep', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    const { connections } = kernel.contents
    const members = WEB.backends.map((backend) => ({ key: serviceKeyOf(WEB), backend }))
    for (const [startedNs, { backend }] of members.entries()) {
      const member = encodeVipBackendKey(encodeVipKey(WEB), backend)
      const times = packUint32s([startedNs, 0, 0, 0])
      connections.edit(packUint32s([startedNs, 7]), Buffer.concat([member, times]))
    }
    expect(await dataplane.openConnections(members)).toEqual([0, 1])
    await dataplane.deleteAbandonedConnections()
    expect(connections.entries.size).toBe(2)
    await dataplane.deleteAbandonedConnections()
    expect(connections.entries.size).toBe(1)
    expect(await dataplane.openConnections(members)).toEqual([0, 1])
  })

  test('deletes socket entries of backends removed while no daemon ran', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    const dns = service('udp/11.0.0.3/53', '10.0.0.1:53')
    await converge(dataplane, servicesOf(dns))
    const { origins } = kernel.contents
    const keyOf = (port: number) =>
      Buffer.concat([
        new Uint8Array(8),
        encodeEndpoint({ address: ip('10.0.0.1'), port: port as Port }),
        new Uint8Array(4),
      ])
    for (const port of [53, 54, 64_512]) origins.edit(keyOf(port), encodeEndpoint(dns))
    await dataplane.terminateStaleFlows([dns])
    expect([...origins.entries.keys()]).toEqual([keyOf(53).toString('hex')])
  })

  test('detects any tampering in its audit', async () => {
    await fc.assert(
      fc.asyncProperty(
        anyServices,
        fc.array(anyTampering, { minLength: 1 }),
        async (state, tampering) => {
          const kernel = new FakeEbpf()
          const dataplane = kernel.dataplane()
          await converge(dataplane, state)
          await round(dataplane, state)
          expect(await dataplane.audit()).toBe(true)
          const before = pictureOf(kernel)
          for (const { inflict } of tampering) inflict(kernel)
          expect(await dataplane.audit()).toBe(pictureOf(kernel) === before)
        },
      ),
      { numRuns: 40 },
    )
  })

  test('leaves no orphaned entries in the maps', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    await converge(dataplane, servicesOf(WEB, API))
    await converge(dataplane, servicesOf({ ...WEB, backends: API.backends }))
    await converge(dataplane, new Map())
    const { vips, slots, members } = kernel.contents
    expect([vips.entries.size, slots.entries.size, members.entries.size]).toEqual([0, 0, 0])
  })

  testRounds(() => new FakeEbpf())

  test('keeps the backends that a crashed daemon wrote before their VIP entry', async () => {
    const kernel = new FakeEbpf()
    for (const backend of WEB.backends) {
      kernel.contents.members.edit(
        encodeVipBackendKey(encodeVipKey(WEB), backend),
        packUint32s([1]),
      )
    }
    await converge(kernel.dataplane(), servicesOf(WEB))
    await expectExactly(kernel.dataplane(), servicesOf(WEB))
  })

  test('tolerates a VIP entry with an impossible slot count', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    await converge(dataplane, servicesOf(WEB))
    kernel.contents.vips.edit(encodeVipKey(WEB), vipValue({ slots: 0xffff_ffff }))
    await converge(dataplane, servicesOf(WEB))
    await expectExactly(kernel.dataplane(), servicesOf(WEB))
  })

  test('deletes slots beyond the slot count of their VIP', async () => {
    const kernel = new FakeEbpf()
    const dataplane = kernel.dataplane()
    await converge(dataplane, servicesOf(WEB))
    kernel.contents.slots.edit(
      Buffer.concat([encodeVipKey(WEB), packUint32s([7])]),
      encodeEndpoint(WEB),
    )
    await converge(dataplane, servicesOf(WEB))
    await expectExactly(kernel.dataplane(), servicesOf(WEB))
  })
})

describe('a full map', () => {
  const small = service('tcp/11.0.0.1/443', '10.0.0.1:8080')
  const big = service('tcp/11.0.0.1/80', ...Array.from({ length: 9 }, (_, i) => `10.0.0.${i}:80`))
  const other = service('tcp/11.0.0.2/80', '10.0.0.1:8080')

  test.each([
    ['slots', { slots: 4 }],
    ['members', { members: 4 }],
  ])('%s: only the service that does not fit fails, now and later', async (_, maxEntries) => {
    const desired = servicesOf(big, small, other)
    const kernel = new FakeEbpf(maxEntries)
    const dataplane = kernel.dataplane()
    for (let attempt = 1; attempt <= 3; attempt++) {
      expect(failuresOf(await round(dataplane, desired))).toEqual([
        'tcp/11.0.0.1/80 BPF_MAP_FAILED',
      ])
    }
    await converge(dataplane, servicesOf(small, other))
    await expectExactly(kernel.dataplane(), servicesOf(small, other))
  })

  test('vips: programs the services that fit', async () => {
    const kernel = new FakeEbpf({ vips: 2 })
    const outcomes = await round(kernel.dataplane(), servicesOf(other, small, big))
    expect(failuresOf(outcomes)).toEqual(['tcp/11.0.0.1/80 BPF_MAP_FAILED'])
    await expectExactly(kernel.dataplane(), servicesOf(other, small))
  })

  test('a failure to attach a program fails only the repair', async () => {
    const kernel = new FakeEbpf()
    kernel.refusedProgram = 'connect6'
    const outcomes = await round(kernel.dataplane(), servicesOf(small))
    expect(failuresOf(outcomes)).toEqual(['repair BPF_LOAD_FAILED'])
    kernel.refusedProgram = undefined
    await converge(kernel.dataplane(), servicesOf(small))
    await expectExactly(kernel.dataplane(), servicesOf(small))
  })
})

/** The state that the audit checks. It excludes the maps that the BPF programs write. */
function pictureOf({ contents, attached }: FakeEbpf): string {
  const { vips, slots, members, ranges } = contents
  const maps = [vips, slots, members, ranges].map(({ entries }) => [...entries].sort())
  return JSON.stringify([maps, [...attached].sort()])
}
