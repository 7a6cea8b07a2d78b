/** Generates deterministic VIPs and backends. */
import { encodeBackends, parseBackends } from '../src/l4lb/backends/codec.ts'
import { type BackendRecord, backendRecordKeyOf } from '../src/model/backend.ts'
import { type Cidr, parseCidr } from '../src/model/cidr.ts'
import { type Ip, ipFromBigint } from '../src/model/ip.ts'
import type { NodeId } from '../src/model/node.ts'
import type { Port } from '../src/model/port.ts'
import type { LocalRecord } from '../src/model/record.ts'
import { taskKeyOf } from '../src/model/task.ts'
import type { Service } from '../src/model/vip.ts'

/** The range that contains all synthetic VIPs. */
export const VIP_RANGE: Cidr = known(parseCidr('11.0.0.0/8'))

/** The number of backends of each VIP in the `scale` benchmark. */
export const TASKS_PER_VIP = 10

const FIRST_BACKEND = 0x0a_80_00_00n // 10.128.0.0
const FIRST_VIP = 0x0b_80_00_00n // 11.128.0.0
const NODE = '10.77.0.1' as Ip
const NODE_ID = '6a1e0c9f2b7d48536a1e0c9f2b7d4853' as NodeId

/** Returns a unique address for each backend index. */
export function backendAddress(index: number): Ip {
  return ipFromBigint(FIRST_BACKEND + BigInt(index), 4)
}

/** The address of the VIP `index` of {@link syntheticServices}. */
export function vipAddress(index: number): Ip {
  return ipFromBigint(FIRST_VIP + BigInt(index), 4)
}

/** Generates services in the form that a dataplane accepts. */
export function* syntheticServices(vips: number, backends: number): Generator<Service> {
  for (let vip = 0; vip < vips; vip++) {
    yield {
      address: vipAddress(vip),
      port: 80 as Port,
      protocol: 'tcp',
      backends: Array.from({ length: backends }, (_, backend) => ({
        address: backendAddress(vip * backends + backend),
        port: 8080 as Port,
        weight: 1,
      })),
    }
  }
}

/** The time of every synthetic claim on a DNS name. */
export const CLAIM_TIME_MS: number = Date.UTC(2026, 0)

/**
 * Returns the records of a named VIP's backends, whose indexes are unique across VIPs. The records
 * are encoded and decoded, because records from gossip use less memory than those built here.
 */
export function syntheticRecords(
  vip: number,
  backends: readonly number[],
  weight = 1,
): readonly BackendRecord[] {
  return parseBackends({ ...syntheticSet(vip, backends, weight), node: NODE_ID }).backends
}

/** Returns the same backends as the gossip record that their node would publish. */
export function syntheticSet(vip: number, backends: readonly number[], weight = 1): LocalRecord {
  const { record } = encodeBackends(
    backends.map((each) => statedRecord(vip, each, weight)),
    CLAIM_TIME_MS,
  )
  if (record === undefined) throw new Error('a VIP without backends has no record')
  return record
}

export function syntheticRecord(vip: number, backend: number, weight = 1): BackendRecord {
  const [record] = syntheticRecords(vip, [backend], weight)
  return known(record)
}

function statedRecord(vip: number, backend: number, weight: number): BackendRecord {
  const label = `service-${vip}`
  const record = {
    vip: {
      kind: 'named',
      label,
      rawLabel: `/${label}`,
      framework: 'marathon',
      name: `${label}.marathon`,
    },
    vipPort: 80 as Port,
    protocol: 'tcp',
    address: backendAddress(backend),
    port: 8080 as Port,
    weight,
    nodeIp: NODE,
    taskKey: taskKeyOf('f7a3c1de-0001', `${label}.${backend}`),
  } as const
  return { ...record, key: backendRecordKeyOf(record) }
}

function known<T>(value: T | undefined): T {
  if (value === undefined) throw new Error('not a constant of this file')
  return value
}
