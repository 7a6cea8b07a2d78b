/** Tests which clients reach the resolver. A plain UDP socket stands in for `navstar-dns`. */
import { expect, onTestFinished, test } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { Scope } from '../../../src/base/scope.ts'
import { maintainResolverAddresses } from '../../../src/dns/resolver/listen-addresses.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { ipIn } from '../../../testbed/network/ip-command.ts'
import { testContext } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { cidr } from '../../overlay/cluster.ts'
import { attachedAt } from './overlay/network.ts'
import { findArrivingDatagrams } from './probes.ts'
import { openFabric } from './tunnel/fabric.ts'

test.for([
  { resolver: '198.51.100.1', listen: '198.51.100.1:53', host: '10.99.0.1', index: 0 },
  { resolver: 'fd01:d::c633:6401', listen: '[fd01:d::c633:6401]:53', host: 'fd99::1', index: 1 },
  { resolver: '10.99.0.1', listen: '0.0.0.0:53', host: '10.99.0.1', index: 0 },
])(
  'a resolver on $listen serves only its host, its containers and dns-allow',
  async ({ resolver, listen, host, index }, ctx) => {
    for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
    const fabric = await openFabric()
    onTestFinished(fabric.close)
    const [node, machine] = [await fabric.addHost(1), await fabric.addHost(2)]
    const start = async (allowed: readonly string[]) => {
      const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
      const options = {
        listen: [listen],
        allowed: allowed.map(cidr),
        nodeIp: () => '10.99.0.1' as Ip,
        namespace: node,
      }
      await maintainResolverAddresses({ ...testContext(systemClock), scope }, options)
      await scope.close()
    }
    await start(['10.99.0.2/32', 'fd99::2/128', '10.7.0.2/32', 'fd07::2/128'])
    // The bridge appears while the daemon is down.
    const addresses = attachedAt('twin')
    await ipIn(fabric.hostName(1), [
      'link add docker0 type bridge',
      'link set docker0 up',
      ...addresses.map(
        ({ gateway, prefixLength }) => `address add ${gateway}/${prefixLength} dev docker0`,
      ),
    ])
    const container = await fabric.addContainer(1, 'docker0', addresses)
    if (resolver !== host) await ipIn(fabric.hostName(2), [`route add ${resolver} via ${host}`])
    // A second private link has neither the node's IP nor the default route.
    const neighbour = await fabric.addHost(3)
    const [near, far, length] =
      index === 0 ? ['10.7.0.1', '10.7.0.2', 24] : ['fd07::1', 'fd07::2', 64]
    const configure = (address: string) => [
      'link set dev private up',
      `address add ${address}/${length} dev private${index === 0 ? '' : ' nodad'}`,
    ]
    const link = `link add name private type veth peer name private netns ${fabric.hostName(3)}`
    await ipIn(fabric.hostName(1), [link, ...configure(near)])
    await ipIn(fabric.hostName(3), [...configure(far), `route add ${resolver} via ${near}`])
    const to = [resolver, 53] as const
    const probes = {
      machine: { from: machine, to },
      'a machine with a container’s address': {
        from: machine,
        to,
        source: [addresses[index]?.address ?? '', 9],
      },
      neighbour: { from: neighbour, to },
      container: { from: container.namespace, to },
      host: { from: node, to },
    } as const
    for (const probe of [probes.machine, probes.neighbour, probes.container]) {
      expect(await findArrivingDatagrams(node, 53, { probe })).toEqual(['probe'])
    }
    const connect = `exec 2>&1; timeout 1 bash -c '</dev/tcp/${resolver}/53'; true`
    const connectFromMachine = () =>
      execCommand('nsenter', [`--net=${machine}`, 'bash', '-c', connect])
    expect(await connectFromMachine()).toContain('Connection refused')

    await start([])
    expect(await findArrivingDatagrams(node, 53, probes)).toEqual(['container', 'host'])
    expect(await connectFromMachine()).toBe('')
  },
)
