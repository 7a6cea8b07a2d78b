import { describe, expect, test } from 'vitest'
import { StatusExchange } from '../../../../src/gossip/engine/swim/local-member.ts'
import { EngineHarness } from '../harness.ts'
import { endpointOf, nodeOf, signerOf, suspect } from '../nodes.ts'

const NAMES = ['a', 'b', 'c', 'd', 'e', 'f']

function open(): { harness: EngineHarness; members: StatusExchange } {
  const harness = new EngineHarness('self')
  harness.addMembers(...NAMES)
  harness.ctx.membership.suspect(suspect(signerOf('a'), nodeOf('b')), 0)
  return {
    harness,
    members: new StatusExchange(harness.ctx, {
      localMember: harness.modules.localMember,
    }),
  }
}

describe('a host that sends a clone query', () => {
  const ask = ({ harness, members }: ReturnType<typeof open>, name: string, number: number) => {
    const from = { node: nodeOf(name), endpoint: endpointOf(number) }
    harness.call(() => members.onCloneQuery({ kind: 'clone-query', node: nodeOf('lost') }, from))
    return harness.take('clone-query').map(({ to }) => to)
  }

  test('is notified of another host with the same query, but not of itself', () => {
    const opened = open()
    for (const [name, number] of [
      ['one', 70],
      ['one, started again', 70],
      ['one, at a new address', 71],
      ['one, at a new address', 71],
    ] as const)
      expect(ask(opened, name, number)).toEqual([])
    expect(ask(opened, 'other', 70)).toEqual(['other', 'one, at a new address'].map(nodeOf))
    opened.harness.pass(6000)
    expect(ask(opened, 'one, at a new address', 71)).toEqual([])
  })

  test('is not notified if one check sends from two addresses', () => {
    const opened = open()
    for (const number of [70, 71, 70, 71]) expect(ask(opened, 'one', number)).toEqual([])
  })
})

describe('a member request', () => {
  test('is sent to a peer, but not to an unknown node or this node', () => {
    const { harness, members } = open()
    for (const name of ['a', 'unknown', 'self']) {
      harness.call(() => members.want(nodeOf(name), nodeOf('x')))
    }
    expect(harness.sent).toMatchObject([
      { to: nodeOf('a'), message: { kind: 'want-members', nodes: [nodeOf('x')] } },
    ])
  })

  test('returns the alive and suspect messages', () => {
    const { harness, members } = open()
    const nodes = [nodeOf('b'), nodeOf('unknown')]
    const reply = { endpoint: endpointOf(1) }
    harness.call(() => members.onWant(nodeOf('a'), { kind: 'want-members', nodes }, reply))
    expect(harness.sent.map(({ to, channel, message }) => [to, channel, message.kind])).toEqual([
      [nodeOf('a'), 'datagram', 'alive'],
      [nodeOf('a'), 'datagram', 'suspect'],
    ])
  })

  test('for many nodes is served over the stream', () => {
    const { harness, members } = open()
    const nodes = NAMES.map(nodeOf)
    const reply = { endpoint: endpointOf(1) }
    harness.call(() => members.onWant(nodeOf('a'), { kind: 'want-members', nodes }, reply))
    expect(harness.take('alive').map(({ channel }) => channel)).toEqual(nodes.map(() => 'stream'))
  })

  test('from an unknown node is served at its source', () => {
    const { harness, members } = open()
    const nodes = [nodeOf('b')]
    const reply = { endpoint: endpointOf(77) }
    harness.call(() => members.onWant(nodeOf('unknown'), { kind: 'want-members', nodes }, reply))
    expect(harness.take('alive').map(({ to }) => to)).toEqual(['10.0.0.77:62080'])
  })
})

test('hosts that check different node ids at the same time are not clones', () => {
  const { harness, members } = open()
  for (const number of [70, 71, 70, 71]) {
    const from = { node: nodeOf(`temporary ${number}`), endpoint: endpointOf(number) }
    harness.call(() =>
      members.onCloneQuery({ kind: 'clone-query', node: nodeOf(`${number}`) }, from),
    )
  }
  expect(harness.sent.map(({ message }) => message.kind)).toEqual(Array(4).fill('alive'))
})

test('a peer is asked for the same member once in 100 ms', () => {
  const { harness, members } = open()
  for (const delayMs of [0, 99, 1]) {
    harness.pass(delayMs)
    harness.call(() => members.want(nodeOf('a'), nodeOf('x')))
  }
  expect(harness.take('want-members').map(({ atMs }) => atMs)).toEqual([0, 100])
})
