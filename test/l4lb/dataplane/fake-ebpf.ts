/** An in-memory kernel for the eBPF dataplane. Its state outlives the dataplanes opened on it. */

import type { Table } from '../../../src/base/table.ts'
import type { BpfMap } from '../../../src/kernel/bpf.ts'
import type { SocketDestroyRequest } from '../../../src/kernel/sockets.ts'
import type { SocketMaps } from '../../../src/l4lb/dataplane/ebpf/connections.ts'
import { EbpfDataplane, type EbpfKernelApi } from '../../../src/l4lb/dataplane/ebpf/ebpf.ts'
import {
  encodeVipValue,
  MAX_VIP_RANGES,
  STRUCT_SIZES,
  type VipBpfMapValue,
} from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { type Cidr, parseCidr, type RangeInUse } from '../../../src/model/cidr.ts'
import type { Protocol } from '../../../src/model/port.ts'
import { FakeBpfContent, FakeBpfMap } from '../../../testbed/fakes/bpf-map.ts'

/** The ranges of named VIPs in these tests. */
export const RANGES: readonly Cidr[] = ['11.0.0.0/8', 'fd01:c::/64'].map((text) => {
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new Error(text)
  return cidr
})

/** Encodes numbers as the BPF maps store them. */
export function uint32(...numbers: readonly number[]): Uint8Array {
  return new Uint8Array(Uint32Array.from(numbers).buffer)
}

/** Encodes a `struct vip` for a VIP without options. */
export function vipValue(value: Partial<VipBpfMapValue>): Uint8Array {
  const none = {
    slots: 0,
    firstHead: 0,
    heads: 0,
    affinitySeconds: 0,
  } as const
  return encodeVipValue({ ...none, algorithm: 'random', ...value })
}

export const MAP_NAMES = [
  'vips',
  'slots',
  'members',
  'measures',
  'cursors',
  'ranges',
  'origins',
  'flows',
  'affinities',
  'connections',
] as const

type MapName = (typeof MAP_NAMES)[number]

/** Fake BPF maps and links. */
export class FakeEbpf {
  readonly contents: Readonly<Record<MapName, FakeBpfContent>>
  readonly attached: Set<string> = new Set()
  readonly fallThrough: FakeBpfContent = new FakeBpfContent({
    keySize: 4,
    valueSize: 8,
    maxEntries: 2,
    kind: 'array',
  })
  /** Records the sockets that were destroyed. */
  readonly destroyed: (SocketDestroyRequest & { readonly protocol: Protocol })[] = []
  /** Attaching this program throws. */
  refusedProgram: string | undefined

  /** @param maxEntries the capacity of the service maps */
  constructor(maxEntries: Partial<Record<MapName, number>> = {}) {
    const hash = (name: MapName, keySize: number, valueSize: number) =>
      new FakeBpfContent({ keySize, valueSize, maxEntries: maxEntries[name] ?? 1000 })
    this.contents = {
      vips: hash('vips', STRUCT_SIZES.vipKey, STRUCT_SIZES.vipValue),
      slots: hash('slots', STRUCT_SIZES.slotKey, STRUCT_SIZES.endpoint),
      members: hash('members', STRUCT_SIZES.memberKey, STRUCT_SIZES.memberValue),
      measures: hash('measures', STRUCT_SIZES.memberKey, STRUCT_SIZES.measure),
      cursors: hash('cursors', STRUCT_SIZES.vipKey, STRUCT_SIZES.cursor),
      origins: hash('origins', 32, STRUCT_SIZES.endpoint),
      flows: hash('flows', 32, STRUCT_SIZES.endpoint),
      affinities: hash('affinities', 32, 32),
      connections: hash('connections', 8, 56),
      ranges: new FakeBpfContent({
        keySize: STRUCT_SIZES.rangeKey,
        valueSize: STRUCT_SIZES.rangeValue,
        maxEntries: MAX_VIP_RANGES,
        kind: 'array',
      }),
    }
  }

  /** Opens the maps that only the BPF programs write. */
  socketMaps(): SocketMaps {
    const { origins, flows, affinities, connections } = this.#kernel().maps
    return { origins, flows, affinities, connections }
  }

  /** Opens a new dataplane, as a restarted daemon would. */
  dataplane(rangesInUse?: Table<string, RangeInUse>): EbpfDataplane {
    return new EbpfDataplane(this.#kernel(), { ranges: RANGES, rangesInUse })
  }

  #kernel(): EbpfKernelApi {
    const open = (name: MapName): BpfMap => new FakeBpfMap(this.contents[name])
    return {
      maps: {
        vips: open('vips'),
        slots: open('slots'),
        members: open('members'),
        measures: open('measures'),
        cursors: open('cursors'),
        origins: open('origins'),
        flows: open('flows'),
        affinities: open('affinities'),
        connections: open('connections'),
        ranges: open('ranges'),
        fallThrough: new FakeBpfMap(this.fallThrough),
        rejections: new FakeBpfMap(
          new FakeBpfContent({ keySize: 24, valueSize: 8, maxEntries: 4096 }),
        ),
      },
      features: { tracksConnections: true, identifiesClients: true, canDestroySockets: true },
      destroySockets: async (protocol, targets) => {
        this.destroyed.push(...targets.map((target) => ({ protocol, ...target })))
        return { reconnected: 0, destroyed: targets.length }
      },
      attach: async (program) => {
        if (program === this.refusedProgram) throw new Error('EPERM')
        this.attached.add(program)
      },
      isCurrent: async (program) => this.attached.has(program),
      areAttached: async (programs) => programs.every((each) => this.attached.has(each)),
      close: () => undefined,
    }
  }
}
