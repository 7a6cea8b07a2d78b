/** Compares every gossip format with fixed bytes. Mixed clusters rely on them. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { inflateRawSync } from 'node:zlib'
import * as v from 'valibot'
import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { Table } from '../../src/base/table.ts'
import { parseKeyFile } from '../../src/gossip/identity/keyring.ts'
import { openStateDirectory } from '../../src/gossip/identity/state.ts'
import { RpcEndpoint } from '../../src/gossip/rpc.ts'
import { parsePacketHeader } from '../../src/gossip/transport/aead.ts'
import { decodeMessages, MESSAGE_KINDS } from '../../src/gossip/wire/codec.ts'
import type { Message } from '../../src/gossip/wire/messages.ts'
import type { Member, NodeId } from '../../src/model/node.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { waitFor } from '../wait.ts'
import {
  aliveMessage,
  CLUSTER_ID,
  encodeSamples,
  hex,
  IDENTITY_PEM,
  KEYS,
  MESSAGE_SAMPLES,
  PACKET_SAMPLES,
  PEER,
  SIGNED_SAMPLES,
  sealer,
  signer,
  subkey,
} from './golden-samples.ts'

const golden: {
  readonly samples: ReturnType<typeof encodeSamples>
  readonly files: Readonly<Record<'counters.json' | 'members.json', string>>
  readonly rpc: Readonly<Record<'request' | 'value' | 'error', string>>
} = JSON.parse(readFileSync(join(import.meta.dirname, 'golden.json'), 'utf8'))

const fromHex = (text = '') => Buffer.from(text, 'hex')

test('has a sample of every message kind', () => {
  expect([...new Set(MESSAGE_SAMPLES.map(({ kind }) => kind))]).toEqual(MESSAGE_KINDS)
})

test('encodes messages, signed strings, packets and keys byte for byte', () => {
  expect(encodeSamples()).toEqual(golden.samples)
})

test('decodes every message and verifies its signature', () => {
  const decoded = decodeMessages(fromHex(golden.samples.messages.join('')))
  expect(decoded).toEqual({ messages: MESSAGE_SAMPLES, unreadable: 0 })
  for (const message of SIGNED_SAMPLES) expect(signer.isValid(message, signer.publicKey)).toBe(true)
})

test('opens every type of sealed packet', () => {
  for (const [index, { type, content }] of PACKET_SAMPLES.entries()) {
    const packet = fromHex(golden.samples.packets[index])
    const header = { type, key: KEYS.keys[0].number, counter: 2 ** 32 + index }
    expect(parsePacketHeader(packet)).toMatchObject(header)
    const opened = { sender: golden.samples.node, port: 62_501, content: Buffer.from(content) }
    expect(sealer.open(packet, subkey)).toEqual(opened)
  }
})

test('parses the key file', () => {
  const { keys = [], ...rotation } = parseKeyFile(golden.samples.keyFile) ?? {}
  expect(keys.map(({ id }) => id)).toEqual(KEYS.keys.map(({ id }) => id))
  expect(rotation).toEqual({ members: KEYS.members, removed: KEYS.removed })
})

test('writes the state files byte for byte', async () => {
  const ctx = testContext()
  const { counters, members } = await openStateDirectory(ctx, ctx.stateDirectory, CLUSTER_ID)
  counters.moveTo('10.1.2.3')
  counters.first(1_800_000_000_000)
  await members.write([aliveMessage])
  for (const [name, text] of Object.entries(golden.files))
    expect(readFileSync(join(ctx.stateDirectory, name), 'utf8')).toBe(text)
})

test('reads the state files', async () => {
  const ctx = testContext()
  for (const [name, text] of Object.entries({ ...golden.files, 'identity.pem': IDENTITY_PEM }))
    writeFileSync(join(ctx.stateDirectory, name), text, { mode: 0o600 })
  const saved = await openStateDirectory(ctx, ctx.stateDirectory, CLUSTER_ID)
  expect(saved.privateKeyPem).toBe(IDENTITY_PEM)
  expect(saved.counters.address).toBe('10.1.2.3')
  expect(saved.counters.first(0)).toEqual({
    incarnation: 1_800_000_065,
    version: 1_800_000_000 * 2 ** 20 + 65_537,
  })
  expect(saved.members.saved).toEqual([aliveMessage])
})

test('exchanges RPC requests, results and errors as deflated JSON', async () => {
  const members = new Table<NodeId, Member>()
  members.update([[PEER, { endpoint: aliveMessage.endpoint } as Member]])
  const sent: Extract<Message, { body: unknown }>[] = []
  const rpc = new RpcEndpoint(testContext(new VirtualClock()), {
    self: signer.node,
    members,
    send: (_, message) => {
      if ('body' in message) sent.push(message)
    },
  })
  // The deflated bytes depend on the version of zlib, so only the JSON is compared.
  const inflate = (body = '') => inflateRawSync(fromHex(body)).toString()
  const lastSent = () => inflate(hex(sent.at(-1)?.body ?? new Uint8Array()))
  const call = (response: string) => {
    const result = rpc.call(PEER, { kind: 'echo' }, 1000)
    const sequence = sent.at(-1)?.sequence ?? 0
    rpc.receive(PEER, [{ kind: 'response', sequence, body: fromHex(response) }])
    return result
  }
  expect(await call(golden.rpc.value)).toEqual({ kind: 'echo' })
  await expect(call(golden.rpc.error)).rejects.toMatchObject({ code: 'UNEXPECTED' })
  expect(lastSent()).toBe(inflate(golden.rpc.request))

  const request = { kind: 'request', sequence: 1, body: fromHex(golden.rpc.request) } as const
  rpc.define('echo', v.unknown(), (body) => body)
  rpc.receive(PEER, [request])
  await waitFor(() => expect(lastSent()).toBe(inflate(golden.rpc.value)))
  rpc.define('echo', v.unknown(), () => {
    throw new NavstarError('UNEXPECTED', { attempt: 'echo', message: 'failed' })
  })
  rpc.receive(PEER, [request])
  await waitFor(() => expect(lastSent()).toBe(inflate(golden.rpc.error)))
})
