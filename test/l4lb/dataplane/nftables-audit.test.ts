import { expect, test } from 'vitest'
import type { NftOperation } from '../../../src/kernel/nftables.ts'
import { addElements } from '../../../src/l4lb/dataplane/nftables/entries.ts'
import { NFT_TABLE_NAME } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import { RETURN_SETS } from '../../../src/l4lb/dataplane/return-path.ts'
import { type Protocol, protocolToNumber } from '../../../src/model/port.ts'
import { ip, port } from '../records.ts'
import { servicesOf } from '../services.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { converge } from './rounds.ts'

const RULE: NftOperation = {
  kind: 'addRule',
  table: NFT_TABLE_NAME,
  chain: 'services',
  expressions: [{ expr: 'verdict', code: 'drop' }],
}
const FOREIGN: NftOperation = { kind: 'addTable', table: 'docker' }

async function repaired() {
  const network = new FakeNetwork()
  const dataplane = network.dataplane()
  const defects = await dataplane.observe()
  await dataplane.apply([{ kind: 'repair', defects }])
  expect(await dataplane.audit()).toBe(true)
  const { nftables } = network
  let listings = 0
  const table = nftables.table.bind(nftables)
  nftables.table = (name) => {
    listings++
    return table(name)
  }
  const audits = async (count: number): Promise<number> => {
    const before = listings
    for (let index = 0; index < count; index++) expect(await dataplane.audit()).toBe(true)
    return listings - before
  }
  return { network, dataplane, audits }
}

/** Records the names of the sets that are dumped from now on. */
function setsRead({ nftables }: FakeNetwork): string[] {
  const read: string[] = []
  const elements = nftables.elements.bind(nftables)
  nftables.elements = (request) => {
    read.push(request.set)
    return elements(request)
  }
  return read
}

test('no audit dumps the table while nftables is unchanged', async () => {
  const { network, audits } = await repaired()
  expect(await audits(12)).toBe(0)
  await network.nftables.transaction([FOREIGN])
  expect(await audits(7)).toBe(1)
})

test('an audit detects a change that raised no event', async () => {
  const { network, dataplane } = await repaired()
  await network.nftables.transaction([RULE])
  expect(await dataplane.audit()).toBe(false)
  expect(await dataplane.audit(), 'as long as it is there').toBe(false)
})

test('repairs changed rules without dumping the set elements', async () => {
  const { network, dataplane } = await repaired()
  const read = setsRead(network)
  await network.write({ kind: 'flushChain', table: NFT_TABLE_NAME, chain: 'services' }, RULE)
  const defects = await dataplane.observe()
  expect(defects).toEqual(['rules of chain services differ'])
  expect(read).toEqual(Object.keys(RETURN_SETS))
  await dataplane.apply([{ kind: 'repair', defects }])
  expect(await dataplane.observe()).toEqual([])
})

test('health checks read only one set until a TCP connection starts', async () => {
  const { network, dataplane } = await repaired()
  const backends = ['10.0.0.1', '10.0.0.2'].map((each) => ({
    address: ip(each),
    port: port(80),
    weight: 1,
  }))
  await converge(
    dataplane,
    servicesOf({ protocol: 'tcp', address: ip('11.0.0.1'), port: port(80), backends }),
  )
  const read = setsRead(network)
  const setsReadAfter = async (protocol: Protocol) => {
    const keys = Uint8Array.of(protocolToNumber(protocol))
    await network.nftables.transaction([addElements('begun', { keys })])
    await dataplane.healthCounters()
    return read.splice(0)
  }
  expect(await setsReadAfter('udp')).toEqual(['begun'])
  expect(await setsReadAfter('tcp')).toEqual(['begun', 'refused4', 'refused6'])
})

test('an audit reads everything after an event', async () => {
  const { network, audits } = await repaired()
  await audits(1)
  network.tell({ kind: 'link', subject: 'eth0', isRemoval: false })
  expect(await audits(1)).toBe(1)
})

test('an audit detects a route that was deleted without an event', async () => {
  const { network, dataplane } = await repaired()
  const own = (await network.routes.routes()).filter(({ protocol }) => protocol === 117)
  expect(own.length).toBeGreaterThan(0)
  await network.routes.applyRoutes(own.map((route) => ({ kind: 'deleteRoute', route })))
  expect(await dataplane.audit()).toBe(false)
})
