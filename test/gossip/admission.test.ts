import dns from 'node:dns/promises'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { type AddressInfo, connect, createServer, type Server } from 'node:net'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { diagnoseSeed } from '../../src/gossip/admission/client.ts'
import { REQUEST_PREFIX } from '../../src/gossip/admission/protocol.ts'
import { stateOfToken } from '../../src/gossip/admission/tokens.ts'
import {
  formatJoinToken,
  type JoinToken,
  JoinTokenStore,
  parseJoinToken,
  redeemJoinToken,
} from '../../src/gossip/gossip.ts'
import { port } from '../l4lb/records.ts'
import { LOOPBACK } from '../loopback.ts'
import { waitFor } from '../wait.ts'
import { type RunningNode, RunningNodes, seedOf, statesSeenBy } from './running-nodes.ts'
import { KEY, OTHER_KEY } from './transport/running-transport.ts'

const HOUR_MS = 3_600_000

let nodes: RunningNodes
let issuer: RunningNode
let store: JoinTokenStore

beforeEach(async () => {
  nodes = await RunningNodes.open()
  issuer = await nodes.start('a')
  store = new JoinTokenStore(join(nodes.directory, 'a'))
})
afterEach(() => nodes.close())

function issue(lifetimeMs = HOUR_MS, node = issuer, from = store): Promise<JoinToken> {
  const seeds = [{ host: LOOPBACK, port: port(seedOf(node).port) }]
  return from.issue(
    { clusterId: 'blue', seeds },
    {
      nowMs: Date.now(),
      expiresMs: Date.now() + lifetimeMs,
      keyId: [...node.gossip.secrets.snapshot.rows.keys()].join(),
    },
  )
}

/** Returns the token with the server as its seed. The server closes when the test ends. */
async function via(server: Server, token: JoinToken): Promise<JoinToken> {
  onTestFinished(() => void server.close())
  await once(server.listen(0, LOOPBACK), 'listening')
  return {
    ...token,
    seeds: [{ host: LOOPBACK, port: port((server.address() as AddressInfo).port) }],
  }
}

describe('a join token', () => {
  test('yields the current keys, and neither they nor the secret appear on the wire', async () => {
    const token = await issue()
    const keyFile = join(nodes.directory, 'keys.json')
    let wire = ''
    const relay = createServer((client) => {
      const server = connect(seedOf(issuer).port, LOOPBACK)
      for (const socket of [client, server])
        socket
          .on('data', (chunk) => (wire += chunk.toString('latin1')))
          .on('error', () => undefined)
      client.pipe(server).pipe(client)
    })
    const { keys } = await redeemJoinToken(await via(relay, token))
    expect(keys).toBe(await readFile(keyFile, 'utf8'))
    expect(wire).toContain(token.id)
    for (const secret of [token.secret, 'blue', ...JSON.parse(keys).keys])
      expect(wire).not.toContain(secret)
    expect(issuer.lines.join('')).not.toContain(token.secret)
  })

  test.each<
    [string, (token: JoinToken) => Partial<JoinToken> | Promise<Partial<JoinToken>>, RegExp]
  >([
    ['JOIN_TOKEN_EXPIRED', () => issue(-1), /expired/],
    ['JOIN_TOKEN_REVOKED', ({ id }) => store.revoke(id).then(() => ({})), /revoked/],
    ['JOIN_TOKEN_INVALID', () => ({ secret: '0'.repeat(32) }), /secret is wrong/],
    ['JOIN_TOKEN_INVALID', () => ({ id: '00000000' }), /did not issue/],
    ['JOIN_TOKEN_INVALID', ({ id }) => ({ id: `../join-tokens/${id}` }), /did not issue/],
    ['JOIN_CLUSTER_MISMATCH', () => ({ clusterId: 'green' }), /another cluster/],
    ['JOIN_SEED_UNREACHABLE', () => ({ seeds: [{ host: LOOPBACK, port: port(9) }] }), /closed/],
    [
      'JOIN_SEED_UNREACHABLE',
      (token) =>
        via(
          createServer((each) => each.resume().end('SSH-2.0\n')),
          token,
        ),
      /another program/,
    ],
  ])('is refused with %s, case %#', async (code, change, message) => {
    const token = await issue()
    const refused = redeemJoinToken({ ...token, ...(await change(token)) })
    await expect(refused).rejects.toMatchObject({ code, message: expect.stringMatching(message) })
  })

  test('works at its second seed, and after malformed requests', async () => {
    for (const request of ['n', 'navstar\n', `${REQUEST_PREFIX}{}\n`, REQUEST_PREFIX.repeat(999)]) {
      const socket = connect(seedOf(issuer).port, LOOPBACK).on('error', () => undefined)
      await new Promise((resolve) => socket.resume().end(request).once('close', resolve))
    }
    const token = await issue()
    const seeds = [{ host: LOOPBACK, port: port(9) }, ...token.seeds]
    expect(await redeemJoinToken({ ...token, seeds })).toMatchObject({
      localAddress: '127.0.0.1',
      issuerAddress: LOOPBACK,
    })
  })

  test('survives formatting, and is invalid if it is cut anywhere', async () => {
    const seeds = [
      { host: 'fd00::1', port: port(62501) },
      { host: 'fd00::2', port: port(7) },
      { host: 'seed.example', port: port(62501) },
    ]
    const token = { ...(await issue()), seeds }
    const text = formatJoinToken(token)
    expect(parseJoinToken(`${text}\r\n`)).toEqual(token)
    for (let length = 0; length < text.length; length++)
      expect(() => parseJoinToken(text.slice(0, length))).toThrow('cut off')
  })
})

describe('a node that no seed answers', () => {
  test.each([
    [{ clusterId: 'green' }, 'its cluster id is not green'],
    [{ keyFile: 'other.json' }, 'it does not have this node’s key'],
  ])('reports the reason: %j', async (change, reason) => {
    await nodes.writeKeys('other.json', 2)
    const keyFile = join(nodes.directory, 'keyFile' in change ? change.keyFile : 'keys.json')
    const { gossip } = await nodes.start(
      'b',
      { ...change, keyFile, seeds: [seedOf(issuer)] },
      () => LOOPBACK,
    )
    await waitFor(() => expect(gossip.note).toContain(reason))
  })

  test('joins once the name of its seed resolves', async () => {
    const lookup = vi.spyOn(dns, 'lookup').mockRejectedValue(new Error('ENOTFOUND'))
    const restore = () => {
      lookup.mockRestore()
      syncBuiltinESMExports()
    }
    syncBuiltinESMExports()
    onTestFinished(restore)
    const seedNames = [{ host: 'localhost', port: port(seedOf(issuer).port) }]
    const node = await nodes.start('c', { seedNames }, () => LOOPBACK)
    await waitFor(() => expect(node.gossip.note).toContain('the name does not resolve'))
    lookup.mockResolvedValue([{ address: LOOPBACK, family: 4 }] as never)
    await waitFor(() => expect(statesSeenBy(node)).toEqual(['alive', 'alive']))
    await waitFor(() => expect(node.gossip.note).toBeUndefined())
  })
})

describe('the issuer', () => {
  test.each([
    [{}, 999, 'valid'],
    [{}, 1000, 'expired'],
    [{ secret: undefined }, 0, 'revoked'],
    [{ keyId: OTHER_KEY.id }, 0, 'revoked'],
  ])('rates a token for one second with %o at %i ms as %s', (fields, nowMs, state) => {
    const token = { id: '', clusterId: 'blue', secret: 'secret', expiresMs: 1000, keyId: KEY.id }
    expect(stateOfToken({ ...token, ...fields }, nowMs, KEY.id)).toBe(state)
  })

  test('deletes a token 30 days after its expiry', async () => {
    const issueAt = (nowMs: number) =>
      store.issue({ clusterId: 'blue', seeds: [] }, { nowMs, expiresMs: nowMs, keyId: KEY.id })
    const { id } = await issueAt(0)
    await issueAt(30 * 24 * HOUR_MS)
    expect(await store.revoke(id)).toBe(true)
    await issueAt(30 * 24 * HOUR_MS + 1)
    expect(await store.revoke(id)).toBe(false)
  })

  test('refuses a token that it issued as a member of another cluster', async () => {
    const terms = { nowMs: 0, expiresMs: Date.now() + HOUR_MS, keyId: KEY.id }
    const token = await store.issue({ ...(await issue()), clusterId: 'green' }, terms)
    await expect(redeemJoinToken({ ...token, clusterId: 'blue' })).rejects.toThrow('did not issue')
  })

  test('answers a request of at most 512 bytes', async () => {
    const ask = (sizeBytes: number) =>
      new Promise((resolve) => {
        const socket = connect(seedOf(issuer).port, LOOPBACK).setEncoding('utf8')
        socket
          .on('error', () => undefined)
          .on('data', resolve)
          .on('close', () => resolve('closed'))
        socket.write(`${`${REQUEST_PREFIX}{"cluster":""}`.padEnd(sizeBytes - 1)}\n`)
      })
    expect([await ask(512), await ask(513)]).toEqual(['other-cluster\n', 'closed'])
  })

  test('confirms only its own cluster id and key', async () => {
    const seed = { host: LOOPBACK, port: port(seedOf(issuer).port) }
    const diagnose = (clusterId: string, key: number) =>
      diagnoseSeed(seed, { clusterId, key }, new AbortController().signal)
    expect(await diagnose('blue', KEY.number)).toContain('it accepts')
    expect(await diagnose('blue', OTHER_KEY.number)).toContain('does not have')
    expect(await diagnose('green', KEY.number)).toContain('is not green')
  })
})

test('a host that has keys refuses only a token from before its last rotation', async () => {
  const token = await issue()
  for (const key of [KEY, OTHER_KEY])
    expect(await redeemJoinToken(token, { keys: [key] })).toHaveProperty('keys')
  for (const own of [{ keys: [OTHER_KEY, KEY] }, { keys: [OTHER_KEY], origin: KEY.id }] as const)
    await expect(redeemJoinToken(token, own)).rejects.toMatchObject({ code: 'JOIN_TOKEN_REVOKED' })
})

test('a token with a malformed seed is invalid', () => {
  const parse = (seeds: string) => parseJoinToken(`nvs1/blue/${seeds}/00000000.${'0'.repeat(32)}`)
  expect(parse('a,b:1').seeds).toHaveLength(2)
  expect(() => parse('a,b:x')).toThrow('expected nvs1')
})
