/** Checks the predictions that `navstar connect` uses against real packets. */
import { describe, expect, test } from 'vitest'
import type { NetworkName } from '../../../../src/model/network.ts'
import { ip } from '../../conformance/open-dataplane.ts'
import { tcp } from '../../conformance/rig.ts'
import { usePolicyFixture } from './fixture.ts'
import { addressOf, CONTAINERS, HOSTS, PORT, SITES, type Site } from './network.ts'
import { mapping } from './tables.ts'

/** The host ports on host 1, by the network of their container. */
const MAPPED = { red: 7001, open: 7002 } as const

describe('an explanation', () => {
  const fixture = usePolicyFixture()

  /** Returns the source host's prediction and the observed outcome, in the same format. */
  async function compare(from: Site, address: string, port: number) {
    const family = address.includes(':') ? 6 : 4
    const source = addressOf(from, family)
    const question = { from: ip(source), to: ip(address), port, protocol: 'tcp' } as const
    const predicted = fixture()
      .host(from.endsWith('h1') ? 'h1' : 'h2')
      .policy.explain(question)
    const { exchange } = await fixture().at(from).visit(tcp(address, port))
    // A host chooses its source address by route, so only a container's address is compared.
    const isSeen = exchange?.client.address === source || !CONTAINERS.includes(from)
    const what = `${from} → ${address}:${port}`
    return {
      predicted: `${what} ${predicted?.passes ? 'passes' : 'fails'}${predicted?.isMasqueraded ? ' masqueraded' : ''}`,
      seen: `${what} ${exchange ? 'passes' : 'fails'}${exchange && !isSeen ? ' masqueraded' : ''}`,
    }
  }

  test('matches real traffic between every pair of sites', async () => {
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      tables.setNetwork('blue', { isIsolated: true, allows: ['open' as NetworkName] })
    })
    const pairs = [...HOSTS, ...CONTAINERS].flatMap((from) =>
      SITES.flatMap((to) =>
        ([4, 6] as const).map((family) => [from, addressOf(to, family)] as const),
      ),
    )
    const results = await Promise.all(pairs.map(([from, to]) => compare(from, to, PORT)))
    expect(results.map(({ predicted }) => predicted)).toEqual(results.map(({ seen }) => seen))
    for (const word of ['passes', 'fails', 'masqueraded']) {
      expect(results.filter(({ predicted }) => predicted.endsWith(word)).length).toBeGreaterThan(10)
    }
  })

  test('matches real traffic through port mappings', async () => {
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      if (tables.host !== 'h1') return
      for (const network of ['red', 'open'] as const) {
        tables.mapPorts(network, mapping('tcp', MAPPED[network]))
      }
    })
    const clients = ['h1', 'red-h1', 'other-h1', 'blue-h1'] as const
    const trials = clients.flatMap((from) =>
      Object.values(MAPPED).map((port) => compare(from, addressOf('h1', 4), port)),
    )
    const results = await Promise.all(trials)
    expect(results.map(({ predicted }) => predicted)).toEqual(results.map(({ seen }) => seen))
  })
})
