import { describe, expect, test } from 'vitest'
import type { WireguardPeer } from '../../src/kernel/wireguard.ts'
import { toHostPrefix } from '../../src/model/cidr.ts'
import type { Ip } from '../../src/model/ip.ts'
import { diffDevice } from '../../src/overlay/encryption/device.ts'
import { followPeer, listLaggards } from '../../src/overlay/encryption/stages.ts'
import { ConflictResolver } from '../../src/overlay/peers/ownership.ts'
import { decodeVtep, type EncryptionStage, encodeVtep } from '../../src/overlay/peers/peer.ts'
import { peerOf } from './cluster.ts'

const keyOf = (number: number) => `0${number}`.repeat(32)
const inStage = (number: number, stage: EncryptionStage, publicKey = keyOf(number)) =>
  peerOf(number, [], { encryption: { publicKey, stage } })

describe('the stage of a node', () => {
  test.each([
    [undefined, undefined, undefined],
    [undefined, 'sending', 'preparing'],
    [undefined, 'enforcing', 'enforcing'],
    ['sending', 'preparing', 'sending'],
    ['enforcing', undefined, 'enforcing'],
  ] as const)('is %s, and with a peer in stage %s becomes %s', (own, peer, expected) => {
    expect(followPeer(own, peer)).toBe(expected)
  })

  test('waits first for a handshake with every peer, and then for every peer to send', () => {
    const peers = [peerOf(2), inStage(3, 'preparing'), inStage(4, 'sending')]
    const handshakes = new Set([keyOf(3)])
    expect(listLaggards('preparing', peers, handshakes)).toEqual([peers[0], peers[2]])
    expect(listLaggards('sending', peers, handshakes)).toEqual([peers[0], peers[1]])
  })
})

describe('the WireGuard device', () => {
  const devicePeer = (number: number) => ({
    publicKey: keyOf(number),
    endpoint: `192.0.2.${number}:64001`,
    allowedIps: [toHostPrefix(`10.0.0.${number}` as Ip)],
    keepaliveSeconds: 0,
  })
  const observed = { privateKey: keyOf(1), port: 64_001, peers: [devicePeer(2), devicePeer(3)] }

  test('loses a peer only once all peers are known', () => {
    const desired = { privateKey: keyOf(1), peers: [devicePeer(2)] }
    expect(diffDevice({ ...desired, hasAllPeers: false }, observed)).toBeUndefined()
    expect(diffDevice({ ...desired, hasAllPeers: true }, observed)).toEqual({
      peers: [{ publicKey: keyOf(3), isRemoved: true }],
    })
  })

  test('replaces the allowed IPs of a peer only to remove one, because that drops packets', () => {
    const { allowedIps } = devicePeer(4)
    const diff = (peer: WireguardPeer, hasAllPeers: boolean) =>
      diffDevice({ ...observed, peers: [devicePeer(2), peer], hasAllPeers }, observed)?.peers
    const grown = { ...devicePeer(3), allowedIps: [...devicePeer(3).allowedIps, ...allowedIps] }
    const moved = { ...devicePeer(3), allowedIps }
    expect(diff(grown, true)).toEqual([grown])
    expect(diff(moved, false)).toEqual([moved])
    expect(diff(moved, true)).toEqual([{ ...moved, replacesAllowedIps: true }])
  })

  test('is changed only where it differs, because a new key or port ends all sessions', () => {
    const moved = { ...devicePeer(3), endpoint: '192.0.2.9:64001' }
    const desired = { privateKey: keyOf(1), peers: [devicePeer(2), moved], hasAllPeers: true }
    expect(diffDevice(desired, observed)).toEqual({ peers: [moved] })
  })
})

describe('a member', () => {
  const victim = inStage(2, 'enforcing')

  test.each([
    ['public key', inStage(3, 'enforcing', keyOf(2))],
    ['node IP', { ...inStage(3, 'enforcing'), nodeIp: victim.nodeIp }],
  ])('gets no tunnel with the %s of another', (_, thief) => {
    const resolver = new ConflictResolver()
    for (const peer of [victim, thief])
      resolver.set(peer.node, { peer, state: 'alive', isSelf: false })
    expect(resolver.resolve(victim.node).peer).toBe(victim)
    expect(resolver.resolve(thief.node).peer).toBeUndefined()
  })

  test('cannot spell the key of another with the bit that X25519 ignores', () => {
    const thief = inStage(3, 'enforcing', `${keyOf(2).slice(0, 62)}82`)
    expect(decodeVtep({ ...encodeVtep(thief), node: thief.node }).peer).toBeUndefined()
  })
})
