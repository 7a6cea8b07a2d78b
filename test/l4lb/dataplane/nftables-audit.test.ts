import { expect, test } from 'vitest'
import { addElements } from '../../../src/l4lb/dataplane/nftables/entries.ts'
import { NFT_TABLE_NAME, SERVICE_SETS } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import { TCP_ACTIVITY } from '../../../src/l4lb/dataplane/nftables/statistics.ts'
import { ip, port } from '../records.ts'
import { servicesOf } from '../services.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { converge } from './rounds.ts'

const RULE = 'table inet navstar { chain translate { drop; }; }'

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
  await network.prepareForeign()
  expect(await audits(7)).toBe(1)
})

test('an audit detects a change that raised no event', async () => {
  const { network, dataplane } = await repaired()
  await network.nftables.load(NFT_TABLE_NAME, RULE)
  expect(await dataplane.audit()).toBe(false)
  expect(await dataplane.audit(), 'as long as it is there').toBe(false)
})

test('repairs changed rules without dumping the set elements', async () => {
  const { network, dataplane } = await repaired()
  const read = setsRead(network)
  await network.runNft(RULE)
  const defects = await dataplane.observe()
  expect(defects).toEqual(['table navstar differs from the desired state'])
  expect(read.filter((set) => SERVICE_SETS.includes(set))).toEqual([])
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
  await dataplane.healthCounters()
  expect(read.splice(0)).toEqual(['begun'])
  await network.nftables.transaction([addElements('begun', { keys: TCP_ACTIVITY.key })])
  await dataplane.healthCounters()
  expect(read).toEqual(['begun', 'answers4', 'answers6', 'syns4', 'syns6', 'refused4', 'refused6'])
})

test('an audit detects a route that was deleted without an event', async () => {
  const { network, dataplane } = await repaired()
  const own = (await network.routes.routes()).filter(({ protocol }) => protocol === 117)
  expect(own.length).toBeGreaterThan(0)
  await network.routes.applyRoutes(own.map((route) => ({ kind: 'deleteRoute', route })))
  expect(await dataplane.audit()).toBe(false)
})
