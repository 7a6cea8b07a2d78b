import { sign } from 'node:crypto'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { generateNodeKeyPair, verifyEd25519 } from '../../src/gossip/identity/signer.ts'
import { verifyEd25519InAddon } from '../../src/kernel/ed25519.ts'

const { publicKey, privateKeyPem } = generateNodeKeyPair()

test.for([
  ['node:crypto', verifyEd25519],
  ['the addon', verifyEd25519InAddon],
] as const)('%s accepts a signature only while no argument is changed', ([, verify]) => {
  fc.assert(
    fc.property(fc.uint8Array({ minLength: 1 }), fc.nat(), (content, bit) => {
      const signature = sign(undefined, content, privateKeyPem)
      const flip = (bytes: Uint8Array) =>
        bytes.map((byte, at) => (at === (bit >> 3) % bytes.length ? byte ^ (1 << (bit & 7)) : byte))
      expect(verify(content, signature, publicKey)).toBe(true)
      for (const change of [flip, (bytes: Uint8Array) => bytes.subarray(1)]) {
        expect(verify(change(content), signature, publicKey)).toBe(false)
        expect(verify(content, change(signature), publicKey)).toBe(false)
        expect(verify(content, signature, change(publicKey))).toBe(false)
      }
    }),
  )
})
