import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { InheritedEntries } from '../../src/dns/server/inherited-entries.ts'
import { PeerStateDetector } from '../../src/gossip/peer-state.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'

/** Examines a host whose DNS server lists a container at 9.0.3.2 on the agent 10.0.0.3. */
function examine(...backends: string[]) {
  const ctx = testContext(new VirtualClock())
  const entries = new InheritedEntries()
  const rrSetOf = (bytes: number[]) => `5 ${Buffer.from(bytes).toString('base64')}`
  entries.add('record db.marathon.agentip.dcos.thisdcos.directory A', rrSetOf([10, 0, 0, 3]))
  entries.add('record db.marathon.containerip.dcos.thisdcos.directory A', rrSetOf([9, 0, 3, 2]))
  const members = new Table<string, unknown>()
  const host = {
    gossip: { members, records: new Table() },
    l4lb: {
      backends: new Table(),
      inherited: { unexplainedRemoteBackends: () => backends.map((address) => ({ address })) },
    },
    dns: { inheritedAddressesOf: (pattern: RegExp) => entries.addressesOf(pattern) },
  } as unknown as Parameters<PeerStateDetector['examineHost']>[1]
  const detector = new PeerStateDetector()
  detector.watchMembers(ctx, host.gossip)
  expect(detector.exist()).toBe(true)
  detector.examineHost(ctx, host)
  const join = (address: string) => members.update([[address, { endpoint: { address } }]])
  return { detector, join, members, host }
}

test('inherited entries count as unknown until their host has been a member', () => {
  const { detector, join, members } = examine('9.0.3.2', '10.0.0.4')
  expect(detector.describe()).toContain('(agent 10.0.0.3, backend 10.0.0.4)')
  join('10.0.0.3')
  expect(detector.describe()).toContain('(backend 10.0.0.4)')
  join('10.0.0.4')
  members.update([['10.0.0.4', undefined]])
  expect(detector.exist()).toBe(false)
})

test('entries with the former address of this host are not unknown', () => {
  const { detector, host } = examine('10.0.0.3')
  expect(detector.exist()).toBe(true)
  Object.assign(host.gossip, { formerAddress: '10.0.0.3' })
  expect(detector.exist()).toBe(false)
})

test('an operator can declare that the unknown nodes are gone', async () => {
  const { detector } = examine('10.0.0.4')
  expect(detector.describe()).toContain('navstar nodes forget unknown')
  detector.forget()
  expect(detector.exist()).toBe(false)
  await detector.whenHostHasNoPeerState
})
