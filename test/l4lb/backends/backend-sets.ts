/** Generators of random backend sets for property tests. */
import fc from 'fast-check'
import type { VipPort } from '../../../src/l4lb/backends/codec.ts'
import { type BackendRecord, backendRecordKeyOf } from '../../../src/model/backend.ts'
import { type Ip, ipFromBigint, ipToBigint } from '../../../src/model/ip.ts'
import { taskKeyOf } from '../../../src/model/task.ts'
import type { VipOptions } from '../../../src/model/vip.ts'
import { DRAIN_REASONS } from '../../../src/model/vip.ts'
import { ip, port, record, vip } from '../records.ts'

const anyPort = fc.integer({ min: 1, max: 65_535 }).map(port)
/** A routable address, which identifies the same host from every node. */
function anyHost(family: 4 | 6): fc.Arbitrary<Ip> {
  const base = ipToBigint(ip(family === 4 ? '10.0.0.0' : 'fd00::'))
  return fc.nat(2 ** 24 - 1).map((number) => ipFromBigint(base + BigInt(number), family))
}

const anyText = fc.string({ unit: 'grapheme', maxLength: 40 })

/** Includes VIP names that are hard to parse. */
const anyIdentity: fc.Arbitrary<VipPort> = fc.record({
  vip: fc.oneof(
    fc
      .tuple(
        fc.constantFrom('/web', 'web', '/a@b', '/Ünter:x', 'a/b%40c'),
        fc.constantFrom('marathon', 'a@b', '50%40', 'x:y'),
      )
      .map(([label, framework]) => vip(label, framework)),
    fc.constant(vip('10.1.2.3')),
  ),
  vipPort: anyPort,
  protocol: fc.constantFrom('tcp', 'udp'),
})

const OPTIONS: readonly VipOptions[] = [
  { algorithm: 'random' },
  { algorithm: 'maglev', drain: 'graceful', locality: 'none' },
  { affinitySeconds: 604_800, drain: 'reset', slowStartSeconds: 1 },
  { drain: 604_800, locality: 'node', retrySeconds: 60, standby: false },
]

/** Generates at least one backend of the given VIP. */
export function anySetOf(identity: VipPort): fc.Arbitrary<readonly BackendRecord[]> {
  const keyOf = (fields: object) => backendRecordKeyOf({ ...identity, ...fields } as BackendRecord)
  const fields = fc.record({
    address: identity.vip.kind === 'address' ? anyHost(4) : fc.oneof(anyHost(4), anyHost(6)),
    port: anyPort,
    weight: fc.nat(65_535),
    nodeIp: fc.constantFrom(ip('10.0.0.1'), ip('10.0.0.2'), ip('fd00::1')),
    taskKey: fc.tuple(anyText, anyText).map(([one, two]) => taskKeyOf(one, two)),
    drainReason: fc.option(fc.constantFrom(...DRAIN_REASONS), { nil: undefined }),
    options: fc.option(fc.constantFrom(...OPTIONS), { nil: undefined }),
  })
  return fc.uniqueArray(fields, { minLength: 1, maxLength: 12, selector: keyOf }).map((all) =>
    all.map(({ options, drainReason, ...each }) =>
      record({
        ...identity,
        ...each,
        ...(options && { options }),
        ...(drainReason && { drainReason }),
      }),
    ),
  )
}

/** Generates the backends of a random VIP. */
export const anySet: fc.Arbitrary<readonly BackendRecord[]> = anyIdentity.chain(anySetOf)
