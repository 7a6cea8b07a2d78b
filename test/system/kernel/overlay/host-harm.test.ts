/** Tests that the overlay's sysctls and rules leave the rest of a host's networking as it was. */
import { basename } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { openNamespace } from '../../../../src/kernel/namespace.ts'
import { NftablesDataplane } from '../../../../src/l4lb/dataplane/nftables/nftables.ts'
import { ip, RANGES, reconcileDataplane } from '../../conformance/open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from '../../conformance/patience.ts'
import { service, tcp } from '../../conformance/rig.ts'
import { findArrivingDatagrams } from '../probes.ts'
import { usePolicyFixture } from './fixture.ts'
import { addressOf, PORT, type Site } from './network.ts'
import { mapping } from './tables.ts'

const fixture = usePolicyFixture({ seesBridged: true })
const POLL = { timeout: WAIT_TIMEOUT_MS }
const FAMILIES = [4, 6] as const

function runAt(site: Site, script: string): Promise<string> {
  const inside = `--net=${fixture().places.namespace(site)}`
  return execCommand('nsenter', [inside, 'sh', '-ec', `cd /proc/sys/net; ${script}`])
}

/** Aborts a connection of which conntrack has no entry, and prints the result at the peer. */
const ABORT = `
import ctypes, os, socket, struct, subprocess, sys
address, peer_namespace = sys.argv[1:]
server = socket.create_server((address, 7100), family=socket.AF_INET6 if ':' in address else socket.AF_INET)
def enter(descriptor): assert ctypes.CDLL(None).setns(descriptor, 0) == 0
own = os.open('/proc/self/ns/net', os.O_RDONLY)
enter(os.open(peer_namespace, os.O_RDONLY))
peer = socket.create_connection((address, 7100), 3)
enter(own)
accepted = server.accept()[0]
subprocess.run(['conntrack', '-F'], check=True, capture_output=True)
accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0))
accepted.close()
try: peer.recv(1)
except OSError as error: print(type(error).__name__, end='')
`

test.for(FAMILIES)('a socket can reset an untracked IPv%i connection', async (family) => {
  const { places } = fixture()
  const python = ['python3', '-c', ABORT, addressOf('h1', family), places.namespace('out')]
  const seen = await execCommand('nsenter', [`--net=${places.namespace('h1')}`, ...python])
  expect(seen).toBe('ConnectionResetError')
})

test.for(FAMILIES)('isolation refuses an IPv%i VIP client behind a bridge', async (family) => {
  const dataplane = new NftablesDataplane(await openNamespace(fixture().places.namespace('h1')), {
    ranges: RANGES,
    nodeIp: () => ip(addressOf('h1', 4)),
  })
  onTestFinished(async () => {
    await reconcileDataplane(dataplane, [])
    await dataplane.close()
  })
  await fixture().change((tables) => tables.setNetwork('red', { isIsolated: true }))
  const vip = family === 4 ? '11.0.0.1' : 'fd01:c::1'
  const backend = [addressOf('red-h2', family), PORT] as const
  await reconcileDataplane(dataplane, [service('tcp', [vip, 80], [backend])])
  expect((await fixture().at('red-h1').visit(tcp(vip, 80))).exchange?.server).toBe('red-h2')
  expect((await fixture().at('open-h1').visit(tcp(vip, 80))).error).toBe('ECONNREFUSED')
})

test('a container cannot reach the loopback addresses of its host', async () => {
  const gateway = '9.2.1.1'
  await runAt(
    'other-h1',
    `echo 1 > ipv4/conf/eth0/route_localnet; ip route add 127.0.0.53 via ${gateway} table local`,
  )
  const { places } = fixture()
  const from = places.namespace('other-h1')
  const arrived = await findArrivingDatagrams(places.namespace('h1'), 7200, {
    loopback: { from, to: ['127.0.0.53', 7200] },
    gateway: { from, to: [gateway, 7200] },
  })
  expect(arrived).toEqual(['gateway'])
})

test('a host does not become a router, and keeps accepting router advertisements', async () => {
  // The container `twin` gets a second link, and acts as a machine on the public side of h1.
  // Without `arp_ignore`, the veth below the macvlan link would compete for its traffic.
  const twin = basename(fixture().places.namespace('twin'))
  await runAt(
    'h1',
    `ip link add wire type veth peer name pub0 netns ${twin}; ip link set wire up
    echo 1 > ipv4/conf/wire/arp_ignore
    ip link add pub link wire up type macvlan
    ip address add 192.0.2.1/24 dev pub; ip address add 2001:db8::1/64 dev pub nodad`,
  )
  await runAt(
    'twin',
    `ip link set pub0 up; ip address add 192.0.2.9/24 dev pub0
    ip address add 2001:db8::9/64 dev pub0 nodad
    ip route add ${addressOf('out', 4)} via 192.0.2.1
    ip route add ${addressOf('out', 6)} via 2001:db8::1 src 2001:db8::9`,
  )
  await runAt(
    'out',
    `ip route add 192.0.2.0/24 via ${addressOf('h1', 4)}
    ip route add 2001:db8::/64 via ${addressOf('h1', 6)}`,
  )
  const serverAt = async (from: Site, address: string, port = PORT) =>
    (
      await fixture()
        .at(from)
        .visit({ ...tcp(address, port), timeoutMs: 1000 })
    ).exchange?.server
  const reachOut = async (from: Site) => [
    await serverAt(from, addressOf('out', 4)),
    await serverAt(from, addressOf('out', 6)),
  ]
  // A host that was already forwarding stays a router.
  await expect.poll(() => reachOut('twin'), POLL).toEqual(['out', 'out'])

  await fixture().host('h1').scope.close()
  await runAt(
    'h1',
    `echo 0 > ipv4/ip_forward; echo 0 > ipv6/conf/all/forwarding
    for link in default pub; do echo 1 > ipv6/conf/$link/accept_ra; done`,
  )
  await fixture().startPolicy('h1')
  // The second daemon finds forwarding enabled, and has to repair a flushed ruleset.
  await fixture().startPolicy('h1')
  await runAt('h1', 'nft flush ruleset')
  await expect.poll(() => runAt('h1', 'nft list tables'), POLL).toContain('navstar-forwarding')
  await fixture().change((tables) => {
    if (tables.host === 'h1') tables.mapPorts('open', mapping('tcp', 7001))
  })
  expect(await reachOut('twin')).toEqual([undefined, undefined])
  await expect.poll(() => reachOut('open-h1'), POLL).toEqual(['out', 'out'])
  await expect.poll(() => serverAt('twin', '192.0.2.1', 7001), POLL).toBe('open-h1')

  await runAt('h1', 'ip link add docker0 type bridge; ip link add later link wire type macvlan')
  const acceptRa = () =>
    runAt('h1', 'cd ipv6/conf; for link in pub later docker0 eth0; do cat $link/accept_ra; done')
  await expect.poll(acceptRa, POLL).toBe('2\n2\n1\n0\n')
})
