import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { type Ip, parseIp } from '../../src/model/ip.ts'
import { LOOPBACK, SECOND_LOOPBACK, THIRD_LOOPBACK } from '../loopback.ts'
import { waitFor } from '../wait.ts'
import {
  fact,
  metricOf,
  type RunningNode,
  RunningNodes,
  recordsStoredBy,
  seedOf,
  startThree,
} from './running-nodes.ts'

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

describe('nodes on one network', () => {
  test('store the same records soon after a change', async () => {
    const all = await startThree(nodes)
    const expected: string[] = []
    for (const { gossip, own } of all) {
      const value = gossip.self.slice(0, 4)
      own.update([fact('name', value)], true)
      expected.push(`${gossip.self} name ${value}`)
    }
    for (const node of all) {
      await waitFor(() => expect(recordsStoredBy(node)).toEqual(expected.sort()))
    }
    const [first, second] = all
    first.own.update([fact('name', 'new'), fact('more', 'x')], true)
    await waitFor(() => expect(recordsStoredBy(second)).toContain(`${first.gossip.self} name new`))
    first.own.update([[fact('more', 'x')[0], undefined]], true)
    await waitFor(() => expect(recordsStoredBy(second).join()).not.toContain('more'))
  })

  test('apply thousands of records in few table revisions', async () => {
    const [first, second] = await startThree(nodes)
    await waitFor(() => expect(second.gossip.members.snapshot.rows.size).toBe(3))
    const before = second.gossip.records.snapshot.revision
    first.own.update(
      Array.from({ length: 5000 }, (_, index) => fact(`key ${index}`, 'x'.repeat(100))),
      true,
    )
    await waitFor(() => expect(recordsStoredBy(second)).toHaveLength(5000))
    expect(second.gossip.records.snapshot.revision - before).toBeLessThan(500)
  })

  test('deliver hints to each other', async () => {
    const [first, second] = await startThree(nodes)
    await waitFor(() => expect(first.gossip.members.snapshot.rows.size).toBe(3))
    let hints = 0
    const unlisten = second.gossip.onHint(() => hints++)
    first.gossip.hint(second.gossip.self)
    await waitFor(() => expect(hints).toBe(1))
    unlisten()
    first.gossip.hint(second.gossip.self)
    const hinted = ['navstar_gossip_messages_total', 'hint', 'received'] as const
    await waitFor(async () => {
      const metric = await second.registry.getSingleMetric(hinted[0])?.get()
      const found = metric?.values.find(
        ({ labels }) => labels['kind'] === hinted[1] && labels['direction'] === hinted[2],
      )
      expect(found?.value).toBe(2)
    })
    expect(hints).toBe(1)
  })

  test('update their metrics', async () => {
    const [first, second] = await startThree(nodes)
    first.own.update([fact('name', 'x')], true)
    await waitFor(() => expect(recordsStoredBy(second)).toHaveLength(1))
    for (const name of [
      'navstar_gossip_members',
      'navstar_gossip_records',
      'navstar_gossip_probes_sent_total',
      'navstar_gossip_probe_rtt_seconds',
      'navstar_gossip_messages_total',
      'navstar_gossip_message_bytes_total',
      'navstar_gossip_convergence_lag_seconds',
    ]) {
      await waitFor(async () => expect(await metricOf(second, name), name).toBeGreaterThan(0))
    }
    expect(await metricOf(second, 'navstar_gossip_partitioned')).toBe(0)
  })

  test('reject and count packets with another key or cluster id', async () => {
    const first = await nodes.start('a')
    const seeds = [seedOf(first)]
    await nodes.writeKeys('other.json', 2)
    const keyFile = `${nodes.directory}/other.json`
    const outsiders = [
      await nodes.start('b', { seeds, keyFile }),
      await nodes.start('c', { seeds, clusterId: 'red' }),
    ]
    for (const { gossip } of outsiders) {
      await waitFor(() => expect(gossip.records.snapshot.isComplete).toBe(true))
      expect(gossip.members.snapshot.rows.size).toBe(1)
    }
    expect(first.gossip.members.snapshot.rows.size).toBe(1)
    expect(await metricOf(first, 'navstar_gossip_packets_rejected_total')).toBeGreaterThan(0)
  })
})

describe('a restarted node', () => {
  test('keeps its id, rejoins without seeds and replaces its old records', async () => {
    const [first, second, third] = await startThree(nodes)
    third.own.update([fact('old', 'x'), fact('kept', 'x')], true)
    await waitFor(() => expect(recordsStoredBy(first)).toHaveLength(2))
    await third.stop()
    const again = await nodes.start('c')
    expect(again.gossip.self).toBe(third.gossip.self)
    await waitFor(() => expect(again.gossip.members.snapshot.rows.size).toBe(3))
    again.own.update([fact('kept', 'x'), fact('new', 'x')], true)
    const { self } = again.gossip
    for (const node of [first, second]) {
      await waitFor(() =>
        expect(recordsStoredBy(node)).toEqual([`${self} kept x`, `${self} new x`]),
      )
    }
    const incarnationOf = ({ gossip }: RunningNode) =>
      gossip.members.snapshot.rows.get(self)?.incarnation ?? 0
    expect(incarnationOf(first)).toBeGreaterThan(incarnationOf(third))
  })
})

describe('a standalone node', () => {
  const ALONE = { clusterId: undefined, keyFile: undefined } as never

  test('is complete immediately, stores its own records and opens no port', async () => {
    const { gossip, own } = await nodes.start('a', ALONE, () => undefined)
    own.update([fact('name', 'x')], true)
    await waitFor(() => {
      const { isComplete, rows } = gossip.records.snapshot
      expect(isComplete).toBe(true)
      expect([...rows.values()].map(({ key }) => key)).toEqual(['name'])
    })
    expect([...gossip.members.snapshot.rows.values()]).toMatchObject([{ isSelf: true }])
    expect(gossip.endpoint()).toBeUndefined()
    expect(gossip.isIsolated()).toBe(false)
  })
})

describe('a node that does not know its address yet', () => {
  test('joins once it does', async () => {
    const first = await nodes.start('a')
    let address: Ip | undefined
    const late = await nodes.start('b', { seeds: [seedOf(first)] }, () => address)
    late.own.update([fact('name', 'late')], true)
    expect(late.gossip.endpoint()).toBeUndefined()
    expect(late.gossip.records.snapshot.isComplete).toBe(false)
    address = LOOPBACK
    const { self } = late.gossip
    await waitFor(() => expect(recordsStoredBy(first)).toEqual([`${self} name late`]))
  })

  test('reports that, and rebinds when the address changes', async () => {
    const first = await nodes.start('a')
    let address: Ip | undefined
    const node = await nodes.start('b', { seeds: [seedOf(first)] }, () => address)
    await waitFor(() => expect(node.gossip.note).toContain('waiting for this node’s address'))
    const seen = () => first.gossip.members.snapshot.rows.get(node.gossip.self)
    for (const next of [SECOND_LOOPBACK, THIRD_LOOPBACK]) {
      address = parseIp(next)
      await waitFor(() => expect(seen()?.endpoint.address).toBe(next))
      expect(node.gossip.note).toBeUndefined()
    }
    first.own.update([fact('name', 'first')], true)
    await waitFor(() => expect(recordsStoredBy(node)).toEqual(recordsStoredBy(first)))
    expect(seen()?.state).toBe('alive')
  })

  test('reports that no seed responds', async () => {
    const seeds = [{ address: LOOPBACK, port: 9 }]
    const { gossip } = await nodes.start('a', { seeds }, () => LOOPBACK)
    await waitFor(() =>
      expect(gossip.note).toMatch(/^no seed answers: 127[\d.]+:9 \(the TCP port is closed/),
    )
  })

  test('waits for its port to be free', async () => {
    const first = await nodes.start('a')
    const late = await nodes.start('b', { listen: seedOf(first) }, () => LOOPBACK)
    await waitFor(() => expect(late.lines.join('')).toContain('EADDRINUSE'))
    expect(late.gossip.endpoint()).toBeUndefined()
    await first.stop()
    await waitFor(() => expect(late.gossip.endpoint()).toBeDefined())
  })
})

test.each([
  ['a key file that is not there', { keyFile: '/nonexistent' }, 'KEYRING_INVALID'],
  ['a state directory that is a file', { stateDirectory: '/dev/null' }, 'GOSSIP_STATE_UNUSABLE'],
])('%s is rejected', async (_name, options, code) => {
  await expect(nodes.start('a', options)).rejects.toMatchObject({ code })
})

test('the listen address overrides the node IP as the advertised address', async () => {
  const { gossip } = await nodes.start('a', { listen: { address: LOOPBACK, port: 0 } }, () => {
    throw new Error('asked')
  })
  await waitFor(() => expect(gossip.endpoint()?.address).toBe(LOOPBACK))
})
