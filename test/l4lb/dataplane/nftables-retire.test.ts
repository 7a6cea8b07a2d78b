import { beforeEach, describe, expect, test } from 'vitest'
import type { ConntrackEndpoint } from '../../../src/kernel/conntrack.ts'
import { removeIdleTable, retireTable } from '../../../src/l4lb/dataplane/nftables/retire.ts'
import { NFT_TABLE_NAME } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { FakeConntrack } from '../../../testbed/fakes/conntrack.ts'
import { service, servicesOf } from '../services.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { converge, expectExactly } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const WEB6 = service('udp/fd01:c::1/80', 'fd00::1:8080')

let network: FakeNetwork
let conntrack: FakeConntrack

const kernel = () => ({ nftables: network.nftables, routes: network.routes, conntrack })
const retire = () => retireTable(kernel())
const removeIfIdle = () => removeIdleTable(kernel(), [WEB, WEB6])

beforeEach(async () => {
  network = new FakeNetwork()
  conntrack = new FakeConntrack()
  await network.prepareForeign()
})

describe('a retired nftables dataplane', () => {
  test('translates and rejects no new connection, but keeps NAT for open ones', async () => {
    await converge(network.dataplane(), servicesOf(WEB, WEB6))
    await retire()
    const { chains = [], rules = [] } = (await network.nftables.table(NFT_TABLE_NAME)) ?? {}
    // The kernel applies NAT only while a NAT chain exists, and tracks only while a rule needs it.
    const names = ['input', 'output', 'postrouting', 'prerouting']
    expect(chains.map(({ name }) => name).sort()).toEqual(names)
    expect(network.nftables.desired.get(NFT_TABLE_NAME)).not.toMatch(/dnat|reject|type filter/)
    expect(rules.map(({ chain }) => chain).sort()).toEqual(names)
  })

  test('keeps no VIP that a reactivated dataplane could mistake for a service without backends', async () => {
    await converge(network.dataplane(), servicesOf(WEB, WEB6))
    await retire()
    const dataplane = network.dataplane()
    await dataplane.observe()
    expect([...dataplane.programmed.keys()]).toEqual([])
  })

  test('writes nothing when it is retired a second time', async () => {
    await converge(network.dataplane(), servicesOf(WEB))
    await retire()
    const generation = await network.nftables.generation()
    await retire()
    expect(await network.nftables.generation()).toBe(generation)
  })

  test('works again after a repair', async () => {
    await converge(network.dataplane(), servicesOf(WEB, WEB6))
    await retire()
    await converge(network.dataplane(), servicesOf(WEB))
    await expectExactly(network.dataplane(), servicesOf(WEB))
  })

  test('stays while a connection to one of its VIPs is open, and is then removed completely', async () => {
    const foreign = await network.foreign()
    await converge(network.dataplane(), servicesOf(WEB))
    await retire()
    insert(['10.0.0.9', 4000], ['11.0.0.1', 80], ['10.0.0.9', 4000])
    expect(await removeIfIdle()).toBe(false)
    await conntrack.delete([{ protocol: 'tcp', originalDestination: at('11.0.0.1', 80) }])
    expect(await removeIfIdle()).toBe(true)
    expect(await network.nftables.table(NFT_TABLE_NAME)).toBeUndefined()
    expect((await network.routes.routes()).filter(({ protocol }) => protocol === 117)).toEqual([])
    expect(await network.foreign()).toBe(foreign)
  })

  test('stays while conntrack translates the source port of a direct connection to a backend', async () => {
    await converge(network.dataplane(), servicesOf(WEB))
    await retire()
    insert(['10.0.0.9', 4000], ['10.0.0.1', 8080], ['10.0.0.9', 4000])
    // A third-party rule masqueraded this connection.
    insert(['10.0.0.9', 4001], ['10.0.0.1', 8080], ['10.0.0.5', 4002])
    insert(['10.0.0.9', 4003], ['10.0.0.2', 8080], ['10.0.0.9', 4004])
    expect(await removeIfIdle()).toBe(false)
    await conntrack.delete([{ protocol: 'tcp', originalDestination: at('10.0.0.2', 8080) }])
    expect(await removeIfIdle()).toBe(true)
  })
})

type End = readonly [address: string, port: number]

/** A connection whose replies go from the first backend to this endpoint. */
function insert(client: End, to: End, answered: End): void {
  conntrack.insert({
    protocol: 'tcp',
    original: { source: at(...client), destination: at(...to) },
    reply: { source: at('10.0.0.1', 8080), destination: at(...answered) },
    timeoutSeconds: 100,
  })
}

function at(address: string, port: number): ConntrackEndpoint {
  return { address: address as Ip, port }
}
