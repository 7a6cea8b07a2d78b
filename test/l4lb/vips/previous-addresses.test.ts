import { beforeEach, describe, expect, test } from 'vitest'
import type { BackendChanges } from '../../../src/l4lb/backends/registry.ts'
import { DesiredState } from '../../../src/l4lb/balancer/desired-state.ts'
import { VipAllocator } from '../../../src/l4lb/vips/allocator.ts'
import { PreviousVips } from '../../../src/l4lb/vips/previous-addresses.ts'

import type { Service, ServiceKey } from '../../../src/model/vip.ts'
import { ip, nodeId, port, RULES, record, vip } from '../records.ts'

const RANGES = [{ first: ip('11.0.0.0'), last: ip('11.0.0.255') }]
const DRAIN_MS = 60_000
const node = nodeId(2)

let addresses: VipAllocator
let desired: DesiredState
let held: Map<ServiceKey, Service>
let nowMs: number

beforeEach(() => {
  addresses = new VipAllocator(RANGES)
  desired = new DesiredState(addresses, RULES, DRAIN_MS)
  held = new Map()
  nowMs = 1000
})

function update(changes: BackendChanges, moved?: Iterable<string>) {
  const context = { nodeIp: undefined, nowMs, ...(moved && { moved }) }
  for (const [key, service] of desired.update(changes, context)) {
    if (service === undefined) held.delete(key)
    else held.set(key, service)
  }
}

/** Sets a peer's claim for a name. Undefined withdraws the claim. */
function claim(label: string, address: string | undefined, claimedAtMs = 5): void {
  const name = `${label}.marathon`
  const wanted = address === undefined ? undefined : { address: ip(address), claimedAtMs }
  update([], addresses.claim([{ family: 4, name, node, claim: wanted }]))
}

/** Lists the served names, addresses and ports, with `former` after previous addresses. */
function served(): string[] {
  const texts = [...held.values()].map(({ address, port: each, name, isPrevious, backends }) => {
    const weights = backends.map(({ weight }) => weight).join()
    return `${name} ${address}:${each} [${weights}]${isPrevious === true ? ' former' : ''}`
  })
  return texts.sort()
}

describe('a name whose address moves', () => {
  beforeEach(() => {
    claim('web', '11.0.0.1')
    update([[record(), true]])
    expect(served()).toEqual(['web.marathon 11.0.0.1:80 [1]'])
    nowMs += 1000
    claim('web', '11.0.0.2')
  })

  test('is served at both addresses for the drain time, with its current backends', () => {
    expect(served()).toEqual([
      'web.marathon 11.0.0.1:80 [1] former',
      'web.marathon 11.0.0.2:80 [1]',
    ])
    update([
      [record({ weight: 0 }), true],
      [record({ vipPort: port(443) }), true],
    ])
    expect(served()).toEqual([
      'web.marathon 11.0.0.1:443 [1] former',
      'web.marathon 11.0.0.1:80 [0] former',
      'web.marathon 11.0.0.2:443 [1]',
      'web.marathon 11.0.0.2:80 [0]',
    ])
    expect(desired.nextDueMs).toBe(nowMs + DRAIN_MS)
    nowMs += DRAIN_MS - 1
    update([])
    expect(served()).toHaveLength(4)
    nowMs += 1
    update([])
    expect(served()).toEqual(['web.marathon 11.0.0.2:443 [1]', 'web.marathon 11.0.0.2:80 [0]'])
    expect(desired.nextDueMs).toBe(Number.POSITIVE_INFINITY)
  })

  test('immediately loses its previous address, on all ports, to a name that needs it', () => {
    claim('api', '11.0.0.1')
    expect(served()).toContain('web.marathon 11.0.0.1:80 [1] former') // api has no backends
    update([[record({ vip: vip('/api'), vipPort: port(443) }), true]])
    expect(served()).toEqual(['api.marathon 11.0.0.1:443 [1]', 'web.marathon 11.0.0.2:80 [1]'])
    expect(desired.problems).toEqual([])
  })

  test('loses its previous address to a literal VIP, and regains it afterwards', () => {
    const literal = record({ vip: vip('11.0.0.1'), address: ip('10.0.0.9') })
    update([[literal, true]])
    expect(served()).toEqual(['undefined 11.0.0.1:80 [1]', 'web.marathon 11.0.0.2:80 [1]'])
    expect(desired.problems).toEqual([])
    update([[literal, false]])
    expect(served()).toContain('web.marathon 11.0.0.1:80 [1] former')
  })

  test('is removed from both addresses with its last backend', () => {
    update([[record(), false]])
    expect(served()).toEqual([])
  })

  test('has one address when it moves back', () => {
    claim('web', '11.0.0.1')
    expect(served()).toEqual([
      'web.marathon 11.0.0.1:80 [1]',
      'web.marathon 11.0.0.2:80 [1] former',
    ])
  })
})

test('the loser of a conflict is not served at the address that it lost', () => {
  claim('web', '11.0.0.1', 20)
  const api = record({ vip: vip('/api') })
  update([
    [record(), true],
    [api, true],
  ])
  claim('api', '11.0.0.1', 10)
  const api1 = served().filter((text) => text.includes(' 11.0.0.1:'))
  expect(api1).toEqual(['api.marathon 11.0.0.1:80 [1]'])
  expect(served().filter((text) => text.startsWith('web.'))).toHaveLength(1)
})

test('no previous address is served if the drain time is 0', () => {
  const former = new PreviousVips(0)
  former.add(ip('11.0.0.1'), 'web.marathon', 0)
  expect([...former.of('web.marathon')]).toEqual([])
  expect(former.nextDueMs).toBe(Number.POSITIVE_INFINITY)
})
