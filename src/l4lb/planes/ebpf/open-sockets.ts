/** Which sockets the programs have sent to which backend, from the maps that they keep of it. */
import type { BpfEntries, BpfMap } from '../../../kernel/bpf.ts'
import type { SocketTarget } from '../../../kernel/sockets.ts'
import { type Protocol, protocolNumber } from '../../../model/port.ts'
import { parseServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import type { ServiceMember } from '../../plane.ts'
import { textOf } from '../words.ts'
import { decodeEndpoint, decodeVipKey, encodeMemberKey, encodeVipKey, SIZES } from './layout.ts'

/** Maps that only the programs write. */
export interface SocketMaps {
  /** By socket and backend: the VIP that was meant. Of TCP and UDP. */
  readonly origins: BpfMap
  /** By socket and VIP: the backend of an unconnected socket of UDP. */
  readonly flows: BpfMap
  /** By client and VIP: the backend that it had last. */
  readonly affinities: BpfMap
  /** By socket: the VIP and backend that it is connected to. */
  readonly connections: BpfMap
}

/** Takes sockets and what is kept of them together. */
export interface OpenSockets {
  targetsOf(protocol: Protocol, leavers: readonly ServiceMember[]): Promise<SocketTarget[]>
  /** How many connections of TCP are open to each. */
  count(members: readonly ServiceMember[]): Promise<readonly number[]>
  /** All that sockets were sent to. */
  members(protocol: Protocol): Promise<readonly ServiceMember[]>
  /** Deletes what is kept of flows of UDP to them. */
  forgetFlows(leavers: readonly ServiceMember[]): Promise<void>
  /** Deletes them as anybody's last backend. */
  forgetClients(leavers: readonly ServiceMember[]): Promise<void>
}

/** A map whose entries tell a member: the key of its VIP and the endpoint. */
interface Layout {
  readonly keySize: number
  readonly valueSize: number
  /** struct member_key of an entry. */
  memberOf(key: Uint8Array, value: Uint8Array): Uint8Array
}

/** struct origin_key and struct endpoint; the protocol is not told. */
const ORIGINS: Layout = {
  keySize: 32,
  valueSize: SIZES.endpoint,
  memberOf: (key, value) => {
    const member = new Uint8Array(SIZES.memberKey)
    member.set(value.subarray(0, 18), 0)
    member[18] = UDP
    member.set(key.subarray(8, 28), SIZES.vipKey)
    return member
  },
}

/** struct flow_key and struct endpoint; the same begins struct affinity_key and struct affinity. */
const FLOWS: Layout = { keySize: 32, valueSize: SIZES.endpoint, memberOf: ofKeyAndValue }
const AFFINITIES: Layout = { keySize: 32, valueSize: 32, memberOf: ofKeyAndValue }

/** A cookie and struct connection. */
const CONNECTIONS: Layout = {
  keySize: 8,
  valueSize: 56,
  memberOf: (_, value) => value.subarray(0, SIZES.memberKey),
}

const UDP = 17

/**
 * From here on a port may stand for another one, where one socket means two VIPs by one backend. The programs choose
 * anew for such a socket once its backend is gone.
 *
 * **Source:** `native/bpf/src/alias.h`
 */
const FIRST_ALIAS = 64512

/** Each question reads the map that tells it. */
export function openSockets(maps: SocketMaps): OpenSockets {
  const forget = async (map: BpfMap, layout: Layout, leavers: readonly ServiceMember[]) => {
    const found = matching(await map.dump(), layout, membersOf(leavers))
    if (found.length > 0) await map.delete(Buffer.concat(found.map(({ key }) => key)))
  }
  const sent = async (protocol: Protocol) => {
    const entries = entriesOf(await maps.connections.dump(), CONNECTIONS)
    const own = entries.filter(({ member }) => member[18] === protocolNumber(protocol))
    // Sockets of UDP that are not connected, and those that an older version connected, are known by their origin only.
    if (protocol === 'tcp') return own
    const origins = entriesOf(await maps.origins.dump(), ORIGINS)
    return [...own, ...origins.filter(({ member }) => portOf(member) < FIRST_ALIAS)]
  }
  return {
    targetsOf: async (protocol, leavers) => {
      const members = membersOf(leavers)
      const entries = (await sent(protocol)).filter(({ member }) => members.has(textOf(member)))
      return [...entries.map(targetOf), ...leavers.flatMap(untranslatedTargets)]
    },
    count: async (members) => {
      const open = Map.groupBy(await sent('tcp'), ({ member }) => textOf(member))
      return members.map((member) => open.get(textOf(memberKeyOf(member)))?.length ?? 0)
    },
    members: async (protocol) => {
      return (await sent(protocol)).flatMap(({ member }) => memberOf(member) ?? [])
    },
    forgetFlows: async (leavers) => {
      await forget(maps.origins, ORIGINS, leavers)
      await forget(maps.flows, FLOWS, leavers)
    },
    forgetClients: (leavers) => forget(maps.affinities, AFFINITIES, leavers),
  }
}

interface Entry {
  /** Begins with a socket's cookie, or a client's. */
  readonly key: Uint8Array
  readonly member: Uint8Array
}

function ofKeyAndValue(key: Uint8Array, value: Uint8Array): Uint8Array {
  const member = new Uint8Array(SIZES.memberKey)
  member.set(key.subarray(8, 28), 0)
  member.set(value.subarray(0, SIZES.endpoint), SIZES.vipKey)
  return member
}

function entriesOf({ keys, values }: BpfEntries, layout: Layout): Entry[] {
  const { keySize, valueSize, memberOf } = layout
  return Array.from({ length: keys.length / keySize }, (_, index) => {
    const key = keys.subarray(index * keySize, (index + 1) * keySize)
    return {
      key,
      member: memberOf(key, values.subarray(index * valueSize, (index + 1) * valueSize)),
    }
  })
}

/** The backend's. */
function portOf(member: Uint8Array): number {
  return new DataView(member.buffer, member.byteOffset).getUint16(SIZES.vipKey + 16)
}

function matching(dump: BpfEntries, layout: Layout, members: ReadonlySet<string>): Entry[] {
  return entriesOf(dump, layout).filter(({ member }) => members.has(textOf(member)))
}

function membersOf(leavers: readonly ServiceMember[]): ReadonlySet<string> {
  return new Set(leavers.map((leaver) => textOf(memberKeyOf(leaver))))
}

function memberKeyOf({ key, backend }: ServiceMember): Uint8Array {
  return encodeMemberKey(encodeVipKey(parseServiceKey(key)), backend)
}

/** struct member_key; undefined for a protocol that navstar never writes. */
export function memberOf(bytes: Uint8Array): ServiceMember | undefined {
  const vip = decodeVipKey(bytes, 0)
  return vip && { key: serviceKeyOf(vip), backend: decodeEndpoint(bytes, SIZES.vipKey) }
}

/** A socket of UDP is connected to its VIP anew, where another backend is chosen for it. */
function targetOf({ key, member }: Entry): SocketTarget {
  const cookie = new DataView(key.buffer, key.byteOffset).getBigUint64(0, true)
  const peer = decodeEndpoint(member, SIZES.vipKey)
  return member[18] === UDP ? { cookie, peer, anew: decodeEndpoint(member, 0) } : { cookie, peer }
}

/** Where the VIP itself counts as a backend that left: all that were connected to it before it was one. */
function untranslatedTargets({ key, backend: { address, port } }: ServiceMember): SocketTarget[] {
  const vip = parseServiceKey(key)
  const peer = { address, port }
  return vip.address === address && vip.port === port ? [{ cookie: 0n, peer, anew: peer }] : []
}
