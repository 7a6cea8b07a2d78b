import { createDecipheriv, hkdfSync } from 'node:crypto'
import { describe, expect, test } from 'vitest'
import {
  deriveSessionKey,
  PACKET_OVERHEAD_BYTES,
  PacketCipher,
  parsePacketHeader,
  readSessionId,
} from '../../../src/gossip/transport/aead.ts'
import { KEY, nodeId } from './running-transport.ts'

const SESSION = Buffer.from('000102030405060708090a0b0c0d0e0f', 'hex')
const SEALER = new PacketCipher({ clusterId: 'blue', node: nodeId(5), port: 62501 })
const SUBKEY = deriveSessionKey(KEY, SESSION)
const CONTENT = Buffer.from('some messages')

function seal(counter: number): Buffer {
  const parts = { key: KEY, subkey: SUBKEY, session: SESSION, content: CONTENT }
  return SEALER.seal({ type: 'messages', counter, ...parts })
}

describe('a packet', () => {
  test('has the layout that docs/design/gossip.md specifies', () => {
    const packet = seal(2 ** 32 + 7)
    expect(packet.subarray(0, 32).toString('hex')).toBe(
      `4e2a0300${KEY.id}000102030405060708090a0b0c0d0e0f0000000100000007`,
    )
    const raw = Buffer.alloc(32, 1)
    const subkey = Buffer.from(hkdfSync('sha256', raw, SESSION, 'navstar gossip 1', 32))
    const nonce = Buffer.from('000000000000000100000007', 'hex')
    const cipher = createDecipheriv('aes-256-gcm', subkey, nonce)
    cipher.setAAD(Buffer.concat([packet.subarray(0, 32), Buffer.from('blue')]))
    cipher.setAuthTag(packet.subarray(-16))
    const plain = Buffer.concat([cipher.update(packet.subarray(32, -16)), cipher.final()])
    expect(plain.subarray(0, 18).toString('hex')).toBe(`${nodeId(5)}f425`)
    expect(plain.subarray(18)).toEqual(CONTENT)
    expect(packet.length).toBe(CONTENT.length + PACKET_OVERHEAD_BYTES)
  })

  test('does not open if any bit is flipped', () => {
    const packet = seal(1)
    for (let bit = 0; bit < packet.length * 8; bit++) {
      const altered = Buffer.from(packet)
      altered[bit >> 3] = (altered[bit >> 3] ?? 0) ^ (1 << (bit & 7))
      expect(
        SEALER.open(altered, deriveSessionKey(KEY, readSessionId(altered))),
        `bit ${bit}`,
      ).toBe(undefined)
    }
  })

  test('is checked by its header first', () => {
    const packet = seal(1)
    const altered = (index: number, value: number) => {
      const copy = Buffer.from(packet)
      copy[index] = value
      return copy
    }
    expect(parsePacketHeader(packet.subarray(0, PACKET_OVERHEAD_BYTES - 1))).toBe('junk')
    expect(parsePacketHeader(Buffer.alloc(0))).toBe('junk')
    expect(parsePacketHeader(altered(0, 0))).toBe('junk')
    expect(parsePacketHeader(altered(2, 1))).toBe('version')
    expect(parsePacketHeader(altered(3, 4))).toBe('junk')
    expect(parsePacketHeader(altered(24, 0xff))).toBe('junk')
  })
})
