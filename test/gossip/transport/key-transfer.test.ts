import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { afterEach, expect, onTestFinished, test } from 'vitest'
import {
  type ClusterKey,
  formatKeyFile,
  type KeyFile,
  KeyRing,
} from '../../../src/gossip/identity/keyring.ts'
import { writeFrame } from '../../../src/gossip/transport/framing.ts'
import { requestKeys } from '../../../src/gossip/transport/key-transfer.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import { LOOPBACK } from '../../loopback.ts'
import {
  closeAll,
  identityOf,
  KEY,
  nodeId,
  OTHER_KEY,
  startTransport,
} from './running-transport.ts'

const CLIENT = nodeId(1)
const ROTATED: KeyFile = { keys: [OTHER_KEY, KEY], members: [CLIENT] }

afterEach(closeAll)

/** Returns the server's word, or the id of the key that it has sent. */
async function ask(server: Endpoint, key = KEY): Promise<string | undefined> {
  const client = { identity: identityOf(1), key, from: undefined }
  const answer = (await requestKeys(server, client, new AbortController().signal))?.answer
  return typeof answer === 'object' ? answer.keys[0].id : answer
}

test.each<[string, KeyFile, string]>([
  ['gives the new key to a listed member', ROTATED, OTHER_KEY.id],
  ['refuses a node that is not listed', { ...ROTATED, members: [] }, 'refused'],
  ['refuses every node if it has no list', { keys: ROTATED.keys }, 'refused'],
  [
    'refuses a removed node even if it is listed',
    { ...ROTATED, removed: [{ id: CLIENT }] },
    'refused',
  ],
  ['confirms the current key', { keys: [KEY] }, 'current'],
  ['cannot prove a key that it never had', { ...ROTATED, keys: [OTHER_KEY] }, 'unrelated'],
])('a server %s', async (_, file, answer) => {
  const server = await startTransport(2, { keys: new KeyRing(file) })
  expect(await ask(server.endpoint)).toBe(answer)
})

test('a server does not answer a listed member that knows only the former key’s number', async () => {
  const server = await startTransport(2, { keys: new KeyRing(ROTATED) })
  expect(await ask(server.endpoint, { ...OTHER_KEY, number: KEY.number })).toBeUndefined()
  expect([...server.rejected]).toEqual([['forged', 1]])
})

test.each<[string, 'client' | 'server', ClusterKey | undefined, string]>([
  ['accepts keys from a server that proves the client’s key', 'server', KEY, OTHER_KEY.id],
  ['rejects keys from a server without a proof', 'server', undefined, 'unrelated'],
  ['rejects keys from a server that proves another key', 'server', OTHER_KEY, 'unrelated'],
  ['rejects keys from a server that reflects the client’s proof', 'client', KEY, 'unrelated'],
])('a client %s', async (_, role, provenKey, answer) => {
  const identity = identityOf(2)
  const hello = { purpose: 'keys', port: 0, key: KEY.number } as const
  const server = createServer((socket) =>
    identity.accept(socket, (stream) => {
      writeFrame(stream, identity.encodeHello(stream, role, hello, provenKey))
      writeFrame(stream, Buffer.from(formatKeyFile(ROTATED)))
      stream.resume().end()
    }),
  )
  onTestFinished(() => void server.close())
  await once(server.listen(0, LOOPBACK), 'listening')
  expect(await ask({ address: LOOPBACK, port: (server.address() as AddressInfo).port })).toBe(
    answer,
  )
})

test('a server that stalls after the handshake cannot hold a client beyond its deadline', async () => {
  const deadline = new AbortController()
  const server = createServer((socket) =>
    identityOf(2).accept(socket, (stream) => stream.on('data', () => deadline.abort())),
  )
  onTestFinished(() => void server.close())
  await once(server.listen(0, LOOPBACK), 'listening')
  const endpoint = { address: LOOPBACK, port: (server.address() as AddressInfo).port }
  expect(
    await requestKeys(
      endpoint,
      { identity: identityOf(1), key: KEY, from: undefined },
      deadline.signal,
    ),
  ).toBeUndefined()
})
