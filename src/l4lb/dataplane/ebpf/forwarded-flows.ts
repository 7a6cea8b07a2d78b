/**
 * Reads and edits the BPF map `tracked`, the connection table of the tc programs that NAT forwarded
 * (routed or bridged) traffic. It has one entry per direction of a connection. The daemon uses it
 * to terminate connections to removed backends and to hand flows over during a dataplane switch.
 */
import type { BpfMap, BpfMapEntries } from '../../../kernel/bpf.ts'
import type { ConntrackEntry, ConntrackTuple } from '../../../kernel/conntrack.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import { writeIpAs16Bytes } from '../../../model/ip.ts'
import { type Protocol, protocolToNumber } from '../../../model/port.ts'
import { parseServiceKey } from '../../../model/vip.ts'
import type { ServiceKeyAndBackend } from '../dataplane.ts'
import { readUint32, toBinaryString } from '../slots.ts'
import {
  BPF_STRUCT_SIZES,
  encodeVipBackendKey,
  encodeVipKey,
  decodeVipBackendKey as toMember,
} from './maps.ts'

/** The sizes of a key (a 5-tuple) and a value (its translation) in the BPF map `tracked`. */
const WAY_BYTES = 40
const TRACKED_BYTES = 48
/**
 * The size of a connection's source and destination addresses and ports (the C `struct ends`). Each
 * key and each value of the BPF map `tracked` starts with this struct.
 */
const ENDS_BYTES = 36
const MARKS = 36
const SEEN_NS = 40
/**
 * A TCP connection that is idle for longer than this (125 minutes) is considered dead. The limit is
 * just above the default TCP keepalive interval of two hours.
 */
const IDLE_NS = 7_500_000_000_000n

/** The flag bits of an entry in the tc programs' connection table (`enum mark` in `layout.h`). */
const REPLY = 1
const CUT = 8
const SHOWS = 16
const FOREIGN = 64
const ENDED = 4

/** An entry of the tc programs' connection table: the 5-tuple and NAT state of one direction. */
interface Entry {
  readonly way: Uint8Array
  readonly tracked: Uint8Array
}

/** Queries and terminates the forwarded connections that the tc programs track in a BPF map. */
export class ForwardedConnectionTable {
  readonly #map: BpfMap

  constructor(map: BpfMap) {
    this.#map = map
  }

  /**
   * Terminates the forwarded connections to these backends. UDP flows are deleted, so that their
   * next datagram is balanced again. TCP connections are flagged, so that the next packet gets a
   * reset.
   */
  async end(protocol: Protocol, leavers: readonly ServiceKeyAndBackend[]): Promise<void> {
    const members = new Set(
      leavers.map(({ key, backend }) =>
        toBinaryString(encodeVipBackendKey(encodeVipKey(parseServiceKey(key)), backend)),
      ),
    )
    const all = await this.#all(protocol)
    const isMeant = (entry: Entry) => members.has(toBinaryString(memberOf(entry)))
    // UDP flows that began before a switch to the eBPF dataplane are still DNATed by nftables or
    // IPVS, so the BPF maps do not show their backends. When a VIP loses any backend, delete all
    // such flows of that VIP. They are then balanced again.
    const left = leavers.filter(
      ({ key, backend }) => !isSameEndpoint(parseServiceKey(key), backend),
    )
    const vips = new Set(left.map(({ key }) => key))
    const isTakenOver = (entry: Entry) => {
      const member = (marksOf(entry) & FOREIGN) !== 0 && toMember(memberOf(entry))
      return protocol === 'udp' && member && vips.has(member.key)
    }
    const ended = all.filter((each) => (isOwn(each) ? isMeant(each) : isTakenOver(each)))
    if (ended.length === 0) return
    if (protocol === 'udp') await this.#forget(ended, all)
    else await this.#cut(ended)
  }

  /**
   * Returns the service and backend of each forwarded connection of this protocol that the tc
   * programs balance. A backend with several connections appears several times.
   */
  async members(protocol: Protocol): Promise<readonly ServiceKeyAndBackend[]> {
    const own = (await this.#all(protocol)).filter(isOwn)
    return own.flatMap((entry) => toMember(memberOf(entry)) ?? [])
  }

  /**
   * Makes the tc programs skip the UDP flows that conntrack already DNATs. After a switch to eBPF,
   * these flows thus keep the backend that nftables or IPVS chose.
   */
  async leaveToOthers(entries: readonly ConntrackEntry[]): Promise<void> {
    const translated = entries.filter(
      ({ original, reply }) =>
        original.destination.address !== reply.source.address ||
        original.destination.port !== reply.source.port,
    )
    if (translated.length === 0) return
    const tracked = new Uint8Array(TRACKED_BYTES)
    tracked[MARKS] = FOREIGN
    new DataView(tracked.buffer).setBigUint64(SEEN_NS, process.hrtime.bigint(), true)
    const ways = translated.map(({ original }) => encodeWay(original))
    await this.#map.update(Buffer.concat(ways), Buffer.concat(ways.map(() => tracked)))
  }

  /** Returns true if any forwarded TCP connection is still open and has not timed out. */
  async isInUse(): Promise<boolean> {
    const since = process.hrtime.bigint() - IDLE_NS
    return entriesOf(await this.#map.dump()).some((entry) => {
      const { way, tracked } = entry
      const isOpen = (marksOf(entry) & (REPLY | SHOWS | ENDED | CUT)) === 0
      const seen = new DataView(tracked.buffer, tracked.byteOffset).getBigUint64(SEEN_NS, true)
      return isOpen && readUint32(way, ENDS_BYTES) === protocolToNumber('tcp') && seen > since
    })
  }

  async #all(protocol: Protocol): Promise<Entry[]> {
    const number = protocolToNumber(protocol)
    return entriesOf(await this.#map.dump()).filter(
      ({ way }) => readUint32(way, ENDS_BYTES) === number,
    )
  }

  /**
   * Deletes UDP flows from the BPF connection table for forwarded traffic. It also deletes the
   * helper entries that undo source NAT for those flows.
   */
  async #forget(ended: readonly Entry[], all: readonly Entry[]): Promise<void> {
    const ends = new Set(ended.map(({ way }) => toBinaryString(way.subarray(0, ENDS_BYTES))))
    const shown = all.filter(
      (entry) =>
        (marksOf(entry) & SHOWS) !== 0 &&
        ends.has(toBinaryString(entry.tracked.subarray(0, ENDS_BYTES))),
    )
    await this.#map.delete(Buffer.concat([...ended, ...shown].map(({ way }) => way)))
  }

  async #cut(ended: readonly Entry[]): Promise<void> {
    const forth = ended.filter((entry) => (marksOf(entry) & REPLY) === 0)
    const values = forth.map(({ tracked }) => {
      const cut = Uint8Array.from(tracked)
      cut[MARKS] = (cut[MARKS] ?? 0) | CUT
      return cut
    })
    if (forth.length > 0) {
      await this.#map.update(Buffer.concat(forth.map(({ way }) => way)), Buffer.concat(values))
    }
  }
}

function entriesOf({ keys, values }: BpfMapEntries): Entry[] {
  return Array.from({ length: keys.length / WAY_BYTES }, (_, at) => {
    return {
      way: keys.subarray(at * WAY_BYTES, (at + 1) * WAY_BYTES),
      tracked: values.subarray(at * TRACKED_BYTES, (at + 1) * TRACKED_BYTES),
    }
  })
}

/** Encodes a UDP conntrack tuple as a key of the BPF map `tracked` (`struct way`). */
function encodeWay({ source, destination }: ConntrackTuple): Uint8Array {
  const way = new Uint8Array(WAY_BYTES)
  writeIpAs16Bytes(source.address, way, 0)
  writeIpAs16Bytes(destination.address, way, 16)
  new DataView(way.buffer).setUint16(32, source.port)
  new DataView(way.buffer).setUint16(34, destination.port)
  way[ENDS_BYTES] = protocolToNumber('udp')
  return way
}

function marksOf({ tracked }: Entry): number {
  return tracked[MARKS] ?? 0
}

/**
 * True if this entry of the BPF connection table records a DNAT that navstar's tc programs perform.
 * False for a helper entry that undoes source NAT, and for a flow that nftables or IPVS translates.
 */
function isOwn(entry: Entry): boolean {
  return (marksOf(entry) & (SHOWS | FOREIGN)) === 0
}

/**
 * Returns the VIP and the backend of an entry in the BPF connection table, encoded as the C `struct
 * member_key`.
 *
 * In the client's direction, NAT changes the destination from the VIP to the backend. In the reply
 * direction, it changes the source from the backend to the VIP.
 */
function memberOf(entry: Entry): Uint8Array {
  const { way, tracked } = entry
  const isReply = (marksOf(entry) & REPLY) !== 0
  const member = new Uint8Array(BPF_STRUCT_SIZES.memberKey)
  const [address, port] = isReply ? [0, 32] : [16, 34]
  const [vip, backend] = isReply ? [tracked, way] : [way, tracked]
  member.set(vip.subarray(address, address + 16), 0)
  member.set(vip.subarray(port, port + 2), 16)
  member[18] = way[ENDS_BYTES] ?? 0
  member.set(backend.subarray(address, address + 16), BPF_STRUCT_SIZES.vipKey)
  member.set(backend.subarray(port, port + 2), BPF_STRUCT_SIZES.vipKey + 16)
  return member
}
