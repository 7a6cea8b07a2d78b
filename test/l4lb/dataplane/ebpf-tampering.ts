/**
 * Simulates changes to the BPF maps by other programs, or by a daemon that crashed between writes.
 */
import fc from 'fast-check'
import { CGROUP_PROGRAMS } from '../../../src/l4lb/dataplane/ebpf/ebpf.ts'
import {
  encodeEndpoint,
  encodeVipBackendKey,
  encodeVipKey,
  STRUCT_SIZES,
} from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { packUint32s } from '../../../src/l4lb/dataplane/slots.ts'
import type { Backend, Service } from '../../../src/model/vip.ts'
import { anyService } from '../services.ts'
import { type FakeEbpf, uint32, vipValue } from './fake-ebpf.ts'

/** An external change to the kernel's state. `name` appears in counterexamples. */
export interface Tampering {
  readonly name: string
  readonly inflict: (kernel: FakeEbpf) => void
}

const number = fc.oneof(fc.integer({ min: 0, max: 6 }), fc.constant(0xffff_ffff))
const mapName = fc.constantFrom('vips', 'slots', 'members')
const pick = fc.nat(50)

const deleted = fc.tuple(mapName, pick).map(
  ([map, index]): Tampering => ({
    name: `delete entry ${index} of ${map}`,
    inflict: ({ contents }) => {
      const key = keyAt([...contents[map].entries.keys()], index)
      if (key !== undefined) contents[map].edit(key)
    },
  }),
)

const wrongSlots = fc.tuple(pick, number).map(
  ([index, slots]): Tampering => ({
    name: `VIP ${index} has ${slots} slots`,
    inflict: ({ contents }) => {
      const key = keyAt([...contents.vips.entries.keys()], index)
      if (key !== undefined) contents.vips.edit(key, vipValue({ slots }))
    },
  }),
)

const wrongChoosing = fc.tuple(pick, fc.integer({ min: 1, max: 5 }), number).map(
  ([index, word, value]): Tampering => ({
    name: `VIP ${index} has ${value} for its choice in word ${word}`,
    inflict: ({ contents }) => {
      const [key, held] =
        [...contents.vips.entries][index % Math.max(1, contents.vips.entries.size)] ?? []
      if (key === undefined || held === undefined) return
      const changed = Buffer.from(held, 'hex')
      changed.writeUInt32LE(value, 4 * word)
      contents.vips.edit(new Uint8Array(Buffer.from(key, 'hex')), changed)
    },
  }),
)

const counted = anyService.map(
  (service): Tampering => ({
    name: `measures and a cursor of ${service.protocol} ${service.address} ${service.port}`,
    inflict: ({ contents }) => {
      for (const [key] of memberEntries(service)) {
        contents.measures.edit(key, new Uint8Array(STRUCT_SIZES.measure))
      }
      contents.cursors.edit(encodeVipKey(service), new Uint8Array(STRUCT_SIZES.cursor))
    },
  }),
)

const copiedVip = fc.tuple(pick, anyService).map(
  ([index, service]): Tampering => ({
    name: `VIP ${index} copied to ${service.protocol} ${service.address} ${service.port}`,
    inflict: ({ contents }) => {
      const value = keyAt([...contents.vips.entries.values()], index)
      if (value !== undefined) contents.vips.edit(encodeVipKey(service), value)
    },
  }),
)

const junkSlot = fc.tuple(anyService, number).map(
  ([service, slot]): Tampering => ({
    name: `slot ${slot} of ${service.protocol} ${service.address} ${service.port}`,
    inflict: ({ contents }) => {
      contents.slots.edit(
        Buffer.concat([encodeVipKey(service), packUint32s([slot])]),
        encodeEndpoint(ANYWHERE),
      )
    },
  }),
)

const members = anyService.map(
  (service): Tampering => ({
    name: `members of ${service.protocol} ${service.address} ${service.port}`,
    inflict: ({ contents }) => {
      for (const [key, weight] of memberEntries(service)) contents.members.edit(key, weight)
    },
  }),
)

const wrongWeight = fc.tuple(pick, number).map(
  ([index, weight]): Tampering => ({
    name: `member ${index} weighs ${weight}`,
    inflict: ({ contents }) => {
      const key = keyAt([...contents.members.entries.keys()], index)
      if (key !== undefined) contents.members.edit(key, packUint32s([weight]))
    },
  }),
)

const detached = fc.constantFrom(...CGROUP_PROGRAMS).map(
  (program): Tampering => ({
    name: `detach ${program}`,
    inflict: ({ attached }) => void attached.delete(program),
  }),
)

const wrongRange = fc.nat(7).map(
  (index): Tampering => ({
    name: `range ${index}`,
    inflict: ({ contents }) =>
      contents.ranges.edit(uint32(index), new Uint8Array(STRUCT_SIZES.rangeValue).fill(index)),
  }),
)

export const anyTampering: fc.Arbitrary<Tampering> = fc.oneof(
  deleted,
  wrongSlots,
  wrongChoosing,
  counted,
  copiedVip,
  junkSlot,
  members,
  wrongWeight,
  detached,
  wrongRange,
)

const ANYWHERE = { address: '10.66.6.6', port: 666, weight: 1 } as unknown as Backend

function memberEntries(service: Service): [Uint8Array, Uint8Array][] {
  return service.backends.map((backend) => [
    encodeVipBackendKey(encodeVipKey(service), backend),
    packUint32s([backend.weight]),
  ])
}

function keyAt(texts: readonly string[], index: number): Uint8Array | undefined {
  const text = texts[index % Math.max(1, texts.length)]
  return text === undefined ? undefined : new Uint8Array(Buffer.from(text, 'hex'))
}
