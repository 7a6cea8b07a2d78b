import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { systemClock } from '../../../../src/base/clock.ts'
import { silentLog } from '../../../../src/base/log.ts'
import { systemRandom } from '../../../../src/base/random.ts'
import { type NetNamespace, openNamespace } from '../../../../src/kernel/namespace.ts'
import { PathProbe } from '../../../../src/overlay/vxlan/path-probe.ts'
import { requireFeature } from '../../../feature.ts'
import { peerOf } from '../../../overlay/cluster.ts'
import { checkChecksums } from './broken-nic.ts'
import { type Fabric, openFabric } from './fabric.ts'
import { network, startNode, type TestNode } from './node.ts'

const DCOS = network('dcos', 1)
const PEERS = [1, 2].map((number) => peerOf(number, [DCOS]))

describe('the path probe', () => {
  let fabric: Fabric
  let nodes: readonly TestNode[] = []
  let host: NetNamespace
  let probe: PathProbe

  /** Connects from host 1 to a closed port. A reset counts as a response. */
  const isAnswering = (address: string): Promise<boolean> =>
    fabric.on(1, 'timeout', '1', 'bash', '-c', `: < /dev/tcp/${address}/1`).then(
      () => true,
      (error: Error) => error.message.includes('refused'),
    )
  const throughTunnel = () => isAnswering(PEERS[1]?.address ?? '')
  const isOffloaded = () => host.checksumOffload('vtep1024')

  beforeEach(async (ctx) => {
    await requireFeature(ctx, 'root')
    fabric = await openFabric()
    const cluster = { networks: [DCOS], peers: PEERS }
    const paths = await Promise.all([1, 2].map((number) => fabric.addHost(number)))
    nodes = await Promise.all(PEERS.map((self, at) => startNode(paths[at] ?? '', self, cluster)))
    await Promise.all(nodes.map((node) => node.settled()))
    host = await openNamespace(paths[0])
    probe = new PathProbe(
      { clock: systemClock, random: systemRandom, log: silentLog },
      {
        isAnswering,
        peers: () => PEERS.slice(1),
        checksumOffload: host.checksumOffload,
      },
    )
  })

  afterEach(async () => {
    host.close()
    await Promise.all(nodes.map((node) => node.close()))
    await fabric.close()
  })

  test('disables checksum offload when the NIC produces bad checksums', async () => {
    await checkChecksums(fabric, 2)
    expect(await throughTunnel()).toBe(false)
    await probe.probeOnce()
    expect(await throughTunnel()).toBe(true)
    expect(await isOffloaded()).toBe(false)
    expect(probe.unreachable.size).toBe(0)
    // Recreating the device enables offload again.
    await host.checksumOffload('vtep1024', true)
    await probe.probeOnce()
    expect(await isOffloaded()).toBe(false)
  })

  test('keeps checksum offload if an outage ends while it is being tried without', async () => {
    let failures = 2
    const flaky = new PathProbe(
      { clock: systemClock, random: systemRandom, log: silentLog },
      {
        isAnswering: async (address) => address !== PEERS[1]?.address || failures-- <= 0,
        peers: () => PEERS.slice(1),
        checksumOffload: host.checksumOffload,
      },
    )
    await flaky.probeOnce()
    expect([await isOffloaded(), flaky.unreachable.size]).toEqual([true, 0])
  })

  test('reports a peer as unreachable while a firewall blocks the tunnel', async () => {
    await probe.probeOnce()
    expect(probe.unreachable.size).toBe(0)
    await fabric.on(
      2,
      'nft',
      'add table inet wall; add chain inet wall in { type filter hook input priority 0; }',
    )
    await fabric.on(2, 'nft', 'add rule inet wall in udp dport 64000 drop')
    await probe.probeOnce()
    expect([...probe.unreachable]).toEqual([PEERS[1]?.node])
    expect(await isOffloaded()).toBe(true)
    await fabric.on(2, 'nft', 'delete table inet wall')
    await probe.probeOnce()
    expect(probe.unreachable.size).toBe(0)
  })
})
