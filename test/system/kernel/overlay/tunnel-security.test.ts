/**
 * Tests which packets reach a node's VXLAN port. A plain UDP socket stands in for the VXLAN device.
 * The container on `docker0` has no port security, and its host masquerades it as Docker does.
 */
import { basename } from 'node:path'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { Table } from '../../../../src/base/table.ts'
import type { Ip } from '../../../../src/model/ip.ts'
import { addContainer } from '../../../../testbed/network/bridged-namespace.ts'
import { addNamespaces, ipIn, removeNamespaces } from '../../../../testbed/network/ip-command.ts'
import { peerOf } from '../../../overlay/cluster.ts'
import { type DatagramProbe, findArrivingDatagrams } from '../probes.ts'
import { usePolicyFixture } from './fixture.ts'
import { addressOf, type Site } from './network.ts'

const VXLAN_PORT = 64_000
const OTHER_PORT = 9000
/** A second address of h2, a node that does not exist, and a VIP on h1 that leads to h2. */
const SECOND = { 4: '10.99.0.22', 6: 'fd99::22' } as const
const THIRD_NODE = { 4: '10.99.0.3', 6: 'fd99::3' } as const
const VIP = { 4: '11.0.0.1', 6: 'fd01:c::1' } as const

describe('the VXLAN port', () => {
  const fixture = usePolicyFixture()
  const at = (site: Site) => fixture().places.namespace(site)
  const nft = (site: Site, rules: string) =>
    execCommand('nsenter', [`--net=${at(site)}`, 'nft', rules])
  let dockerName: string | undefined
  afterAll(() => removeNamespaces(dockerName === undefined ? [] : [dockerName]))

  async function openDocker(): Promise<string> {
    if (dockerName !== undefined) return `/run/netns/${dockerName}`
    const host = basename(at('h1'))
    dockerName = `${host}-docker`
    await ipIn(host, [
      'link add docker0 type bridge',
      'link set docker0 up',
      'address add 172.17.0.1/24 dev docker0',
      'address add fd17::1/64 dev docker0 nodad',
      `route add ${VIP[4]} dev eth0`,
      `route add ${VIP[6]} dev eth0`,
    ])
    await addContainer({
      namespace: dockerName,
      bridge: [host, 'docker0'],
      port: 'veth0',
      addresses: ['172.17.0.2/24', 'fd17::2/64'],
      gateways: ['172.17.0.1', 'fd17::1'],
    })
    await ipIn(basename(at('h2')), [
      `address add ${SECOND[4]}/24 dev eth0`,
      `address add ${SECOND[6]}/64 dev eth0 nodad preferred_lft 0`,
    ])
    await nft(
      'h1',
      `table inet docker {
        chain out { type nat hook postrouting priority 100; ip saddr 172.17.0.2 masquerade; ip6 saddr fd17::2 masquerade; }
        chain in { type nat hook prerouting priority -100
          ip daddr ${VIP[4]} udp dport 53 dnat ip to ${addressOf('h2', 4)}:${VXLAN_PORT}
          ip6 daddr ${VIP[6]} udp dport 53 dnat ip6 to [${addressOf('h2', 6)}]:${VXLAN_PORT}
        }
      }`,
    )
    return `/run/netns/${dockerName}`
  }

  /** Makes the hosts peers of each other and of a third node, in one IP family. */
  const useUnderlay = (family: 4 | 6) =>
    fixture().change((tables) => {
      tables.nodeIp = addressOf(tables.host, family) as Ip
      const other = addressOf(tables.host === 'h1' ? 'h2' : 'h1', family)
      const peers = [other, THIRD_NODE[family]].map((nodeIp, index) =>
        peerOf(index + 1, [], { nodeIp: nodeIp as Ip }),
      )
      tables.inputs.peers.replace(new Map(peers.map((peer) => [peer.node, peer])))
    })

  /** Sends each probe to an ordinary port until all arrive, which also resolves the neighbours. */
  async function expectOpenPaths(probes: Readonly<Record<string, DatagramProbe>>): Promise<void> {
    for (const [name, probe] of Object.entries(probes)) {
      const control = { [name]: { ...probe, to: [probe.to[0], OTHER_PORT] } } as const
      expect(await findArrivingDatagrams(at('h2'), OTHER_PORT, control)).toEqual([name])
    }
  }

  test.for([4, 6] as const)('accepts packets of nodes only, on IPv%i', async (family) => {
    const docker = await openDocker()
    await useUnderlay(family)
    const to = [addressOf('h2', family), VXLAN_PORT] as const
    const second = [SECOND[family], VXLAN_PORT] as const
    const direct = {
      'another machine': { from: at('out'), to },
      'a local container': { from: at('open-h2'), to },
      'a local container, to its gateway': {
        from: at('open-h2'),
        to: [addressOf('open-h2', family).replace(/2$/, '1'), VXLAN_PORT],
      },
      'a remote container': { from: at('open-h1'), to },
      'a masqueraded container': { from: docker, to },
      'a masqueraded container, to a second address': { from: at('open-h1'), to: second },
    } as const
    const node = { from: at('h1'), to }
    await expectOpenPaths({ ...direct, node })
    await nft(
      'h2',
      `table inet mapped { chain in { type nat hook prerouting priority -100; udp dport 31000 redirect to ${VXLAN_PORT}; }; }`,
    )
    const arrived = await findArrivingDatagrams(at('h2'), VXLAN_PORT, {
      ...direct,
      'a container, through a VIP': { from: docker, to: [VIP[family], 53] },
      'a container, through a port mapping': { from: docker, to: [to[0], 31_000] },
      'a container with a node’s address': { from: docker, to, source: [THIRD_NODE[family], 9] },
      'a local container with a node’s address': {
        from: at('open-h2'),
        to,
        source: [THIRD_NODE[family], 9],
      },
      node,
    })
    expect(arrived).toEqual(['node'])
  })

  test.for([4, 6] as const)('drops a node’s address on another link, on IPv%i', async (family) => {
    const [host, stranger] = [basename(at('h2')), `${basename(at('h2'))}-stranger`]
    await addNamespaces(stranger)
    onTestFinished(async () => {
      await ipIn(host, ['link delete eth1'])
      await removeNamespaces([stranger])
    })
    await ipIn(host, [
      `link add eth1 up type veth peer name eth0 netns ${stranger}`,
      'address add 192.0.2.2/24 dev eth1',
      'address add fd92::2/64 dev eth1 nodad',
    ])
    await ipIn(stranger, [
      'link set eth0 up',
      'address add 192.0.2.9/24 dev eth0',
      'address add fd92::9/64 dev eth0 nodad',
      'route add default via 192.0.2.2',
      'route add default via fd92::2',
    ])
    await useUnderlay(family)
    await expect
      .poll(() => nft('h2', 'list set inet navstar-overlay other-links'))
      .toContain('"eth1"')
    const [from, source] = [`/run/netns/${stranger}`, [THIRD_NODE[family], 9]] as const
    const to = [addressOf('h2', family), VXLAN_PORT] as const
    const probes = { stranger: { from, to, source }, node: { from: at('h1'), to } }
    await expectOpenPaths(probes)
    expect(await findArrivingDatagrams(at('h2'), VXLAN_PORT, probes)).toEqual(['node'])

    // While the link with the node's address is missing, the host's other addresses do not replace it.
    await fixture().change((tables) => {
      if (tables.host === 'h2') tables.nodeIp = '100.64.0.2' as Ip
    })
    expect(await nft('h2', 'list set inet navstar-overlay local4')).not.toContain('192.0.2.2')
  })

  test.for([4, 6] as const)(
    'is never the source port of a masqueraded container, on IPv%i',
    async (family) => {
      const from = await openDocker()
      await useUnderlay(family)
      const [to, any] = [
        [addressOf('h2', family), OTHER_PORT],
        family === 4 ? '0.0.0.0' : '::',
      ] as const
      const probes = {
        hijacking: { from, to, source: [any, VXLAN_PORT] },
        ordinary: { from, to, source: [any, VXLAN_PORT - 1] },
      } as const
      expect(await findArrivingDatagrams(at('h2'), OTHER_PORT, probes)).toEqual(['ordinary'])
    },
  )

  test('stays usable on other machines and in containers', async () => {
    await useUnderlay(4)
    for (const site of ['out', 'open-h2'] as const) {
      const probe = { from: at('open-h1'), to: [addressOf(site, 4), VXLAN_PORT] } as const
      expect(await findArrivingDatagrams(at(site), VXLAN_PORT, { probe })).toEqual(['probe'])
    }
  })

  test('accepts a new node of a large cluster without waiting for a reconcile round', async () => {
    await useUnderlay(4)
    const { tables, policy } = fixture().host('h2')
    const crowd = Array.from({ length: 300 }, (_, index) =>
      peerOf(index + 10, [], { nodeIp: `10.50.${index >> 8}.${index & 255}` as Ip }),
    )
    tables.inputs.peers.update(crowd.map((peer) => [peer.node, peer]))
    await policy.applied()
    // No round changes the kernel while the containers are loading.
    const { attachments } = tables.inputs
    Object.assign(tables.inputs, { attachments: new Table() })
    onTestFinished(() => void Object.assign(tables.inputs, { attachments }))
    const joined = peerOf(9, [], { nodeIp: addressOf('out', 4) as Ip })
    tables.inputs.peers.update([[joined.node, joined]])
    await expect
      .poll(() => nft('h2', 'list set inet navstar-overlay nodes4'))
      .toContain(joined.nodeIp)
  })

  test('accepts the nodes of existing tunnels after an upgrade, while the peers are loading', async () => {
    await useUnderlay(4)
    const { tables, scope } = fixture().host('h2')
    await scope.close()
    await nft('h2', 'add chain inet navstar-overlay of-an-older-version')
    await ipIn(basename(at('h2')), [
      `link add vtep1024 type vxlan id 1024 dstport 4789 remote ${addressOf('h1', 4)}`,
    ])
    Object.assign(tables.inputs, { peers: new Table() })
    await fixture().startPolicy('h2')
    const to = [addressOf('h2', 4), VXLAN_PORT] as const
    const probes = { 'another machine': { from: at('out'), to }, node: { from: at('h1'), to } }
    expect(await findArrivingDatagrams(at('h2'), VXLAN_PORT, probes)).toEqual(['node'])
  })
})
