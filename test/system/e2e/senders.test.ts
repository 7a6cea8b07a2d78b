/** Tests with whole daemons on two hosts that only nodes can use the tunnels and the resolver. */
import { expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { addressToHex } from '../../../src/kernel/nftables-sets.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import { addBridgedNamespace } from '../../../testbed/network/bridged-namespace.ts'
import { removeNamespaces } from '../../../testbed/network/ip-command.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { buildIpv4Header, findArrivingDatagrams } from '../kernel/probes.ts'

const PORT = 9000
const [STRANGER, ALLOWED] = ['10.99.0.201', '10.99.0.202']

test('tenants and other machines can neither enter an isolated network nor use the resolver', async (ctx) => {
  for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
  const { sandbox, close } = await createSandbox(`s${process.pid.toString(36)}`)
  onTestFinished(close)
  const cluster = await Cluster.open({
    sandbox,
    hosts: 2,
    backendsPerHost: 1,
    dataplane: 'nftables',
  })
  await cluster.startDaemons({ flags: ['--dns-allow', `${ALLOWED}/32`] })
  const [near, far] = [cluster.host('h1'), cluster.host('h2')]
  const victim = await far.overlay.attachEmpty('blue', 'victim')
  const friend = await near.overlay.attachEmpty('blue', 'friend')
  const neighbour = await near.overlay.attachEmpty('blue', 'neighbour')
  const tenant = await near.overlay.attachEmpty('dcos', 'tenant')
  const machine = `${sandbox.fabric}-machine`
  onTestFinished(() => removeNamespaces([machine]))
  await addBridgedNamespace({
    namespace: machine,
    bridge: [sandbox.fabric, 'br0'],
    port: 'machine',
    addresses: [`${STRANGER}/24`, `${ALLOWED}/24`],
    gateways: [far.ip],
  })
  for (const [host, peer] of [
    [near, victim],
    [far, friend],
  ] as const) {
    await expect
      .poll(() => host.run(['ip', 'route', 'get', peer.address]).catch(String), { timeout: 30_000 })
      .toContain('vtep1024')
  }

  const mac = (await far.run(['cat', '/sys/class/net/vtep1024/address'])).trim().replaceAll(':', '')
  const [source, destination] = [
    addressToHex(friend.address as Ip),
    addressToHex(victim.address as Ip),
  ]
  const tunnelFrom = (namespace: string, name: string) => {
    const udpBytes = 8 + name.length
    const udp = `0009${PORT.toString(16)}${udpBytes.toString(16).padStart(4, '0')}0000`
    const prefix = `0800000000040000${mac}0200000000010800${buildIpv4Header(source, destination, udpBytes)}${udp}`
    return { [name]: { from: `/run/netns/${namespace}`, to: [far.ip, 64_000], prefix } } as const
  }
  const to = [victim.address, PORT] as const
  const arrived = await findArrivingDatagrams(`/run/netns/${victim.namespace}`, PORT, {
    ...tunnelFrom(tenant.namespace, 'overlay container'),
    ...tunnelFrom(near.sandbox.container(1), 'bridge container'),
    ...tunnelFrom(machine, 'machine'),
    ...tunnelFrom(near.sandbox.namespace, 'node'),
    neighbour: { from: `/run/netns/${neighbour.namespace}`, to, source: [friend.address, 9] },
    friend: { from: `/run/netns/${friend.namespace}`, to },
  })
  expect(arrived).toEqual(['node', 'friend'])

  const resolveFrom = (address: string) => {
    const script = `const resolver = new dns.promises.Resolver({ timeout: ${address === ALLOWED ? 5000 : 300}, tries: 1 })
      resolver.setServers(['198.51.100.1'])
      resolver.setLocalAddress('${address}')
      resolver.resolve4('ready.spartan').then(String, (error) => error.code).then(console.log)`
    return execCommand('ip', ['netns', 'exec', machine, process.execPath, '-e', script])
  }
  expect(await resolveFrom(ALLOWED)).toBe('127.0.0.1\n')
  expect(await resolveFrom(STRANGER)).toBe('ETIMEOUT\n')
})
