import fc from 'fast-check'
import { describe, expect, test, vi } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import type { NftOperation } from '../../../src/kernel/nftables.ts'
import {
  addElements,
  deleteElements,
  encodeEndpoint,
  encodeVipKey,
} from '../../../src/l4lb/dataplane/nftables/entries.ts'
import { NFT_TABLE_NAME } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import { packUint32s } from '../../../src/l4lb/dataplane/slots.ts'
import { anyServices, service, servicesOf } from '../services.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { anyTampering } from './nftables-tampering.ts'
import { converge, expectExactly, failuresOf, round, testRounds } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const API = service('tcp/11.0.0.2/443', '10.0.0.1:8080', '10.0.0.2:8081', '9.0.1.5:80 x2')

describe('the nftables dataplane on a fake network', () => {
  test('converges from any state without touching third-party objects', async () => {
    const held = fc.array(anyServices, { minLength: 1, maxLength: 3 })
    const tamperings = fc.array(anyTampering, { maxLength: 5 })
    await fc.assert(
      fc.asyncProperty(held, tamperings, fc.boolean(), async (states, tampering, isRestarted) => {
        const network = new FakeNetwork()
        await network.prepareForeign()
        const dataplane = network.dataplane()
        const desired = states.at(-1) ?? new Map()
        for (const state of states) await converge(dataplane, state)
        const foreign = await network.foreign()
        for (const { inflict } of tampering) await inflict(network)
        await converge(isRestarted ? network.dataplane() : dataplane, desired)
        await expectExactly(network.dataplane(), desired)
        expect(await network.foreign()).toBe(foreign)
      }),
      { numRuns: 30 },
    )
  })

  test('programs the same elements regardless of the previous state', async () => {
    await fc.assert(
      fc.asyncProperty(anyServices, anyServices, async (before, desired) => {
        const [changed, fresh] = [new FakeNetwork(), new FakeNetwork()]
        const dataplane = changed.dataplane()
        await converge(dataplane, before)
        await converge(dataplane, desired)
        await converge(fresh.dataplane(), desired)
        const counts = async (network: FakeNetwork) => (await network.picture()).length
        expect(await counts(changed)).toBe(await counts(fresh))
      }),
      { numRuns: 30 },
    )
  })

  testRounds(() => new FakeNetwork())

  test('dumps again if an external change happens during a dump', async () => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    const elements = network.nftables.elements.bind(network.nftables)
    const flush = { kind: 'flushSet', table: NFT_TABLE_NAME, set: 'slots4' } as const
    network.tell({ kind: 'nftables', subject: NFT_TABLE_NAME, isRemoval: false })
    network.nftables.elements = async (request) => {
      const read = await elements(request)
      network.nftables.elements = elements
      if (request.set === 'slots4') await network.write(flush)
      else network.nftables.elements = flushing
      return read
    }
    const flushing = network.nftables.elements
    await converge(dataplane, servicesOf(WEB))
    await converge(dataplane, servicesOf(WEB))
    await expectExactly(network.dataplane(), servicesOf(WEB))
  })

  test('runs nft for no change of services, nor after a restart', async () => {
    const network = new FakeNetwork()
    await converge(network.dataplane(), new Map())
    const load = vi.spyOn(network.nftables, 'load')
    await fc.assert(
      fc.asyncProperty(
        anyServices,
        async (services) => void (await converge(network.dataplane(), services)),
      ),
      { numRuns: 20 },
    )
    expect(load).not.toHaveBeenCalled()
  })

  test('changes services and routes even while nft rejects the rules', async () => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(API))
    await network.runNft('table inet navstar { chain mine { counter; }; }')
    const routes = await network.routes.routes()
    network.routes.edit({ routes: routes.filter(({ protocol }) => protocol !== 117) })
    vi.spyOn(network.nftables, 'load').mockRejectedValue(
      new NavstarError('NFT_FAILED', { attempt: 'load' }),
    )
    expect(failuresOf(await round(dataplane, servicesOf(WEB)))).toEqual([
      expect.stringContaining('NFT_FAILED'),
    ])
    expect(await network.routes.routes()).toEqual(routes)
    const restarted = network.dataplane()
    await restarted.observe()
    expect([...restarted.programmed.keys()]).toEqual([...servicesOf(WEB).keys()])
  })

  test('dumps again after a write with an unknown result', async () => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    const other = service('tcp/11.0.0.3/80', '10.0.0.1:8080', '10.0.0.2:8080')
    await converge(dataplane, servicesOf(other))
    const transaction = network.nftables.transaction.bind(network.nftables)
    network.nftables.transaction = () => Promise.reject(new Error('ENOBUFS'))
    await expect(round(dataplane, servicesOf(other, WEB))).rejects.toThrow('ENOBUFS')
    network.nftables.transaction = transaction
    await converge(dataplane, servicesOf(other, WEB))
    await expectExactly(network.dataplane(), servicesOf(other, WEB))
  })

  const REPAIRED: readonly (readonly [string, readonly NftOperation[]])[] = [
    [
      'a slot far beyond the others',
      [
        addElements('slots4', {
          keys: Buffer.concat([encodeVipKey(WEB), packUint32s([70_000])]),
          values: encodeEndpoint({ address: WEB.address, port: WEB.port }),
        }),
      ],
    ],
    [
      'a wrong number of slots',
      [
        deleteElements('sizes4', encodeVipKey(WEB)),
        addElements('sizes4', { keys: encodeVipKey(WEB), values: packUint32s([3]) }),
      ],
    ],
    ['a pair of two links', [addElements('hairpin', { keys: new Uint8Array(32).fill(9, 16) })]],
    [
      'a pair of two addresses',
      [addElements('self4', { keys: new Uint8Array([10, 0, 0, 1, 10, 0, 0, 9]) })],
    ],
    ['a deleted table', [{ kind: 'deleteTable', table: NFT_TABLE_NAME }]],
  ]

  test.each(REPAIRED)('repairs %s', async (_, operations) => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB, API))
    const results = await network.write(...operations)
    expect(results.map(({ name }) => name)).toEqual(operations.map(() => 'OK'))
    await converge(dataplane, servicesOf(WEB, API))
    await expectExactly(network.dataplane(), servicesOf(WEB, API))
  })

  test('reprograms the services when only the audit detects that the table is gone', async () => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, servicesOf(WEB))
    await network.nftables.transaction([{ kind: 'deleteTable', table: NFT_TABLE_NAME }])
    expect(await dataplane.audit()).toBe(false)
    await converge(dataplane, servicesOf(WEB))
    await expectExactly(network.dataplane(), servicesOf(WEB))
  })
})

describe('an element that the kernel rejects', () => {
  const small = service('tcp/11.0.0.1/443', '10.0.0.1:8080', '10.0.0.2:8080')
  const big = service('tcp/11.0.0.1/80', ...Array.from({ length: 9 }, (_, i) => `10.0.0.${i}:80`))

  test('fails its own service only, now and later', async () => {
    const network = new FakeNetwork({ slots4: 7 })
    const dataplane = network.dataplane()
    const desired = servicesOf(big, small, API)
    for (let attempt = 1; attempt <= 3; attempt++) {
      expect(failuresOf(await round(dataplane, desired))).toEqual([
        'tcp/11.0.0.1/80 KERNEL_OPERATION_FAILED',
      ])
    }
    await converge(dataplane, servicesOf(small, API))
    await expectExactly(network.dataplane(), servicesOf(small, API))
  })

  test('is overwritten in the next round if a third party has added it', async () => {
    const network = new FakeNetwork()
    const dataplane = network.dataplane()
    await converge(dataplane, new Map())
    const keys = Buffer.concat([encodeVipKey(WEB), packUint32s([0])])
    const values = encodeEndpoint({ address: WEB.address, port: WEB.port })
    await network.nftables.transaction([addElements('slots4', { keys, values })])
    const outcomes = await round(dataplane, servicesOf(WEB, small))
    expect(failuresOf(outcomes)).toHaveLength(1)
    await converge(dataplane, servicesOf(WEB, small))
    await expectExactly(network.dataplane(), servicesOf(WEB, small))
  })
})
