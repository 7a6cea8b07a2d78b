import { describe, expect, test } from 'vitest'
import type { Member, MemberState } from '../../../src/model/node.ts'
import { OVERLAY_DEFAULTS } from '../../../src/overlay/config.ts'
import { LeaseCollector, LeaseExpiry } from '../../../src/overlay/subnets/lease-gc.ts'
import {
  encodeLease,
  encodeOwner,
  parseLease,
  RELEASED,
  type StoreRequest,
} from '../../../src/overlay/subnets/schema.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import {
  DCOS,
  documentOf,
  memberOf,
  nodeIdOf,
  tableOfMembers,
  tableOfNetworks,
} from '../cluster.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'

const HOUR_MS = 3_600_000
const [SELF, SILENT, OTHER] = [nodeIdOf(0), nodeIdOf(1), nodeIdOf(2)]
const LEASE = `nodes/${SILENT}`
const POOL = `subnets/${DCOS.id}`
const [SUBNET, VTEP, HALF_RELEASED] = [`${POOL}/7`, 'vteps/5', `${POOL}/9`]

function leaseOf(instanceId = 'first'): string {
  const holds = new Map([
    [POOL, [7]],
    ['vteps', [5]],
  ])
  return encodeLease({ instanceId, holds, frees: new Map([[POOL, [9]]]), isExpired: false })
}

/** Returns a store with the lease and the claims of a node that does not renew them. */
function storeOfSilentNode(): MemoryTree {
  const tree = new MemoryTree()
  tree.create('networks', documentOf([DCOS]).text)
  tree.create(LEASE, leaseOf())
  for (const path of [SUBNET, VTEP, HALF_RELEASED]) tree.create(path, encodeOwner(SILENT))
  return tree
}

describe('the collector', () => {
  async function collect(members: readonly Member[], tree = storeOfSilentNode()) {
    const clock = new VirtualClock()
    const options = { ...OVERLAY_DEFAULTS, leaseMs: 24_000 }
    new LeaseCollector(testContext(clock), options, {
      self: SELF,
      members: tableOfMembers([memberOf(0), ...members]),
      store: new MemoryStore(tree),
      networks: tableOfNetworks([DCOS]),
    }).start()
    await clock.advance(36_000)
    return tree.read(SUBNET)?.value
  }

  test.for(['alive', 'unmanaged', 'suspect'] as const)(
    'keeps the subnets of a node that is %s and does not renew its lease',
    async (state) => {
      expect(await collect([memberOf(1, state)])).toBe(encodeOwner(SILENT))
    },
  )

  test.for(['dead', 'left'] as const)(
    'releases the subnets of a node in state %s',
    async (state) => {
      expect(await collect([memberOf(1, state)])).toBe(RELEASED)
    },
  )

  test.for<[MemberState, boolean]>([
    ['alive', false],
    ['unmanaged', true],
    ['dead', true],
  ])(
    'runs only on the three running nodes with the lowest ids (the third lowest is %s)',
    async ([state, isCollector]) => {
      const others = Array.from({ length: 100 }, (_, index) => memberOf(index + 2))
      const lower = others
        .filter(({ id }) => id < SELF)
        .slice(0, 3)
        .map((member, index) => (index === 2 ? { ...member, state } : member))
      const tree = storeOfSilentNode()
      const orphan = 'subnets/0123456789abcdef/1'
      tree.create(orphan, RELEASED)
      const owner = await collect([...lower, ...others.filter(({ id }) => id > SELF)], tree)
      expect(owner).toBe(isCollector ? RELEASED : encodeOwner(SILENT))
      expect(tree.read(orphan) === undefined).toBe(isCollector)
    },
  )
})

/** Scans a store once per hour, with the default lease duration. */
class Scanner {
  readonly tree = storeOfSilentNode()
  readonly #expiry: LeaseExpiry
  hour = 0
  isReachable = false
  afterRequest: (request: StoreRequest) => unknown = () => undefined

  constructor(self = SELF) {
    this.#expiry = new LeaseExpiry(self, OVERLAY_DEFAULTS.leaseMs)
  }

  get owners() {
    return [SUBNET, VTEP, HALF_RELEASED].map((path) => this.tree.read(path)?.value)
  }

  /** Returns the state of the lease after the scan of `lastHour`. */
  scanUntil(lastHour: number) {
    for (; this.hour <= lastHour; this.hour++) this.#scan()
    const lease = this.tree.read(LEASE)
    if (lease === undefined) return 'removed'
    return parseLease(lease.value).isExpired ? 'expired' : 'valid'
  }

  #scan(): void {
    const view = { leases: this.tree.readAll('nodes'), isReachable: () => this.isReachable }
    for (const steps of this.#expiry.scan(view, this.hour * HOUR_MS)) {
      for (let step = steps.next(); step.done !== true; ) {
        const stored = this.tree.execute(step.value)
        this.afterRequest(step.value)
        step = steps.next(stored)
      }
    }
  }
}

describe('the lease of an unreachable node', () => {
  const OWNED = encodeOwner(SILENT)

  test('expires after 24 hours, and loses its claims 6 hours after the next scan', () => {
    const scanner = new Scanner()
    expect([23, 24, 30].map((hour) => scanner.scanUntil(hour))).toEqual([
      'valid',
      'expired',
      'expired',
    ])
    expect(scanner.owners).toEqual([OWNED, OWNED, OWNED])
    expect(scanner.scanUntil(31)).toBe('removed')
    expect(scanner.owners).toEqual([RELEASED, RELEASED, RELEASED])
  })

  test('is never expired by the node itself', () => {
    expect(new Scanner(SILENT).scanUntil(48)).toBe('valid')
  })

  test.for<[string, (scanner: Scanner) => unknown]>([
    ['a renewal', ({ tree }) => tree.replace(LEASE, leaseOf(), 0)],
    [
      'a new lease with the same version',
      ({ tree }) => tree.remove(LEASE, 0) && tree.create(LEASE, leaseOf('second')),
    ],
    [
      'a scan that did not find it',
      (scanner) => {
        scanner.tree.remove(LEASE, 0)
        scanner.scanUntil(11)
        scanner.tree.create(LEASE, leaseOf())
      },
    ],
  ])('lasts another 24 hours after %s', ([, change]) => {
    const scanner = new Scanner()
    scanner.scanUntil(10)
    change(scanner)
    const { hour } = scanner
    expect([scanner.scanUntil(hour + 23), scanner.scanUntil(hour + 24)]).toEqual([
      'valid',
      'expired',
    ])
  })

  test('lasts 24 hours from the last scan in which the node was reachable', () => {
    const scanner = new Scanner()
    scanner.isReachable = true
    scanner.scanUntil(40)
    scanner.isReachable = false
    expect([scanner.scanUntil(63), scanner.scanUntil(64)]).toEqual(['valid', 'expired'])
  })

  test.for([
    { gapHours: 3, state: 'expired' },
    { gapHours: 4, state: 'valid' },
  ])(
    'is $state after a day in which the store was unreadable for $gapHours hours',
    ({ gapHours, state }) => {
      const scanner = new Scanner()
      scanner.scanUntil(10)
      scanner.hour = 10 + gapHours
      expect(scanner.scanUntil(24)).toBe(state)
    },
  )

  test('does not release a listed claim that is missing or belongs to another node', () => {
    const scanner = new Scanner()
    scanner.tree.replace(SUBNET, encodeOwner(OTHER), 0)
    scanner.tree.remove(VTEP, 0)
    expect(scanner.scanUntil(31)).toBe('removed')
    expect(scanner.owners).toEqual([encodeOwner(OTHER), undefined, RELEASED])
  })

  test('keeps its remaining claims if the node returns during the clean-up', () => {
    const scanner = new Scanner()
    scanner.afterRequest = ({ path }) => path === VTEP && scanner.tree.replace(LEASE, leaseOf(), 1)
    expect(scanner.scanUntil(31)).toBe('valid')
    expect(scanner.owners).toEqual([RELEASED, OWNED, OWNED])
  })
})
