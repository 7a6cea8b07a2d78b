import { describe, expect, test } from 'vitest'
import type { Network } from '../../../src/model/network.ts'
import {
  CatalogAuthenticator,
  type CatalogTrust,
} from '../../../src/overlay/networks/authentication.ts'
import { Catalog } from '../../../src/overlay/networks/registry.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { DCOS, documentOf, networkOf } from '../cluster.ts'
import { trustWith } from './registry-node.ts'

const EMPTY = documentOf([])
const WEB = networkOf('web', ['10.7.0.0/16 24', 'fd07::/64 80'])
const OVERLAPPING = networkOf('db', ['10.7.0.0/17 24', 'fd08::/64 80'])

const catalogOf = (...networks: Network[]) => documentOf(networks).revisedSince(EMPTY, 0)
const changed = (catalog: Catalog, network: Network, wallMs: number) =>
  catalog.with(network, network.id).revisedSince(catalog, wallMs)
const withoutWeb = (catalog: Catalog) => catalog.without('web').revisedSince(catalog, 1000)
const parse = (json: object) => Catalog.parse(JSON.stringify(json))

describe('a repair', () => {
  const repair = (stored: Catalog, own: Catalog, prefersOwn = true) =>
    stored.repairedFrom(own, () => prefersOwn)

  test('keeps the latest change in any order, even if the clock went back', () => {
    const first = catalogOf(WEB)
    const second = changed(first, { ...WEB, mtu: 1300 }, 5000)
    const latest = changed(second, { ...WEB, isIsolated: true }, 1000)
    for (const copies of [
      [latest, first, second],
      [first, latest, second],
    ])
      expect(copies.reduce((stored, own) => repair(stored, own)).networks).toEqual(latest.networks)
  })

  test('prefers the later of two independent changes', () => {
    const earlier = changed(catalogOf(WEB), { ...WEB, mtu: 1300 }, 1000)
    const later = changed(catalogOf(WEB), { ...WEB, isIsolated: true }, 2000)
    expect(repair(earlier, later).networks).toEqual(later.networks)
  })

  test('replaces a network with its successor, however many nodes still use it', () => {
    const own = changed(withoutWeb(catalogOf(WEB)), OVERLAPPING, 2000)
    expect([...repair(catalogOf(WEB), own, false).ids]).toEqual([OVERLAPPING.id])
  })

  test('does not undo a change when the network is created again with the same id', () => {
    const isolated = changed(catalogOf(WEB), { ...WEB, isIsolated: true }, 1000)
    expect(repair(changed(EMPTY, WEB, 9000), isolated).networks).toEqual(isolated.networks)
  })

  test('keeps a network removed, even against a later change', () => {
    const [removed, edited] = [
      withoutWeb(catalogOf(WEB, DCOS)),
      changed(catalogOf(WEB, DCOS), { ...WEB, mtu: 1300 }, 9000),
    ]
    for (const { ids } of [repair(removed, edited), repair(edited, removed)])
      expect([...ids]).toEqual([DCOS.id])
  })

  test.for([OVERLAPPING, networkOf('web', ['10.9.0.0/16 24'], 1)])(
    'keeps one of two networks with the same name or addresses ($name)',
    (rival) => {
      const idsIf = (prefersOwn: boolean) => [
        ...repair(catalogOf(DCOS, rival), catalogOf(WEB), prefersOwn).ids,
      ]
      expect(idsIf(true)).toEqual([DCOS.id, WEB.id])
      expect(idsIf(false)).toEqual([DCOS.id, rival.id])
    },
  )

  test('restores a definition of a newer version only if its name is free', () => {
    const own = parse({ networks: { web: { id: 'newer' } } }).revisedSince(EMPTY, 0)
    expect([...repair(catalogOf(WEB), own).ids]).toEqual([WEB.id])
    expect([...repair(catalogOf(DCOS), own).ids]).toEqual([DCOS.id, 'newer'])
  })
})

test('a network awaits only the removed or replaced networks that overlap it', () => {
  const successor = { ...OVERLAPPING, name: WEB.name }
  const { networks } = documentOf([WEB, DCOS, successor])
  expect([...networks.values()].map(({ awaits }) => awaits)).toEqual([[WEB.id], undefined])
})

test('a removed network leaves the allow lists, so that a new one of its name has no access', () => {
  const catalog = catalogOf(WEB, {
    ...DCOS,
    isIsolated: true,
    allows: [WEB.name, OVERLAPPING.name],
  })
  expect(withoutWeb(catalog).networks.get(DCOS.name)).toMatchObject({
    isIsolated: true,
    allows: ['db'],
  })
})

test('a definition without an id is not used', () => {
  expect([
    ...parse({ networks: { web: { subnets: ['10.7.0.0/16/24'] }, db: null } }).unusable.keys(),
  ]).toEqual(['web', 'db'])
})

test('the newest 1,000 tombstones are kept, and the revisions of all existing networks', () => {
  const tombstones = Array.from({ length: 1001 }, (_, index) => [
    `id${index}`,
    { name: 'old', revision: index + 2 },
  ])
  const catalog = changed(parse({ revisions: Object.fromEntries(tombstones) }), WEB, 0)
  expect(['id0', 'id1', 'id1000'].map((id) => catalog.hasRecordOfId(id))).toEqual([
    false,
    true,
    true,
  ])
  expect(JSON.parse(catalog.text).revisions).toHaveProperty(WEB.id)
})

test('bounding the revisions of an unauthenticated catalog leaves room for later changes', () => {
  const catalogWith = (...revisions: number[]) =>
    parse({ revisions: { ...revisions.map((revision) => ({ name: 'web', revision })) } })
  expect(catalogWith(-5, 7, 2 ** 53).withBoundedRevisions().text).toBe(
    catalogWith(1, 7, 2 ** 48).text,
  )
})

describe('a catalog without a valid tag', () => {
  const OWN = catalogOf(WEB)

  function startNode(own: Catalog, trust: Partial<CatalogTrust> = {}) {
    const clock = new VirtualClock()
    const authenticator = new CatalogAuthenticator(clock, trustWith([1], trust))
    const decideAfter = (durationMs: number) => {
      clock.leap(durationMs)
      try {
        return authenticator.decideOnUnauthenticated(own)
      } catch (error) {
        expect(error).toMatchObject({ code: 'NETWORKS_UNAUTHENTICATED' })
        return 'wait'
      }
    }
    return { authenticator, decideAfter }
  }

  test.for<[string, string, Catalog, Partial<CatalogTrust>]>([
    ['with a copy', 'overwrite', OWN, {}],
    ['that is cut off', 'wait', OWN, { isMemberListCurrent: () => false }],
    ['whose peers have a copy', 'wait', EMPTY, {}],
    ['in a cluster without a copy', 'adopt', EMPTY, { hasOverlayPeers: () => false }],
  ])('makes a node %s %s after 5 s', ([, decision, own, trust]) => {
    expect([0, 4999, 1, 0].map(startNode(own, trust).decideAfter)).toEqual([
      'wait',
      'wait',
      decision,
      'wait',
    ])
  })

  test('gets a new delay if an authentic catalog was read in between', () => {
    const { authenticator, decideAfter } = startNode(OWN)
    decideAfter(0)
    authenticator.isAuthentic(OWN, OWN)
    expect([5000, 5000].map(decideAfter)).toEqual(['wait', 'overwrite'])
  })

  test.for(['', 'abcd', ['0'.repeat(64)], '0'.repeat(64)].map((tag) => ({ tag })))(
    'is not authenticated by the tag $tag',
    ({ tag }) => {
      const { authenticator } = startNode(OWN)
      const [keyId = ''] = Object.keys(authenticator.withTags(OWN).tags)
      expect(authenticator.isTagged(OWN.withTags({ [keyId]: tag }))).toBe(false)
    },
  )

  test('keeps 16 well-formed tags of other keys when it is tagged', () => {
    const tag = '0'.repeat(64)
    const foreign = Array.from({ length: 17 }, (_, index) => [`abcdef${10 + index}`, tag])
    const catalog = OWN.withTags({
      ...Object.fromEntries(foreign),
      'no key id': tag,
      ffffffff: 'no tag',
    })
    const { tags } = startNode(OWN).authenticator.withTags(catalog)
    expect(Object.entries(tags).slice(0, -1)).toEqual(foreign.slice(1))
  })
})
