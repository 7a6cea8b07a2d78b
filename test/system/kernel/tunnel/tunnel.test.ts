import { describe, expect, test } from 'vitest'
import { findCgroupRoot } from '../../../../src/kernel/procfs.ts'
import { requireFeature } from '../../../feature.ts'
import { ip } from '../../../l4lb/records.ts'
import { attachedOf, peerOf } from '../../../overlay/cluster.ts'
import { TrafficAgent } from '../../conformance/traffic-agent.ts'
import { openFabric } from './fabric.ts'
import { network, startNode } from './node.ts'

const DCOS = network('dcos', 1)

describe.each([
  ['IPv4', '10.99.0.'],
  ['IPv6', 'fd99::'],
])('containers on an underlay of %s', (_, underlay) => {
  test('reach each other across hosts by their own addresses', async (ctx) => {
    await requireFeature(ctx, 'root')
    const fabric = await openFabric()
    const peers = [1, 2].map((number) =>
      peerOf(number, [DCOS], { nodeIp: ip(`${underlay}${number}`) }),
    )
    const cluster = { networks: [DCOS], peers }
    const nodes = await Promise.all(
      peers.map(async (self, at) => startNode(await fabric.addHost(at + 1), self, cluster)),
    )
    await Promise.all(nodes.map((node) => node.settled()))
    const containers = await Promise.all(
      peers.map(({ leases: [block] }, at) =>
        fabric.addContainer(at + 1, 'm-dcos', block ? attachedOf(block, 1) : []),
      ),
    )
    const cgroup = (await findCgroupRoot()) ?? ''
    const [client, server] = containers.map(
      ({ namespace }) => new TrafficAgent({ namespace, cgroup }),
    )
    for (const [at, address] of (containers[1]?.addresses ?? []).entries()) {
      for (const protocol of ['tcp', 'udp'] as const) {
        await server?.call({ call: 'serve', protocol, name: 'c2', address, port: 80 })
        const transport = protocol === 'tcp' ? 'tcp' : 'udp connected'
        const visit = await client?.visit({ address, port: 80, transport })
        expect(visit?.exchange?.client.address).toBe(containers[0]?.addresses[at])
      }
    }
    await Promise.all([client?.close(), server?.close()])
    await Promise.all(nodes.map((node) => node.close()))
    await fabric.close()
  })
})
