import { describe, expect, test } from 'vitest'
import type { Network } from '../../../src/model/network.ts'
import {
  ManifestAuthenticator,
  type ManifestTrust,
} from '../../../src/overlay/networks/authentication.ts'
import { Manifest } from '../../../src/overlay/networks/registry.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { DCOS, documentOf, networkOf } from '../cluster.ts'
import { trustWith } from './registry-node.ts'

const EMPTY = documentOf([])
const WEB = networkOf('web', ['10.7.0.0/16 24', 'fd07::/64 80'])
const OVERLAPPING = networkOf('db', ['10.7.0.0/17 24', 'fd08::/64 80'])

const manifestOf = (...networks: Network[]) => documentOf(networks).revisedSince(EMPTY, 0)
const changed = (manifest: Manifest, network: Network, wallMs: number) =>
  manifest.with(network, network.id).revisedSince(manifest, wallMs)
const withoutWeb = (manifest: Manifest) => manifest.without('web').revisedSince(manifest, 1000)
const parse = (json: object) => Manifest.parse(JSON.stringify(json))

describe('a repair', () => {
  const repair = (stored: Manifest, own: Manifest, prefersOwn = true) =>
    stored.repairedFrom(own, () => prefersOwn)

  test('keeps the latest change in any order, even if the clock went back', () => {
    const first = manifestOf(WEB)
    const second = changed(first, { ...WEB, mtu: 1300 }, 5000)
    const latest = changed(second, { ...WEB, isIsolated: true }, 1000)
    for (const copies of [
      [latest, first, second],
      [first, latest, second],
    ])
      expect(copies.reduce((stored, own) => repair(stored, own)).networks).toEqual(latest.networks)
  })

  test('prefers the later of two independent changes', () => {
    const earlier = changed(manifestOf(WEB), { ...WEB, mtu: 1300 }, 1000)
    const later = changed(manifestOf(WEB), { ...WEB, isIsolated: true }, 2000)
    expect(repair(earlier, later).networks).toEqual(later.networks)
  })

  test('replaces a network with its successor, however many nodes still use it', () => {
    const own = changed(withoutWeb(manifestOf(WEB)), OVERLAPPING, 2000)
    expect([...repair(manifestOf(WEB), own, false).ids]).toEqual([OVERLAPPING.id])
  })

  test('does not undo a change when the network is created again with the same id', () => {
    const isolated = changed(manifestOf(WEB), { ...WEB, isIsolated: true }, 1000)
    expect(repair(changed(EMPTY, WEB, 9000), isolated).networks).toEqual(isolated.networks)
  })

  test('keeps a network removed, even against a later change', () => {
    const [removed, edited] = [
      withoutWeb(manifestOf(WEB, DCOS)),
      changed(manifestOf(WEB, DCOS), { ...WEB, mtu: 1300 }, 9000),
    ]
    for (const { ids } of [repair(removed, edited), repair(edited, removed)])
      expect([...ids]).toEqual([DCOS.id])
  })

  test.for([OVERLAPPING, networkOf('web', ['10.9.0.0/16 24'], 1)])(
    'keeps one of two networks with the same name or addresses ($name)',
    (rival) => {
      const idsIf = (prefersOwn: boolean) => [
        ...repair(manifestOf(DCOS, rival), manifestOf(WEB), prefersOwn).ids,
      ]
      expect(idsIf(true)).toEqual([DCOS.id, WEB.id])
      expect(idsIf(false)).toEqual([DCOS.id, rival.id])
    },
  )

  test('restores a definition of a newer version only if its name is free', () => {
    const own = parse({ networks: { web: { id: 'newer' } } }).revisedSince(EMPTY, 0)
    expect([...repair(manifestOf(WEB), own).ids]).toEqual([WEB.id])
    expect([...repair(manifestOf(DCOS), own).ids]).toEqual([DCOS.id, 'newer'])
  })
})

test('a network awaits only the removed or replaced networks that overlap it', () => {
  const successor = { ...OVERLAPPING, name: WEB.name }
  const { networks } = documentOf([WEB, DCOS, successor])
  expect([...networks.values()].map(({ awaits }) => awaits)).toEqual([[WEB.id], undefined])
})

test('a removed network leaves the allow lists, so that a new one of its name has no access', () => {
  const manifest = manifestOf(WEB, {
    ...DCOS,
    isIsolated: true,
    allows: [WEB.name, OVERLAPPING.name],
  })
  expect(withoutWeb(manifest).networks.get(DCOS.name)).toMatchObject({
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
  const manifest = changed(parse({ revisions: Object.fromEntries(tombstones) }), WEB, 0)
  expect(['id0', 'id1', 'id1000'].map((id) => manifest.hasRecordOfId(id))).toEqual([
    false,
    true,
    true,
  ])
  expect(JSON.parse(manifest.text).revisions).toHaveProperty(WEB.id)
})

test('bounding the revisions of an unauthenticated manifest leaves room for later changes', () => {
  const manifestWith = (...revisions: number[]) =>
    parse({ revisions: { ...revisions.map((revision) => ({ name: 'web', revision })) } })
  expect(manifestWith(-5, 7, 2 ** 53).withBoundedRevisions().text).toBe(
    manifestWith(1, 7, 2 ** 48).text,
  )
})

describe('a manifest without a valid tag', () => {
  const OWN = manifestOf(WEB)

  function startNode(own: Manifest, trust: Partial<ManifestTrust> = {}) {
    const clock = new VirtualClock()
    const authenticator = new ManifestAuthenticator(clock, trustWith([1], trust))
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

  test.for<[string, string, Manifest, Partial<ManifestTrust>]>([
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

  test('gets a new delay if an authentic manifest was read in between', () => {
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
    const manifest = OWN.withTags({
      ...Object.fromEntries(foreign),
      'no key id': tag,
      ffffffff: 'no tag',
    })
    const { tags } = startNode(OWN).authenticator.withTags(manifest)
    expect(Object.entries(tags).slice(0, -1)).toEqual(foreign.slice(1))
  })
})
