/** Simulates external changes to our nftables table, and to links and routes. */
import fc from 'fast-check'
import { type NftOperation, setKeyBytes } from '../../../src/kernel/nftables.ts'
import {
  addElements,
  deleteElements,
  encodeEndpoint,
  encodeVipKey,
} from '../../../src/l4lb/dataplane/nftables/entries.ts'
import {
  BALANCER_TABLE,
  getSetSpec,
  NFT_TABLE_NAME,
} from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import { packUint32s } from '../../../src/l4lb/dataplane/slots.ts'
import { familyOf } from '../../../src/model/ip.ts'
import { ip, port } from '../records.ts'
import { anyService } from '../services.ts'
import type { FakeNetwork } from './fake-nftables.ts'

/** An external change to the kernel's state. `name` appears in counterexamples. */
export interface Tampering {
  readonly name: string
  readonly inflict: (network: FakeNetwork) => Promise<unknown>
}

const SETS = Object.keys(BALANCER_TABLE.sets)
const anySet = fc.constantFrom(...SETS)
const pick = fc.nat(50)
const number = fc.oneof(fc.integer({ min: 0, max: 6 }), fc.constantFrom(70_000, 0xffff_ffff))

function tampering(name: string, inflict: Tampering['inflict']): Tampering {
  return { name, inflict }
}

/** The kernel may reject the transaction, in which case nothing changes. */
function write(name: string, ...operations: readonly NftOperation[]): Tampering {
  return tampering(name, (network) => network.write(...operations))
}

const deletedTable = fc.constant(
  write('delete the table', { kind: 'deleteTable', table: NFT_TABLE_NAME }),
)

const flushedSet = anySet.map((set) =>
  write(`flush ${set}`, { kind: 'flushSet', table: NFT_TABLE_NAME, set }),
)

/** Deletes or overwrites set elements, selected by index. */
const brokenElement = fc.tuple(anySet, pick, fc.option(fc.nat(255))).map(([set, index, fill]) =>
  tampering(
    `${set} element ${index} ${fill === null ? 'deleted' : `filled with ${fill}`}`,
    async (network) => {
      const { keyLength, valueLength = 0 } = getSetSpec(set)
      const request = { table: NFT_TABLE_NAME, set, keyLength, valueLength }
      const { keys } = await network.nftables
        .elements(request)
        .catch(() => ({ keys: new Uint8Array() }))
      const bytes = setKeyBytes(getSetSpec(set))
      const offset = (index % Math.max(1, keys.length / bytes)) * bytes
      const key = keys.slice(offset, offset + bytes)
      if (key.length === 0) return
      const values = new Uint8Array(valueLength).fill(fill ?? 0)
      const again =
        fill === null ? [] : [addElements(set, { keys: key, ...(valueLength > 0 && { values }) })]
      await network.write(deleteElements(set, key), ...again)
    },
  ),
)

const junkCount = fc.tuple(anyService, number).map(([service, count]) => {
  const set = `sizes${familyOf(service.address)}`
  const elements = { keys: encodeVipKey(service), values: packUint32s([count]) }
  return write(
    `${service.protocol} ${service.address} ${service.port} has ${count} slots`,
    addElements(set, elements),
  )
})

const junkSlot = fc.tuple(anyService, number).map(([service, slot]) => {
  const family = familyOf(service.address)
  const address = ip(family === 4 ? '10.66.6.6' : 'fd66::6')
  const elements = {
    keys: Buffer.concat([encodeVipKey(service), packUint32s([slot])]),
    values: encodeEndpoint({ address, port: port(666) }),
  }
  return write(
    `${service.protocol} ${service.address} ${service.port} has a slot ${slot}`,
    addElements(`slots${family}`, elements),
  )
})

/** Adds elements to the sets whose keys repeat one value, with equal or with different halves. */
const junkPair = fc
  .tuple(fc.constantFrom('self4', 'self6', 'hairpin'), fc.nat(3), fc.nat(3))
  .map(([set, left, right]) => {
    const half = getSetSpec(set).keyLength / 2
    const keys = new Uint8Array([...Array(half).fill(left), ...Array(half).fill(right)])
    return write(`${set} has ${left}, ${right}`, addElements(set, { keys }))
  })

const brokenChain = fc
  .constantFrom(
    'flush table inet navstar',
    'table inet navstar { chain output { counter; }; }',
    'table inet navstar { chain mine { counter; }; }',
  )
  .map((script) => tampering(script, (network) => network.runNft(script)))

/** Deletes sets, which requires deleting all rules first. Some are recreated with another type. */
const brokenSets = fc
  .tuple(fc.subarray(SETS, { minLength: 1 }), fc.boolean())
  .map(([sets, isReshaped]) =>
    tampering(`${isReshaped ? 'reshape' : 'delete'} ${sets.join(', ')}`, async (network) => {
      const found = (await network.nftables.table(NFT_TABLE_NAME))?.sets ?? []
      const lines = found
        .filter(({ name }) => sets.includes(name))
        .flatMap(({ name, handle }) => [
          `delete set inet navstar handle ${handle}`,
          isReshaped ? `table inet navstar { set ${name} { type mark; }; }` : '',
        ])
      await network.runNft(['flush table inet navstar', ...lines].join('\n'))
    }),
  )

const brokenRoutes = fc.constantFrom('lost', 'elsewhere').map((change) =>
  tampering(`our routes are ${change}`, async (network) => {
    const routes = await network.routes.routes()
    const kept = routes.flatMap((route) => {
      if (route.protocol !== 117) return [route]
      return change === 'lost' ? [] : [{ ...route, linkIndex: 3 }]
    })
    network.routes.edit({ routes: kept })
    network.tell({ kind: 'route', subject: '11.0.0.0/8', isRemoval: true })
  }),
)

const otherLinks = fc.subarray([3, 4, 5]).map((others) =>
  tampering(`links beside eth0 are ${others.join(', ')}`, async (network) => {
    const link = { isUp: true, isLoopback: false, mtu: 1500 }
    network.routes.edit({
      links: [2, ...others].map((index) => ({ ...link, index, name: `veth${index}` })),
    })
    network.tell({ kind: 'link', subject: 'veth', isRemoval: false })
  }),
)

export const anyTampering: fc.Arbitrary<Tampering> = fc.oneof(
  deletedTable,
  flushedSet,
  brokenElement,
  brokenElement,
  junkCount,
  junkSlot,
  junkPair,
  brokenChain,
  brokenChain,
  brokenSets,
  brokenRoutes,
  otherLinks,
)
