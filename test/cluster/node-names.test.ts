import { expect, test } from 'vitest'
import { type NamedNode, resolveNodeName } from '../../src/cluster/node-names.ts'
import type { NodeId } from '../../src/model/node.ts'
import { ip } from '../l4lb/records.ts'

const NODE: NamedNode = {
  id: '0123456789abcdef'.repeat(2) as NodeId,
  host: ip('10.0.0.1'),
  hostname: 'Web.corp.example',
  state: 'alive',
}

test.for(['01234567', 'web.corp.example', 'WEB', '10.0.0.1'])('%s names the node', (name) => {
  expect(resolveNodeName([NODE], name)).toBe(NODE)
})

test.for(['', '0', '89abcdef', 'we'])('"%s" names no node, so that a slip removes none', (name) => {
  expect(() => resolveNodeName([NODE], name)).toThrow(
    expect.objectContaining({ code: 'GOSSIP_MEMBER_UNKNOWN' }),
  )
})
