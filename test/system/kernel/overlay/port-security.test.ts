/** Tests which frames a container can send to its neighbour on the same bridge. */
import { basename } from 'node:path'
import { expect, onTestFinished, type TestContext, test } from 'vitest'
import { systemClock } from '../../../../src/base/clock.ts'
import { Scope } from '../../../../src/base/scope.ts'
import { Table } from '../../../../src/base/table.ts'
import { addressToHex } from '../../../../src/kernel/nftables-sets.ts'
import {
  type Attachment,
  type AttachmentKey,
  attachmentKeyOf,
  hostVethNameOf,
  type RuntimeKind,
} from '../../../../src/model/attachment.ts'
import type { Ip } from '../../../../src/model/ip.ts'
import { linkLocalOf, type Mac } from '../../../../src/model/mac.ts'
import type { NetworkName } from '../../../../src/model/network.ts'
import { startPortSecurity } from '../../../../src/overlay/policy/port-security.ts'
import { addContainer } from '../../../../testbed/network/bridged-namespace.ts'
import { ipIn, removeNamespaces } from '../../../../testbed/network/ip-command.ts'
import { testContext } from '../../../context.ts'
import { requireFeature } from '../../../feature.ts'
import { buildIpv4Header, findArrivingFrames } from '../probes.ts'
import { openFabric } from '../tunnel/fabric.ts'
import { attachedAt } from './network.ts'

const MAC = '02:42:00:00:00:02' as Mac
const OWN = describeSender(MAC, 'open-h1')
const OTHER = describeSender('02:42:00:00:00:03' as Mac, 'twin')
const ALL_NODES = addressToHex('ff02::1' as Ip)

/** Returns a container's addresses in hexadecimal. */
function describeSender(mac: Mac, site: 'open-h1' | 'twin') {
  const [ipv4 = '', ipv6 = ''] = attachedAt(site).map(({ address }) => addressToHex(address))
  return { mac: mac.replaceAll(':', ''), ipv4, ipv6, linkLocal: addressToHex(linkLocalOf(mac)) }
}

const ethernet = (rest: string, source = OWN.mac) => `ffffffffffff${source}${rest}`
const ipv4 = (source: string) => `0800${buildIpv4Header(source, OTHER.ipv4, 8)}0009000900080000`
const arp = (mac: string, ip: string) => ethernet(`08060001080006040002${mac}${ip}${mac}${ip}`)
const ipv6 = (source: string, nextHeader: string, payload: string) =>
  ethernet(
    `86dd60000000${(payload.length / 2).toString(16).padStart(4, '0')}${nextHeader}ff${source}${ALL_NODES}${payload}`,
  )
// Linux sends an advertisement from its target address.
const icmpv6 = (type: string, body: string) =>
  ipv6(type === '88' ? OWN.ipv6 : OWN.linkLocal, '3a', `${type}00000000000000${body}`)

const FORGED: Readonly<Record<string, string>> = {
  'another MAC': ethernet(ipv4(OWN.ipv4), OTHER.mac),
  'another IPv4 address': ethernet(ipv4(OTHER.ipv4)),
  'another IPv4 address behind VLAN tag 0': ethernet(`81000000${ipv4('09010163')}`),
  'another IPv6 address': ipv6(OTHER.ipv6, '11', '0009000900080000'),
  'another link-local address': ipv6(OTHER.linkLocal, '11', '0009000900080000'),
  'ARP for another address': arp(OWN.mac, OTHER.ipv4),
  'ARP with another MAC': arp(OTHER.mac, OWN.ipv4),
  'an advertisement for another address': icmpv6('88', `${OTHER.ipv6}0201${OWN.mac}`),
  'an advertisement with another MAC': icmpv6('88', `${OWN.ipv6}0201${OTHER.mac}`),
  'a solicitation with another MAC': icmpv6('87', `${OTHER.ipv6}0101${OTHER.mac}`),
  'a router advertisement': icmpv6('86', '00'.repeat(8)),
  'a router advertisement behind an extension header': ipv6(
    OWN.linkLocal,
    '3c',
    `3a0001040000000086${'00'.repeat(15)}`,
  ),
  'a redirect': icmpv6('89', OWN.linkLocal + OTHER.ipv6),
}

const GENUINE: Readonly<Record<string, string>> = {
  ARP: arp(OWN.mac, OWN.ipv4),
  'a solicitation': icmpv6('87', `${OTHER.ipv6}0101${OWN.mac}`),
  'an advertisement': icmpv6('88', `${OWN.ipv6}0201${OWN.mac}`),
  'an advertisement without options': icmpv6('88', OWN.ipv6),
  'an echo request': icmpv6('80', ''),
  IPv6: ipv6(OWN.ipv6, '11', '0009000900080000'),
  IPv4: ethernet(ipv4(OWN.ipv4)),
}

const ALL = { ...FORGED, ...GENUINE }

/** Creates a host with a bridge and a neighbour, and an attachment whose port does not exist yet. */
async function openHost(ctx: TestContext, runtime: RuntimeKind) {
  for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
  const fabric = await openFabric()
  onTestFinished(fabric.close)
  const hostPath = await fabric.addHost(1)
  const host = basename(hostPath)
  await ipIn(host, ['link add m-open type bridge mcast_snooping 0', 'link set m-open up'])
  const neighbour = await fabric.addContainer(1, 'm-open', attachedAt('twin'))
  const container = `${host}-sender`
  const attachment: Attachment = {
    network: 'open' as NetworkName,
    containerId: `docker-${OWN.mac}`,
    interfaceName: 'eth0',
    namespacePath: `/run/netns/${container}`,
    runtime,
    addresses: [],
    portMappings: [],
    attached: attachedAt('open-h1'),
    mac: MAC,
  }
  const attachments = new Table<AttachmentKey, Attachment>()
  attachments.replace(new Map([[attachmentKeyOf(attachment), attachment]]))
  onTestFinished(() => removeNamespaces([container]))
  return {
    attachment,
    container,
    onHost: (...command: string[]) => fabric.on(1, ...command),
    plug: async (port: string) => {
      await addContainer({ namespace: container, bridge: [host, 'm-open'], port, addresses: [] })
      await ipIn(container, [`link set eth0 address ${MAC}`])
    },
    /** Starts port security, waits for its first round, calls `whileRunning`, and stops it. */
    runDaemon: async (whileRunning?: () => Promise<void>) => {
      const daemon = testContext(systemClock)
      const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
      onTestFinished(() => scope.close())
      const security = await startPortSecurity({ ...daemon, scope }, attachments, hostPath)
      await security.settled()
      expect(await daemon.health.list()).toEqual([])
      await whileRunning?.()
      await scope.close()
    },
    send: (frames = ALL) =>
      findArrivingFrames(`/run/netns/${container}`, neighbour.namespace, frames),
  }
}

test('a container sends only from its own addresses, starting with its first frame', async (ctx) => {
  const { attachment, plug, runDaemon, send, onHost } = await openHost(ctx, 'mesos')
  await runDaemon()
  await plug(hostVethNameOf(attachment))
  expect(await send()).toEqual(Object.keys(GENUINE))
  await runDaemon()
  const toGroup = (group: number) =>
    `0180c200000${group.toString(16)}${OTHER.mac}88cc${'00'.repeat(46)}`
  const linkLocal = Object.fromEntries(
    Array.from({ length: 16 }, (_, group) => [`group ${group}`, toGroup(group)]),
  )
  expect(await send({ ...linkLocal, ...ALL })).toEqual(Object.keys(GENUINE))
  expect(await onHost('bridge', 'fdb', 'show')).not.toContain('02:42:00:00:00:03')
  expect(await onHost('nft', 'list table bridge navstar-ports')).toContain(MAC)
})

test.for(['docker', 'cni', 'recovered'] as const)(
  'a port with a name of the runtime’s choice stays bound after its MAC changes (%s)',
  async (runtime, ctx) => {
    const { container, plug, runDaemon, send } = await openHost(ctx, runtime)
    await plug('veth1234')
    await runDaemon()
    expect(await send()).toEqual(Object.keys(GENUINE))
    await ipIn(container, ['link set eth0 address 02:42:00:00:00:99'])
    await runDaemon()
    expect(await send()).toEqual(Object.keys(GENUINE))
  },
)

test('a port that reuses the name of a bound one does not inherit its binding', async (ctx) => {
  const { container, plug, runDaemon, send, onHost } = await openHost(ctx, 'docker')
  await plug('veth1234')
  await runDaemon()
  await onHost('ip', 'link', 'delete', 'veth1234')
  await removeNamespaces([container])
  await plug('veth1234')
  await ipIn(container, ['link set eth0 address 02:42:00:00:00:99'])
  await runDaemon()
  expect(await send()).toEqual(Object.keys(ALL))
})

test('binds a port that appears later, and restores the table if it is deleted', async (ctx) => {
  const { plug, runDaemon, onHost, container } = await openHost(ctx, 'docker')
  const listTable = () => onHost('nft', 'list table bridge navstar-ports').catch(() => '')
  await runDaemon(async () => {
    await plug('veth1234')
    // Docker sets the MAC address before it brings the link up.
    await ipIn(container, ['link set eth0 down', 'link set eth0 up'])
    await expect.poll(listTable, { timeout: 15_000 }).toContain(MAC)
    await onHost('nft', 'delete table bridge navstar-ports')
    await expect.poll(listTable, { timeout: 15_000 }).toContain(MAC)
  })
})
