/**
 * Generates arbitrary DNS data of tasks, nodes and Mesos masters for property tests and fuzzing.
 */
import fc from 'fast-check'
import type { DnsPayload } from '../../../src/dns/zones/codec.ts'
import type { Port } from '../../../src/model/port.ts'
import { anyIp } from '../../model/addresses.ts'

const anyText = fc.string({ unit: 'grapheme', maxLength: 20 })
const anyPort = fc.integer({ min: 1, max: 65_535 }).map((number) => number as Port)
const anyIps = fc.array(anyIp, { maxLength: 3 })

const anyTaskPort = fc.record(
  {
    protocol: fc.constantFrom('tcp' as const, 'udp' as const),
    port: anyPort,
    hostPort: anyPort,
    name: anyText.filter((name) => name !== ''),
    vips: fc.array(anyText, { maxLength: 2 }),
  },
  { requiredKeys: ['protocol', 'vips'] },
)

export const arbitraryDnsSourceData: fc.Arbitrary<DnsPayload> = fc.oneof(
  fc.record({
    kind: fc.constant('task' as const),
    isUnhealthy: fc.boolean(),
    suffix: anyText,
    namespace: anyText,
    name: anyText,
    nodeIp: anyIp,
    addresses: anyIps,
    ports: fc.array(anyTaskPort, { maxLength: 3 }),
  }),
  fc.record(
    {
      kind: fc.constant('node' as const),
      address: anyIp,
      hostName: anyText,
      agentPort: anyPort,
      schedulers: fc.array(fc.record({ address: anyIp, namespace: anyText }), {
        maxLength: 3,
      }),
    },
    { requiredKeys: ['kind', 'address', 'hostName', 'schedulers'] },
  ),
  fc.record(
    {
      kind: fc.constant('masters' as const),
      sinceMs: fc.maxSafeNat(),
      leaderPort: anyPort,
      addresses: anyIps,
    },
    { requiredKeys: ['kind', 'sinceMs', 'addresses'] },
  ),
)

/** Returns a valid gossip record key for the DNS data of a task, a node or the Mesos masters. */
export function getGossipRecordKey({ kind }: DnsPayload): string {
  return kind === 'task' ? 'task/1' : kind
}
