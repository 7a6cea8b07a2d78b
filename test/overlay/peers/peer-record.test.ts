import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { decodeVtep, describeUsage, encodeVtep } from '../../../src/overlay/peers/peer.ts'
import { DCOS, networkOf, nodeIdOf, peerOf, seenBlockOf } from '../cluster.ts'

const node = nodeIdOf(3)

function read(content: unknown, schema = 1) {
  return decodeVtep({ node, schema, value: Buffer.from(JSON.stringify(content)) })
}

function contentOf(changes: object): object {
  return { ...JSON.parse(Buffer.from(encodeVtep(peerOf(3)).value).toString()), ...changes }
}

describe('the VTEP record', () => {
  test.each([
    [
      'with dual-stack subnets',
      peerOf(3, [DCOS], { leases: [seenBlockOf(DCOS, 3), seenBlockOf(DCOS, 900, 7)] }),
    ],
    ['without IPv6 and without subnets', { ...peerOf(3, []), address6: undefined }],
  ])('round-trips %s', (_, published) => {
    const { peer: found, problem } = decodeVtep({
      node,
      ...encodeVtep(published as typeof found & {}),
    })
    expect(problem).toBeUndefined()
    expect({ address6: undefined, ...found }).toEqual(published)
  })

  test('may have unknown fields', () => {
    const [first] = (contentOf({}) as { leases: object[] }).leases
    const content = contentOf({ colour: 'blue', leases: [{ ...first, shade: 3 }] })
    expect(read(content)).toEqual({ peer: peerOf(3) })
  })

  test.each([
    ['an unknown format version', contentOf({}), 2],
    ['no JSON object', 'text', 1],
    ['no address', contentOf({ address: undefined }), 1],
    ['a VTEP address of IPv6 only', contentOf({ address: 'fd01:a::3' }), 1],
    ['a loopback node IP', contentOf({ nodeIp: '127.0.0.1' }), 1],
    ['a MAC of zeros', contentOf({ mac: '00:00:00:00:00:00' }), 1],
    [
      'a second spelling of a public key',
      contentOf({ encryption: { publicKey: '80'.repeat(32), stage: 'sending' } }),
      1,
    ],
    ['a multicast MAC', contentOf({ mac: '01:00:5e:00:00:01' }), 1],
  ])('is rejected with %s', (_, content, schema) => {
    const { peer: found, problem } = read(content, schema)
    expect(found).toBeUndefined()
    expect(problem?.code).toBe('RECORD_INVALID')
  })

  test.each(['0.0.0.0', '224.0.0.1', '::', '::1', 'ff02::1', 'fe80::1'])(
    'is rejected with the node IP %s',
    (nodeIp) => {
      expect(read(contentOf({ nodeIp })).peer).toBeUndefined()
    },
  )

  test('cannot claim a second IPv4 address as its IPv6 address', () => {
    expect(read(contentOf({ address6: '44.128.0.2' })).peer).not.toHaveProperty('address6')
  })

  test('is read up to its 4,096th subnet', () => {
    const leases = new Array(4097).fill({
      ...seenBlockOf(DCOS, 3),
      id: DCOS.id,
      subnets: ['9.0.3.0/24'],
    })
    expect(read(contentOf({ leases })).peer?.leases).toHaveLength(4096)
  })

  test('is accepted without its invalid subnets', () => {
    const [good] = (contentOf({}) as { leases: object[] }).leases
    const leases = [{ ...good, subnets: ['9.0.0.0/99'] }, good, null, { ...good, version: -1 }]
    const { peer: found, problem } = read(contentOf({ leases }))
    expect(found).toEqual(peerOf(3))
    expect(problem?.message).toContain('3 subnets are invalid')
  })

  test('keeps a subnet whose usage counts are missing or malformed', () => {
    const [good] = (contentOf({}) as { leases: object[] }).leases
    const usageOf = (counts: object) =>
      read(contentOf({ leases: [{ ...good, ...counts }] })).peer?.leases.map(({ usage }) => usage)
    expect(usageOf({ used: -1, free: 2 })).toEqual([undefined])
    expect(usageOf({ used: 1, free: 2 })).toEqual([{ used: 1, leaked: 0, free: 2 }])
    expect(read(contentOf({ leases: undefined, address6: 7 })).peer?.leases).toEqual([])
  })

  test('never makes the decoder throw', () => {
    fc.assert(
      fc.property(fc.oneof(fc.uint8Array(), fc.json().map(Buffer.from)), (value) => {
        expect(decodeVtep({ node, schema: 1, value }).peer).toBeUndefined()
      }),
    )
  })
})

test('a network is in use only on the nodes that have containers in it', () => {
  const usage = { used: 1, leaked: 0, free: 252 }
  const peers = [peerOf(2), peerOf(3, [], { leases: [{ ...seenBlockOf(DCOS, 3), usage }] })]
  expect(describeUsage(DCOS, 2, peers)).toEqual([
    '2 containers on this node',
    `1 container on node ${node.slice(0, 8)}`,
  ])
  expect(describeUsage(networkOf('web', []), 0, peers)).toEqual([])
})
