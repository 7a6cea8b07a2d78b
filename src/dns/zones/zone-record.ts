/** Records as `navstar-dns` takes them: a key such as `web.marathon.mesos A`, and the data as bytes in base64. */
import { type Answer, decode, encode } from 'dns-packet'
import type { Entry } from '../../base/entries.ts'
import { type Ip, ipToBigint, isIpv4 } from '../../model/ip.ts'
import { writeIp } from '../../model/ip-bytes.ts'
import type { Port } from '../../model/port.ts'

/** A record that somebody states. */
export interface ZoneRecord {
  /** Name, space, type. */
  readonly key: string
  readonly data: string
  /** It answers after others of its key. */
  readonly isLast?: boolean
}

type Data<Type> = Extract<Answer, { readonly type: Type }> extends { data: infer D } ? D : never

/** Whether DNS can carry the name. **Source:** RFC 1035 §2.3.4 */
function isName(name: string): boolean {
  return name.length <= 253 && !/[^.]{64}/.test(name)
}

/** Header, root as name, type, class, TTL and length stand before the data of an only answer. */
const DATA_AT = 12 + 1 + 10

/** The data of a record without its length, in base64. */
export function dataOf<Type extends 'CNAME' | 'NS' | 'PTR' | 'SOA' | 'SRV'>(
  type: Type,
  data: Data<Type>,
): string {
  const answer = { name: '.', type, ttl: 0, data } as Answer
  encode({ type: 'response', answers: [answer] }, room)
  return room.toString('base64', DATA_AT, encode.bytes)
}

/** **Source:** RFC 1035 §3.2.2, RFC 3596 §2.1, RFC 2782 */
const TYPE_CODES: Readonly<Record<string, number>> = { A: 1, AAAA: 28, SRV: 33 }
const ANSWER_COUNT_AT = 6
const TYPE_AT = 12 + 1

/** The A, AAAA or SRV records of an entry; none of other entries. */
export function recordsOfEntry({ table, key, value }: Entry): readonly Answer[] {
  const [name = '', type = ''] = key.split(' ')
  const code = TYPE_CODES[type]
  if (table !== 'record' || code === undefined) return []
  const [_ttl, ...texts] = value.split(/[ ,]/)
  return texts.flatMap((text) => {
    room.fill(0, 0, DATA_AT)
    room.writeUInt16BE(1, ANSWER_COUNT_AT)
    room.writeUInt16BE(code, TYPE_AT)
    room.writeUInt16BE(room.write(text, DATA_AT, 'base64'), DATA_AT - 2)
    return (decode(room).answers ?? []).map((answer) => ({ ...answer, name }))
  })
}

/** More than an answer with two names takes. */
const room = Buffer.alloc(1024)

/** A or AAAA records; none for a name that DNS cannot have. */
export function hosts(name: string, addresses: readonly Ip[]): readonly ZoneRecord[] {
  if (!isName(name)) return []
  return addresses.map((address) => {
    writeIp(address, room, 0)
    return isIpv4(address)
      ? { key: `${name} A`, data: room.toString('base64', 0, 4) }
      : { key: `${name} AAAA`, data: room.toString('base64', 0, 16) }
  })
}

/** SRV records of several names; none for those that DNS cannot have. **Source:** dcos-net `dcos_dns.erl` (srv_record) */
export function services(
  names: readonly string[],
  port: Port,
  target: string,
): readonly ZoneRecord[] {
  if (!isName(target)) return []
  const data = dataOf('SRV', { priority: 1, weight: 1, port, target })
  return names.flatMap((name) => (isName(name) ? { key: `${name} SRV`, data } : []))
}

/** The name of an address. */
export function pointer(address: Ip, target: string): readonly ZoneRecord[] {
  if (!isName(target)) return []
  return [{ key: `${reverseName(address)} PTR`, data: dataOf('PTR', target) }]
}

/** `10.0.0.1` → `1.0.0.10.in-addr.arpa`. **Source:** RFC 1035 §3.5, RFC 3596 §2.5 */
export function reverseName(address: Ip): string {
  if (isIpv4(address)) return `${address.split('.').reverse().join('.')}.in-addr.arpa`
  const digits = ipToBigint(address).toString(16).padStart(32, '0')
  return `${[...digits].reverse().join('.')}.ip6.arpa`
}
