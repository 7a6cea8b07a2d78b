import fc from 'fast-check'
import { expect, test } from 'vitest'
import { createClusterKey, createDerivers, KeyRing } from '../../../src/gossip/identity/keyring.ts'
import type { Ipv4 } from '../../../src/model/ip.ts'
import type { NodeId, SubkeyDeriver } from '../../../src/model/node.ts'
import {
  decodeKeyAdvertisement,
  decodeSpi,
  deriveEspSecret,
  encodeKeyAdvertisement,
  encodeSpi,
  generateX25519KeyPair,
  vtepAddressToSpiSenderBits,
} from '../../../src/overlay/ipsec/keys.ts'
import { anyAdvertisement } from './any-advertisement.ts'

const [A, B] = ['a', 'b'].map((digit) => digit.repeat(32) as NodeId) as [NodeId, NodeId]

function secret(byte: number): SubkeyDeriver {
  const key = createClusterKey(Buffer.alloc(32, byte))
  const found = createDerivers(new KeyRing({ keys: [key] })).get(key.id)
  if (found === undefined) throw new Error('no secret')
  return found
}

test('both nodes derive the same secret, unique per direction, cluster key and key pair', () => {
  const [one, two, three] = [
    generateX25519KeyPair(1),
    generateX25519KeyPair(2),
    generateX25519KeyPair(3),
  ]
  const sent = { own: one, theirs: two, secret: secret(1), sender: A, receiver: B, isSender: true }
  const received = { ...sent, own: two, theirs: one, isSender: false }
  expect(deriveEspSecret(received)).toEqual(deriveEspSecret(sent))
  expect(deriveEspSecret(sent)).toHaveLength(36)
  const others = [
    { ...sent, isSender: false },
    { ...sent, sender: B, receiver: A },
    { ...sent, secret: secret(2) },
    { ...sent, theirs: three },
    { ...sent, own: three },
  ]
  const secrets = [sent, ...others].map((each) =>
    Buffer.from(deriveEspSecret(each)).toString('hex'),
  )
  expect(new Set(secrets).size).toBe(secrets.length)
})

test('rejects a low-order public key', () => {
  const theirs = { number: 1, hex: '00'.repeat(32) }
  const ends = { sender: A, receiver: B, isSender: true }
  expect(() =>
    deriveEspSecret({ own: generateX25519KeyPair(1), theirs, secret: secret(1), ...ends }),
  ).toThrow()
})

test('an SPI encodes the sender’s index and both key numbers', () => {
  const fields = {
    index: vtepAddressToSpiSenderBits('44.128.15.255' as Ipv4),
    sending: 63,
    offer: 1,
  }
  expect(fields.index).toBe(0xfff)
  expect(encodeSpi(fields)).toBe(0xfff_fc1)
  expect(decodeSpi(encodeSpi(fields))).toEqual(fields)
  const last = { index: 0xf_ffff, sending: 63, offer: 63 }
  expect(decodeSpi(encodeSpi(last))).toEqual(last)
  expect(encodeSpi(last)).toBe(0xffff_ffff)
})

test('a key advertisement round-trips, ignores trailing bytes and rejects truncation', () => {
  fc.assert(
    fc.property(anyAdvertisement, fc.uint8Array(), (advertisement, more) => {
      const value = encodeKeyAdvertisement(advertisement)
      expect(decodeKeyAdvertisement(value)).toEqual(advertisement)
      expect(decodeKeyAdvertisement(Buffer.concat([value, more]))).toEqual(advertisement)
      for (let length = 0; length < value.length; length++)
        expect(decodeKeyAdvertisement(value.subarray(0, length))).toBeUndefined()
    }),
    { numRuns: 50 },
  )
})
