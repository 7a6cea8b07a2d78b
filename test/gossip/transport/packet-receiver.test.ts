import { beforeEach, describe, expect, test } from 'vitest'
import { type ClusterKey, KeyRing } from '../../../src/gossip/identity/keyring.ts'
import { deriveSessionKey, PacketCipher } from '../../../src/gossip/transport/aead.ts'
import {
  encodeChallenge,
  encodeChallengeResponse,
  SendSession,
} from '../../../src/gossip/transport/handshake.ts'
import {
  MAX_UNAUTHENTICATED_SESSIONS,
  SESSION_IDLE_TIMEOUT_MS,
} from '../../../src/gossip/transport/sessions.ts'
import { type DatagramAction, PacketReceiver } from '../../../src/gossip/transport/udp.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { LOOPBACK } from '../../loopback.ts'
import { idOf } from '../engine/nodes.ts'
import { KEY, nodeId } from './running-transport.ts'

const RANDOM = Buffer.alloc(16, 9)
const SELF = nodeId(1)
const PEER = nodeId(2)

let reception: PacketReceiver
let nowMs = 0

beforeEach(() => {
  nowMs = 0
  reception = newReception()
})

function newReception(): PacketReceiver {
  const sealer = new PacketCipher({ clusterId: 'blue', node: SELF, port: 1 })
  return new PacketReceiver({
    node: SELF,
    keys: new KeyRing({ keys: [KEY] }),
    sealer,
    randomChallenge: () => RANDOM,
  })
}

function sessionOf(node: NodeId, key: ClusterKey = KEY): SendSession {
  return new SendSession(key, new PacketCipher({ clusterId: 'blue', node, port: 7 }), nowMs)
}

function say(session: SendSession, text: string): Buffer {
  return session.seal('messages', Buffer.from(text), nowMs)
}

function respond(session: SendSession, random: Buffer = RANDOM): Buffer {
  const response = { random, freshFrom: session.freshFrom(nowMs) }
  return session.seal('response', encodeChallengeResponse(response), nowMs)
}

function receive(packet: Buffer): DatagramAction {
  return reception.receive(packet, LOOPBACK, nowMs)
}

/** Returns the delivered packets. */
function textsOf(verdict: DatagramAction): readonly string[] | string {
  if (verdict.kind === 'deliver') return verdict.packets.map(({ opened }) => String(opened.content))
  return verdict.kind === 'rejected' ? verdict.reason : verdict.kind
}

function prove(session: SendSession): void {
  receive(say(session, 'first'))
  expect(textsOf(receive(respond(session)))).toEqual(['first'])
}

describe('a session', () => {
  test('is challenged again until it responds', () => {
    const session = sessionOf(PEER)
    receive(say(session, 'a'))
    nowMs = 99
    expect(textsOf(receive(say(session, 'b')))).toBe('nothing')
    nowMs = 101
    expect(textsOf(receive(say(session, 'c')))).toBe('challenge')
  })

  test('is not authenticated by wrong bytes or by another session', () => {
    const session = sessionOf(PEER)
    receive(say(session, 'a'))
    expect(textsOf(receive(respond(session, Buffer.alloc(16))))).toBe('stray')
    expect(textsOf(receive(respond(sessionOf(PEER))))).toBe('stray')
    expect(textsOf(receive(say(session, 'b')))).toBe('nothing')
  })

  test('buffers sixteen packets for ten seconds', () => {
    const session = sessionOf(PEER)
    const verdicts = Array.from({ length: 17 }, (_, n) => textsOf(receive(say(session, `${n}`))))
    expect(verdicts[15]).toBe('nothing')
    expect(verdicts[16]).toBe('overflow')
    expect(reception.expire(9999)).toBe(0)
    expect(reception.expire(10_000)).toBe(16)
    nowMs = 10_000
    expect(textsOf(receive(respond(session)))).toBe('stray')
  })

  test('is authenticated even if an overloaded node takes seconds to respond', () => {
    const session = sessionOf(PEER)
    receive(say(session, 'old'))
    nowMs = 6000
    receive(respond(session))
    expect(textsOf(receive(say(session, 'new')))).toEqual(['new'])
  })

  test('accepts reordered packets', () => {
    const session = sessionOf(PEER)
    prove(session)
    const packets = ['a', 'b', 'c'].map((text) => say(session, text))
    expect(packets.toReversed().map((packet) => textsOf(receive(packet)))).toEqual([
      ['c'],
      ['b'],
      ['a'],
    ])
  })

  test('that is still live delivers no old packets to a restarted receiver', () => {
    const session = sessionOf(PEER)
    const old = say(session, 'old')
    for (nowMs = 0; nowMs <= 8000; nowMs += 1000) say(session, 'to the receiver before')
    reception = newReception()
    const fresh = say(session, 'fresh')
    expect(textsOf(receive(old))).toBe('challenge')
    receive(fresh)
    expect(textsOf(receive(respond(session)))).toEqual(['fresh'])
    expect(textsOf(receive(old))).toBe('replayed')
    expect(reception.expire(nowMs)).toBe(1)
  })

  test('belongs to one node', () => {
    const session = sessionOf(PEER)
    prove(session)
    const sealer = new PacketCipher({ clusterId: 'blue', node: nodeId(3), port: 7 })
    const packet = sealer.seal({
      type: 'messages',
      key: KEY,
      subkey: deriveSessionKey(KEY, session.id),
      session: session.id,
      counter: 100,
      content: Buffer.from('x'),
    })
    expect(textsOf(receive(packet))).toBe('forged')
  })

  test('repeats the handshake after being idle', () => {
    const session = sessionOf(PEER)
    prove(session)
    nowMs = SESSION_IDLE_TIMEOUT_MS - 1
    expect(textsOf(receive(say(session, 'a')))).toEqual(['a'])
    nowMs += SESSION_IDLE_TIMEOUT_MS
    expect(textsOf(receive(say(session, 'b')))).toBe('challenge')
  })

  test('is evicted by newer sessions of the same node only if they are authenticated', () => {
    const [first, second, third] = [sessionOf(PEER), sessionOf(PEER), sessionOf(PEER)]
    prove(first)
    nowMs = 1
    prove(second)
    receive(say(third, 'a'))
    expect(textsOf(receive(say(first, 'b')))).toEqual(['b'])
    nowMs = 2
    expect(textsOf(receive(say(second, 'c')))).toEqual(['c'])
    expect(textsOf(receive(respond(third)))).toEqual(['a'])
    expect(textsOf(receive(say(first, 'd')))).toBe('challenge')
    expect(textsOf(receive(say(third, 'e')))).toEqual(['e'])
  })

  test('that is authenticated survives the replay of many other sessions', () => {
    const session = sessionOf(PEER)
    prove(session)
    for (let count = 0; count < 2 * MAX_UNAUTHENTICATED_SESSIONS; count++)
      receive(say(sessionOf(idOf(`${count}`, 'f')), 'recorded'))
    expect(reception.expire(nowMs)).toBe(MAX_UNAUTHENTICATED_SESSIONS)
    expect(textsOf(receive(say(session, 'a')))).toEqual(['a'])
  })
})

describe('a packet', () => {
  test('that is truncated or altered is dropped', () => {
    const session = sessionOf(PEER)
    prove(session)
    const packet = say(session, 'a')
    for (let length = 0; length < packet.length; length++)
      expect(textsOf(receive(packet.subarray(0, length)))).toMatch(/junk|forged/)
    const altered = Buffer.from(packet)
    altered[40] = (altered[40] ?? 0) ^ 1
    expect(textsOf(receive(altered))).toBe('forged')
    // A forged packet does not consume its counter.
    expect(textsOf(receive(packet))).toEqual(['a'])
  })

  test('with a challenge is returned together with its sender', () => {
    const challenge = { random: RANDOM, session: Buffer.alloc(16, 3) }
    const packet = sessionOf(PEER).seal('challenge', encodeChallenge(challenge), 0)
    expect(receive(packet)).toEqual({ kind: 'respond', by: PEER, challenge })
    const short = sessionOf(PEER).seal('challenge', Buffer.alloc(31), 0)
    expect(textsOf(receive(short))).toBe('junk')
  })
})

describe('the handshake', () => {
  test.each([
    { delayMs: 3999, outcome: ['withheld'] },
    { delayMs: 4000, outcome: 'replayed' },
  ])('decides on a packet that was withheld for $delayMs ms before it', ({ delayMs, outcome }) => {
    const session = sessionOf(PEER)
    const withheld = say(session, 'withheld')
    receive(say(session, 'first'))
    nowMs = delayMs
    receive(respond(session))
    expect(textsOf(receive(withheld))).toEqual(outcome)
  })

  test('delivers neither a truncated response nor a second one as messages', () => {
    const session = sessionOf(PEER)
    receive(say(session, 'a'))
    expect(textsOf(receive(session.seal('response', RANDOM, nowMs)))).toBe('stray')
    expect(textsOf(receive(respond(session)))).toEqual(['a'])
    expect(textsOf(receive(respond(session)))).toBe('nothing')
  })

  test('must end within ten seconds', () => {
    const session = sessionOf(PEER)
    receive(say(session, 'a'))
    nowMs = 10_000
    expect(textsOf(receive(respond(session)))).toBe('stray')
  })

  test('is not repeated for a session in use', () => {
    const session = sessionOf(PEER)
    prove(session)
    for (nowMs of [119_999, 239_998]) {
      reception.expire(nowMs)
      expect(textsOf(receive(say(session, 'a')))).toEqual(['a'])
    }
  })

  test('buffers at most 4 MiB for all senders together', () => {
    const session = sessionOf(PEER)
    expect(textsOf(receive(say(session, 'x'.repeat(4 * 2 ** 20))))).toBe('challenge')
    expect(textsOf(receive(say(sessionOf(PEER), 'x')))).toBe('overflow')
    receive(respond(session))
    expect(textsOf(receive(say(sessionOf(PEER), 'x')))).toBe('challenge')
  })
})

test('a node keeps only its two most recently used sessions', () => {
  const busy = sessionOf(PEER)
  const others = [sessionOf(PEER), sessionOf(PEER), sessionOf(PEER)]
  prove(busy)
  for (const session of others) {
    prove(session)
    nowMs++
    expect(receive(say(busy, 'a')).kind).toBe('deliver')
  }
  expect(others.map((session) => receive(say(session, 'a')).kind)).toEqual([
    'challenge',
    'challenge',
    'deliver',
  ])
})

test('a packet that names no gossip port is dropped', () => {
  const sealer = new PacketCipher({ clusterId: 'blue', node: PEER, port: 0 })
  expect(textsOf(receive(say(new SendSession(KEY, sealer, 0), 'a')))).toBe('junk')
})
