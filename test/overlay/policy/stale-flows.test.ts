import { expect, test } from 'vitest'
import type { NftElements } from '../../../src/kernel/nftables-sets.ts'
import type { Port, Protocol } from '../../../src/model/port.ts'
import { buildPolicySets } from '../../../src/overlay/policy/elements.ts'
import { expandMappings } from '../../../src/overlay/policy/model.ts'
import { addStaleFlows, staleFlowFilters } from '../../../src/overlay/policy/sync.ts'
import { ip } from '../../l4lb/records.ts'
import { attachment, factsWith } from './facts.ts'

const HOST = [ip('10.0.0.1')]

/** Returns the set elements for one container with these port mappings. */
function elementsFor(address: string, ...ports: readonly [Protocol, number][]): NftElements {
  const mappings = ports.map(([protocol, port]) => ({
    protocol,
    hostPort: port as Port,
    containerPort: 80 as Port,
  }))
  const { maps } = expandMappings([attachment('c', address, mappings)], HOST)
  return buildPolicySets(factsWith({ ports: maps }), new Map())
}

function flowsOf(wanted: NftElements, held: NftElements): string[] {
  return staleFlowFilters(addStaleFlows(wanted, held)).map(
    ({ protocol, originalDestination: to, replySource: by }) =>
      `${protocol} ${to.address}:${to.port} by ${by?.address}:${by?.port}`,
  )
}

test('flushes UDP flows to the previous container and to the host, but not to the new container', () => {
  const held = elementsFor('9.1.1.2', ['udp', 53], ['tcp', 53])
  expect(flowsOf(elementsFor('9.1.1.3', ['udp', 53], ['tcp', 53]), held)).toEqual([
    'udp 10.0.0.1:53 by 9.1.1.2:80',
    'udp 10.0.0.1:53 by 10.0.0.1:53',
  ])
  expect(flowsOf(held, held)).toEqual([])
})

test('finishes the flushes of a previous daemon, except where the mapping has been restored', () => {
  const port = elementsFor('9.1.1.2', ['udp', 53])
  const without = elementsFor('9.1.1.2')
  const left = addStaleFlows(without, port)
  expect(flowsOf(without, left)).toHaveLength(2)
  expect(flowsOf(port, left)).toEqual(['udp 10.0.0.1:53 by 10.0.0.1:53'])
})
