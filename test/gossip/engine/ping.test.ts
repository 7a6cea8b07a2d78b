import { describe, expect, test } from 'vitest'
import { endpointOf, nodeOf, signerOf, suspect } from './nodes.ts'
import { ProberFixture } from './prober-fixture.ts'

describe('a ping', () => {
  const ping = { kind: 'ping', sequence: 77, digest: { high: 1, low: 2 } } as const

  test('from a suspect is acknowledged together with the suspect message', () => {
    const fixture = new ProberFixture(1)
    fixture.harness.ctx.membership.suspect(suspect(signerOf('relay 0'), fixture.subject), 0)
    fixture.harness.call(() => fixture.prober.onPing(fixture.subject, endpointOf(9), ping))
    expect(fixture.harness.sent.map(({ message }) => message.kind)).toEqual(['ack', 'suspect'])
  })

  test('from an unknown node is acknowledged at its source, with a request for its alive message', () => {
    const fixture = new ProberFixture(0)
    const outsider = nodeOf('unknown')
    fixture.harness.call(() => fixture.prober.onPing(outsider, endpointOf(9), ping))
    expect(fixture.harness.sent.map(({ message }) => message.kind)).toEqual(['ack', 'want-members'])
    expect(fixture.harness.take('want-members')[0]?.message.nodes).toEqual([outsider])
  })
})
