/** Tests with whole daemons on two hosts whose links, routes and firewalls differ from the default. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { afterAll, beforeEach, expect, onTestFinished, test } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { addBridgedNamespace } from '../../../testbed/network/bridged-namespace.ts'
import { ipIn, removeNamespaces } from '../../../testbed/network/ip-command.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const POLL = { timeout: 30_000, interval: 100 }
const MACHINE_IP = '10.99.0.201'
const [ON_OVERLAY, ON_HOST] = ['10.77.0.1', '10.77.0.2']
const PORT = 7000

/**
 * Responds to each byte with the client's address. After the byte `s` it first sends a segment whose
 * sequence number is far outside the window. It never closes a connection after the byte `k`.
 */
const SERVER = `
import socket, struct, threading
server = socket.create_server(('', ${PORT}))
def stray(s):
    (own, own_port), (peer, peer_port), numbers = s.getsockname(), s.getpeername(), []
    s.setsockopt(6, 19, 1)  # TCP_REPAIR reveals the sequence numbers.
    for queue in (2, 1): s.setsockopt(6, 20, queue); numbers.append(s.getsockopt(6, 21))
    s.setsockopt(6, 19, -1)
    segment = struct.pack('>HHIIBBHHH', own_port, peer_port, (numbers[0] + 2**30) % 2**32, numbers[1] % 2**32, 0x50, 0x10, 500, 0, 0)
    total = sum(struct.unpack('>16H', socket.inet_aton(own) + socket.inet_aton(peer) + bytes([0, 6, 0, 20]) + segment))
    while total >> 16: total = (total & 0xffff) + (total >> 16)
    socket.socket(2, socket.SOCK_RAW, 6).sendto(segment[:16] + struct.pack('>H', ~total & 0xffff) + segment[18:], (peer, 0))
def converse(s, peer):
    while request := s.recv(1):
        if request == b's': stray(s)
        s.send(peer[0].encode())
        if request == b'k': threading.Event().wait()
print('ready', flush=True)
while True: threading.Thread(target=converse, args=server.accept(), daemon=True).start()
`

const CLIENT = `
import socket, sys
try:
    s = socket.create_connection((sys.argv[1], ${PORT}), 1)
    for request in sys.argv[2]: s.send(request.encode()); seen = s.recv(99).decode()
    print(seen, end='')
except OSError as error: print(repr(error), end='')
`

const cleanups: (() => unknown)[] = []
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup()
})

async function serve(namespace: string): Promise<void> {
  const command = ['netns', 'exec', namespace, 'python3', '-c', SERVER]
  const child = spawn('ip', command, { stdio: ['ignore', 'pipe', 'ignore'] })
  cleanups.push(() => child.kill())
  await once(child.stdout, 'data')
}

/** Returns the client's address as the server sees it, or the error. */
function connect(namespace: string, address: string, requests = 'x'): Promise<string> {
  return execCommand('ip', ['netns', 'exec', namespace, 'python3', '-c', CLIENT, address, requests])
}

async function openTopology() {
  const { sandbox, close } = await createSandbox(`y${process.pid.toString(36)}`)
  cleanups.push(close)
  const cluster = await Cluster.open({
    sandbox,
    hosts: 2,
    backendsPerHost: 1,
    dataplane: 'nftables',
  })
  await cluster.startDaemons()
  const [near, far] = [cluster.host('h1'), cluster.host('h2')]
  const client = await near.overlay.attachEmpty('dcos', 'client')
  const backend = await far.overlay.attachEmpty('dcos', 'backend')
  const machine = `${sandbox.fabric}-machine`
  cleanups.push(() => removeNamespaces([machine]))
  await addBridgedNamespace({
    namespace: machine,
    bridge: [sandbox.fabric, 'br0'],
    port: 'machine',
    addresses: [`${MACHINE_IP}/24`, '11.5.0.2/24', '9.255.255.9/32'],
    gateways: [near.ip],
  })
  for (const namespace of [backend.namespace, far.sandbox.namespace, machine])
    await serve(namespace)
  for (const [name, vip, address] of [
    ['overlay', ON_OVERLAY, backend.address],
    ['host', ON_HOST, far.ip],
  ] as const) {
    const ports = [{ port: PORT, vips: [`${vip}:${PORT}`] }]
    await far.launch({ name, network: 'container', addresses: [address], ports })
    await expect.poll(() => connect(client.namespace, vip), POLL).toBe(client.address)
  }
  return { cluster, near, far, client, backend, machine, node: near.sandbox.namespace }
}

let opening: ReturnType<typeof openTopology> | undefined
let topology: Awaited<ReturnType<typeof openTopology>>

beforeEach(async (ctx) => {
  for (const feature of ['root', 'nftables', 'conntrack'] as const)
    await requireFeature(ctx, feature)
  opening ??= openTopology()
  topology = await opening
}, 120_000)

/** Runs `ip` commands on a host, and the commands in `undo` when the test ends. */
async function change(host: ClusterHost, lines: string[], undo: string[]): Promise<void> {
  await ipIn(host.sandbox.namespace, lines)
  onTestFinished(() => ipIn(host.sandbox.namespace, undo))
}

test('a routed client reaches backends on the overlay and the network of another host', async () => {
  const { machine, near } = topology
  expect(await connect(machine, ON_OVERLAY)).toMatch(/^44\.128\./)
  expect(await connect(machine, ON_HOST)).toBe(near.ip)
})

test('a node reaches a literal VIP with a default route on another link, and with none', async () => {
  const { near, node } = topology
  const uplink = [
    'link add eth1 type veth peer name peer1',
    'link set eth1 up',
    'link set peer1 up',
  ]
  await change(
    near,
    [...uplink, 'address add 192.0.2.1/24 dev eth1', 'route replace default via 192.0.2.254'],
    ['link delete eth1', 'route replace default via 10.99.0.254'],
  )
  await expect.poll(() => connect(node, ON_HOST), POLL).toBe(near.ip)
  await ipIn(node, ['route delete default'])
  await expect.poll(() => connect(node, ON_HOST), POLL).toBe(near.ip)
})

test('a routing rule with priority 1 diverts no overlay traffic', async () => {
  const { near, node, client } = topology
  const routes = ['10.99.0.0/24 dev eth0', 'default via 10.99.0.254']
  await change(
    near,
    [...routes.map((route) => `route add ${route} table 100`), 'rule add lookup 100 priority 1'],
    ['rule delete lookup 100 priority 1'],
  )
  await expect.poll(() => connect(node, ON_OVERLAY), POLL).toBe(near.ip)
  await expect.poll(() => connect(client.namespace, ON_HOST), POLL).toBe(client.address)
})

test('a segment outside the window does not reset a masqueraded connection', async () => {
  const { client, near, machine } = topology
  expect(await connect(client.namespace, MACHINE_IP, 'sxx')).toBe(near.ip)
  expect(await connect(machine, ON_OVERLAY, 'sxx')).toMatch(/^44\.128\./)
})

test('a half-closed connection keeps its translation for an hour', async () => {
  const { client, near } = topology
  await connect(client.namespace, ON_HOST, 'k')
  const list = `conntrack -L -p tcp --state CLOSE_WAIT -d ${ON_HOST} 2>&1`
  await expect.poll(() => near.run(['sh', '-c', list]), POLL).toMatch(/ 3[56]\d\d CLOSE_WAIT/)
})

test('a subnet inside the VIP range stays reachable, and the status names it', async () => {
  const { near, node } = topology
  await change(near, ['address add 11.5.0.1/24 dev eth0'], ['address delete 11.5.0.1/24 dev eth0'])
  await expect.poll(() => connect(node, '11.5.0.2'), POLL).toBe('11.5.0.1')
  const status = JSON.parse(await near.waitFor('/v1/navstar/status')) as StatusView
  const message = 'the VIP range 11.0.0.0/8 overlaps 11.5.0.0/24, the subnet of eth0'
  expect(status.rangeConflicts).toEqual([{ message, isExcluded: true }])
})

test('the status names local routes in the VIP range and site routes around the VTEP range', async () => {
  const { near, node } = topology
  const routes = ['local 11.10.0.0/24 dev lo', 'local fd01:c::a:0/112 dev lo']
  routes.push(`44.128.0.0/16 via ${MACHINE_IP}`)
  await serve(node)
  await change(
    near,
    routes.map((route) => `route add ${route}`),
    routes.map((route) => `route delete ${route}`),
  )
  const conflicts = async () => {
    const status = JSON.parse(await near.waitFor('/v1/navstar/status')) as StatusView
    return status.rangeConflicts?.map(({ message }) => /overlaps (\S+),/.exec(message)?.[1])
  }
  await expect.poll(conflicts, POLL).toEqual(['11.10.0.0/24', 'fd01:c::a:0/112', '44.128.0.0/16'])
  await expect.poll(() => connect(node, '11.10.0.9'), POLL).toBe('11.10.0.9')
})

test('a packet to an unallocated subnet does not follow the default route', async () => {
  const { near, node, client } = topology
  await change(
    near,
    [`route replace default via ${MACHINE_IP}`],
    ['route replace default via 10.99.0.254'],
  )
  for (const namespace of [node, client.namespace])
    await expect.poll(() => connect(namespace, '9.255.255.9'), POLL).toContain('No route to host')
})

test('a routed network inside an overlay range is reachable from the host and its containers', async () => {
  const { near, node, client } = topology
  const route = `9.255.255.8/30 via ${MACHINE_IP}`
  await change(near, [`route add ${route}`], [`route delete ${route}`])
  await expect.poll(() => connect(node, '9.255.255.9'), POLL).toBe(near.ip)
  await expect.poll(() => connect(client.namespace, '9.255.255.9'), POLL).toBe(near.ip)
})

test('the ports of gossip and the tunnels are reserved, and conntrack usage is exported', async () => {
  const { near } = topology
  const reserved = await near.run(['cat', '/proc/sys/net/ipv4/ip_local_reserved_ports'])
  expect(reserved).toContain('62501,64000-64001')
  expect(await near.waitFor('/metrics')).toMatch(/^navstar_daemon_conntrack_entries_limit [1-9]/m)
})

test('tunnel packets are untracked unless the host’s firewall accepts only new ones', async () => {
  const { far, client, backend } = topology
  const countTunnelEntries = async () => {
    await far.run(['sh', '-c', 'conntrack -D -p udp --dport 64000 2>&1 || true'])
    const seen = await connect(client.namespace, backend.address)
    const entries = await far.run(['sh', '-c', 'conntrack -L -p udp --dport 64000 2>&1'])
    return seen === client.address ? entries.split('dport=64000').length - 1 : seen
  }
  await expect.poll(countTunnelEntries, POLL).toBe(0)
  const rule = 'INPUT -p udp --dport 64000 -m conntrack ! --ctstate NEW -j DROP'
  await far.run(['iptables-nft', '-A', ...rule.split(' ')])
  await expect.poll(countTunnelEntries, POLL).toBe(2)
})

test('the tunnel MTU follows the route to the peer', async () => {
  const { near, far } = topology
  const route = `${far.ip}/32 dev eth0 mtu 1400`
  await change(near, [`route add ${route}`], [`route delete ${route}`])
  await expect.poll(() => near.run(['cat', '/sys/class/net/m-dcos/mtu']), POLL).toMatch(/^1350/)
})

test('a new host that uses the VTEP range refuses to start, and stays unchanged', async () => {
  const host = await topology.cluster.add()
  await ipIn(host.sandbox.namespace, ['address add 44.128.1.1/24 dev eth0'])
  const readState = () =>
    host.run(['sh', '-ec', 'nft -s list ruleset; ip rule; ip -4 route show table all'])
  const before = await readState()
  await expect(topology.cluster.startDaemon(host)).rejects.toThrow('RANGE_CONFLICT')
  expect(await readState()).toBe(before)
})
