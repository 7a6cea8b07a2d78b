/**
 * Tests with whole daemons on two hosts that the overlay's fast path accelerates traffic and never
 * decides differently from the kernel path. The tests share one cluster and depend on their order.
 */
import { existsSync, globSync } from 'node:fs'
import { rename } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, expect, type TestContext, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { OVERLAY_PINS, openPinnedMap } from '../../../src/kernel/bpf.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { requireFeature } from '../../feature.ts'
import {
  countAccelerated,
  MAPPED_PORT,
  openFastPathCluster,
  POLL,
  waitForContainers,
} from './fast-path/fixture.ts'

let fixture: ReturnType<typeof openFastPathCluster> | undefined
afterAll(async () => (await fixture)?.close())

async function open(ctx: TestContext) {
  for (const feature of ['root', 'ebpf', 'tcx', 'nftables', 'conntrack'] as const)
    await requireFeature(ctx, feature)
  fixture ??= openFastPathCluster()
  return (await fixture).opening
}

/**
 * Returns the number of packets to or from a port that the host's firewall sees during `action`. Like
 * ufw, the firewall drops invalid packets.
 */
async function countForwarded(
  host: ClusterHost,
  port: number,
  action: () => Promise<unknown>,
): Promise<number> {
  const rules = ['sport', 'dport'].map(
    (end) => `meta l4proto { tcp, udp } th ${end} ${port} counter name seen ct state invalid drop;`,
  )
  const chain = `chain forward { type filter hook forward priority 0; ${rules.join(' ')} }`
  const table = `table inet test { counter seen {}; ${chain}; }`
  await host.run(['nft', `add table inet test; delete table inet test; ${table}`])
  await action()
  return Number(/packets (\d+)/.exec(await host.run(['nft', 'list counter inet test seen']))?.[1])
}

/** Returns the pins of the links that attach the programs whose names start with `program`. */
function findLinkPins({ sandbox }: ClusterHost, program = ''): readonly string[] {
  return globSync(join(sandbox.pinDirectory, OVERLAY_PINS, `link-${program}*`))
}

function flushConntrack(host: ClusterHost): Promise<string> {
  return host.run(['sh', '-c', 'conntrack -F 2>&1'])
}

async function setChecksumOffload(namespaces: readonly string[], isOn: boolean): Promise<void> {
  for (const name of namespaces) {
    const namespace = await openNamespace(`/run/netns/${name}`)
    await namespace.checksumOffload('eth0', isOn).finally(() => namespace.close())
  }
}

test('TCP and UDP bypass the firewall intact, with checksum offloads on and off', async (ctx) => {
  const { h1, h2, containers, traffic } = await open(ctx)
  const { near, nearNarrow, far } = containers
  const converse = async (protocol: 'tcp' | 'udp', version: number) => {
    for (const server of [nearNarrow, far]) {
      await traffic('connect', 'flow', protocol, near, server, { version, port: 7000 })
      await traffic('exchange', 'flow', 100, 1000)
      if (protocol === 'tcp') await traffic('exchange', 'flow', 2, 1_000_000)
      await traffic('close', 'flow')
    }
  }
  for (const senders of [[], [h1.sandbox, h2.sandbox], [near, far]]) {
    const namespaces = senders.map(({ namespace }) => namespace)
    await setChecksumOffload(namespaces, false)
    for (const version of [4, 6]) {
      // A retransmitted FIN may arrive after the fast path has forgotten its connection.
      expect(await countForwarded(h1, 7000, () => converse('tcp', version))).toBeLessThan(10)
      expect(await countForwarded(h1, 7000, () => converse('udp', version))).toBeLessThan(100)
    }
    await setChecksumOffload(namespaces, true)
  }
  for (const [path, count] of Object.entries(await countAccelerated(h1)))
    expect(count, path).toBeGreaterThan(0)
})

test('segments that list GRO has merged arrive without checksum errors', async (ctx) => {
  const { sandbox, h1, h2, containers, traffic } = await open(ctx)
  const { near, far } = containers
  const inside = (namespace: string, script: string) =>
    execCommand('ip', ['netns', 'exec', namespace, 'sh', '-ec', script])
  // A veth merges only the single frames of a peer without offloads, and needs time to collect them.
  const imitateWire = async (isOn: boolean) => {
    const [gro, tx] = isOn ? ['on', 'off'] : ['off', 'on']
    await inside(h2.sandbox.namespace, `ethtool -K eth0 tx ${tx}`)
    await inside(sandbox.fabric, `ethtool -K h1 tx ${tx}`)
    const wait = `echo ${isOn ? 200_000 : 0} >/sys/class/net/eth0/gro_flush_timeout`
    await inside(h1.sandbox.namespace, `ethtool -K eth0 gro ${gro} rx-gro-list ${gro}; ${wait}`)
  }
  ctx.onTestFinished(() => imitateWire(false))
  await imitateWire(true)
  for (const version of [4, 6]) {
    const { received_directly: before = 0 } = await countAccelerated(h1)
    await traffic('connect', 'flow', 'tcp', near, far, { version, port: 7000 })
    await traffic('exchange', 'flow', 4, 1_000_000)
    await traffic('close', 'flow')
    expect((await countAccelerated(h1))['received_directly']).toBeGreaterThan(before)
    expect(await inside(near.namespace, 'nstat -asz TcpInCsumErrors')).toMatch(/Errors +0 /)
  }
})

test('single packets with a verified outer checksum are decapsulated directly', async (ctx) => {
  const { sandbox, h1, h2, containers, traffic } = await open(ctx)
  const ethtool = (namespace: string, ...args: string[]) =>
    execCommand('ip', ['netns', 'exec', namespace, 'ethtool', '-K', ...args])
  // The peer's VXLAN device then computes both checksums, and GRO verifies the outer one.
  const imitateWire = async (isOn: boolean) => {
    const [gro, tx] = isOn ? ['on', 'off'] : ['off', 'on']
    await ethtool(h2.sandbox.namespace, 'vtep1024', 'tx', tx)
    await ethtool(h2.sandbox.namespace, 'eth0', 'tx', tx)
    await ethtool(sandbox.fabric, 'h1', 'tx', tx)
    await ethtool(h1.sandbox.namespace, 'eth0', 'gro', gro)
  }
  ctx.onTestFinished(() => imitateWire(false))
  await imitateWire(true)
  await traffic('connect', 'flow', 'tcp', containers.near, containers.far, { port: 7000 })
  const exchange = async () => {
    const before = await Promise.all([h1, h2].map(countAccelerated))
    await traffic('exchange', 'flow', 200, 10)
    const after = await Promise.all([h1, h2].map(countAccelerated))
    const grew = (host: number, path: string) => after[host]?.[path] !== before[host]?.[path]
    return {
      isSentDirectly: grew(1, 'sent_directly'),
      isReceivedDirectly: grew(0, 'received_directly'),
    }
  }
  await expect.poll(exchange).toEqual({ isSentDirectly: false, isReceivedDirectly: true })
  await traffic('close', 'flow')
})

test('the VXLAN device chooses the next hop of a multipath route', async (ctx) => {
  const { h1, h2, containers, traffic } = await open(ctx)
  const peer = h2.ip
  // A change of a link makes the daemon read the routes.
  const changeRoute = (words: string) =>
    h1.run(['sh', '-ec', `ip route ${words}; ip link set eth0 alias '${words}'`])
  const isSentDirectly = async () => {
    const before = await countAccelerated(h1)
    await traffic('exchange', 'flow', 200, 10)
    return (await countAccelerated(h1))['sent_directly'] !== before['sent_directly']
  }
  await traffic('connect', 'flow', 'tcp', containers.near, containers.far, { port: 7000 })
  await changeRoute(`add ${peer} nexthop via ${peer} dev eth0 nexthop dev eth0`)
  await expect.poll(isSentDirectly, POLL).toBe(false)
  await changeRoute(`del ${peer}`)
  await expect.poll(isSentDirectly, POLL).toBe(true)
  await traffic('close', 'flow')
})

test('translated flows pass conntrack, even with the ports of an earlier direct flow', async (ctx) => {
  const { h1, h2, containers, traffic } = await open(ctx)
  const { near, nearNarrow, far } = containers
  for (const [host, server, vip] of [
    [h1, nearNarrow, '10.9.9.1'],
    [h2, far, '10.9.9.2'],
  ] as const) {
    for (const protocol of ['tcp', 'udp'] as const) {
      const ports = [{ port: 7001, protocol, vips: [`${vip}:80`] }]
      const addresses = [server.addresses[4]]
      await host.launch({ name: protocol, network: 'container', addresses, ports })
    }
    await expect
      .poll(() => h1.run(['nft', 'list table inet navstar']), POLL)
      .toSatisfy((text: string) =>
        ['tcp', 'udp'].every((each) => text.includes(`${vip} . ${each}`)),
      )
    for (const protocol of ['tcp', 'udp'] as const) {
      const ports = { port: 7001, clientPort: 63_500 }
      await traffic('connect', 'direct', protocol, near, server, ports)
      await traffic('exchange', 'direct', 3, 100)
      await traffic(protocol === 'tcp' ? 'forget' : 'close', 'direct')
      await flushConntrack(h1)
      const seen = await countForwarded(h1, 7001, async () => {
        await traffic('connect', 'vip', protocol, near, server, { ...ports, via: [vip, 80] })
        await traffic('exchange', 'vip', 20, 100)
      })
      expect(seen).toBeGreaterThanOrEqual(40)
      await traffic(protocol === 'tcp' ? 'forget' : 'close', 'vip')
    }
  }
  const mapped = { port: MAPPED_PORT.containerPort, clientPort: 63_501 }
  await traffic('connect', 'direct', 'tcp', near, far, mapped)
  await traffic('connect', 'mapped', 'tcp', near, far, {
    ...mapped,
    via: [h2.ip, MAPPED_PORT.hostPort],
  })
  for (const name of ['direct', 'mapped']) await traffic('exchange', name, 3, 100)
})

test('a translated connection never takes the ports of an open, accelerated one', async (ctx) => {
  const { h1, containers, traffic } = await open(ctx)
  const { near, nearNarrow, far } = containers
  for (const [server, vip] of [
    [nearNarrow, '10.9.9.1'],
    [far, '10.9.9.2'],
  ] as const) {
    const ports = { port: 7001, clientPort: 63_502 }
    await flushConntrack(h1)
    await traffic('connect', 'direct', 'tcp', near, server, ports)
    await traffic('connect', 'vip', 'tcp', near, server, { ...ports, via: [vip, 80] })
    await traffic('exchange', 'vip', 3, 100)
    await traffic('forget', 'vip')
    expect(await countForwarded(h1, 7001, () => traffic('exchange', 'direct', 3, 100))).toBe(0)
    await traffic('forget', 'direct')
  }
})

test('a translated connection keeps a privileged port, and gets the same lower port for any other', async (ctx) => {
  const { h1, containers, traffic } = await open(ctx)
  const translate = async (clientPort: number) => {
    const options = { port: 7001, clientPort, via: ['10.9.9.2', 80] }
    await traffic('connect', 'vip', 'tcp', containers.near, containers.far, options)
    const port = await traffic<number>('read_client_port', 'vip')
    await traffic('forget', 'vip')
    await flushConntrack(h1)
    return port
  }
  expect(await translate(700)).toBe(700)
  const translated = await translate(63_503)
  expect(translated).toBeLessThan(32_768)
  expect(await translate(63_503)).toBe(translated)
})

test('a port scan does not evict an idle connection', async (ctx) => {
  const { h1, containers, traffic } = await open(ctx)
  const { near, neighbour, nearNarrow } = containers
  await traffic('connect', 'idle', 'tcp', near, nearNarrow, { port: 7007 })
  // All namespaces share conntrack's hash table, so that many entries would slow down other tests.
  const untracked = 'type filter hook prerouting priority raw; tcp dport 61000-61999 notrack'
  await h1.run(['nft', `table inet scan { chain prerouting { ${untracked}; }; }`])
  await traffic('scan_ports', neighbour, nearNarrow, 200_000)
  await h1.run(['nft', 'delete table inet scan'])
  expect(await countForwarded(h1, 7007, () => traffic('exchange', 'idle', 3, 100))).toBe(0)
  await traffic('close', 'idle')
})

test('the FIN of an evicted connection passes a firewall that drops invalid packets', async (ctx) => {
  const { h1, containers, traffic } = await open(ctx)
  for (const version of [4, 6]) {
    await traffic('connect', 'idle', 'tcp', containers.near, containers.far, {
      version,
      port: 7008,
    })
    await traffic('exchange', 'idle', 3, 100)
    await clearMap(join(h1.sandbox.pinDirectory, OVERLAY_PINS, 'tcp_flows'))
    expect(await countForwarded(h1, 7008, () => traffic('close', 'idle'))).toBeGreaterThan(0)
  }
})

test('an ICMP error about an accelerated connection passes a firewall that drops invalid packets', async (ctx) => {
  const { h1, h2, containers, traffic } = await open(ctx)
  const { neighbour, nearNarrow, far } = containers
  const chain = 'chain forward { type filter hook forward priority 0; ct state invalid drop; }'
  for (const host of [h1, h2]) await host.run(['nft', `table inet strict { ${chain}; }`])
  for (const [server, reporter, mtu] of [
    [nearNarrow, nearNarrow, 1288],
    [far, far, 1288],
    [far, { namespace: h2.sandbox.namespace }, 1280],
  ] as const) {
    for (const version of [4, 6]) {
      await traffic('connect', 'flow', 'tcp', neighbour, server, { version })
      await traffic('report_small_mtu', 'flow', reporter, mtu)
      await expect.poll(() => traffic('read_path_mtu', 'flow'), POLL).toBe(mtu)
      await traffic('close', 'flow')
    }
  }
  for (const host of [h1, h2]) await host.run(['nft', 'delete table inet strict'])
})

test('the routes, IPsec policies and NAT rules of the host apply to new connections', async (ctx) => {
  const { h1, h2, containers, traffic } = await open(ctx)
  const { near, far } = containers
  const [client, server] = [near.addresses[4], far.addresses[4]]
  const obstacles = [
    [h1, `ip route VERB blackhole ${server}`, ''],
    [h2, `ip route VERB blackhole ${client}`, ''],
    [h1, `ip xfrm policy VERB src ${client} dst ${server} dir out`, 'action block'],
  ] as const
  for (const [host, command, action] of obstacles) {
    await host.run(['sh', '-c', `${command.replace('VERB', 'add')} ${action}`])
    const attempt = traffic('connect', 'flow', 'tcp', near, far, { port: 7005, timeout: 0.5 })
    const outcome = await attempt.catch(String)
    await host.run(command.replace('VERB', 'delete').split(' '))
    expect(String(outcome), command).toContain('Error')
  }
  const rule = `tcp dport 7006 dnat to ${server}:7005`
  const chain = `chain prerouting { type nat hook prerouting priority -100; ${rule}; }`
  await h2.run(['nft', `table ip operator { ${chain}; }`])
  await traffic('connect', 'flow', 'tcp', near, far, { port: 7005, via: [server, 7006] })
  await traffic('exchange', 'flow', 3, 100)
  await h2.run(['nft', 'delete table ip operator'])
})

test('a new firewall rule stops UDP and new TCP connections, but not an open one', async (ctx) => {
  const { h2, containers, traffic } = await open(ctx)
  const connect = (name: string, protocol: 'tcp' | 'udp') =>
    traffic('connect', name, protocol, containers.near, containers.far, { port: 7009 })
  for (const protocol of ['tcp', 'udp'] as const) {
    await connect(protocol, protocol)
    await traffic('exchange', protocol, 3, 100)
  }
  const chain = 'chain forward { type filter hook forward priority 0; th dport 7009 reject; }'
  await h2.run(['nft', `table ip wall { ${chain}; }`])
  await expect
    .poll(() => traffic('send', 'udp').then(String, String), POLL)
    .toContain('ConnectionRefused')
  await expect
    .poll(() => connect('new', 'tcp').then(String, String), POLL)
    .toContain('ConnectionRefused')
  await traffic('exchange', 'tcp', 3, 100)
  await h2.run(['nft', 'delete table ip wall'])
})

test('a shaped container and a network that opts out return to the kernel path', async (ctx) => {
  const { h1, containers, traffic, navstar } = await open(ctx)
  const { near, nearNarrow } = containers
  const links: { ifindex: number; ifname: string }[] = JSON.parse(
    await h1.run(['ip', '-j', 'link']),
  )
  const veth = links.find(({ ifindex }) => ifindex === nearNarrow.vethIndex)?.ifname ?? ''
  const toggles = [
    (isSlow: boolean) =>
      h1.run(['tc', 'qdisc', isSlow ? 'add' : 'del', 'dev', veth, 'root', 'pfifo']),
    (isSlow: boolean) => navstar('networks', 'set', 'narrow', '--fast-path', isSlow ? 'no' : 'yes'),
  ]
  for (const toggle of toggles) {
    const count = () => countForwarded(h1, 7002, () => traffic('exchange', 'open', 20, 100))
    await traffic('connect', 'open', 'tcp', near, nearNarrow, { port: 7002 })
    expect(await count()).toBe(0)
    await toggle(true)
    await waitForContainers(h1, 2)
    expect(await h1.waitFor('/v1/navstar/status')).toContain('"skippedContainers":1')
    expect(await count()).toBeGreaterThanOrEqual(40)
    await traffic('close', 'open')
    await toggle(false)
    await waitForContainers(h1, 3)
  }
})

test('a connection that is older than its container’s programs is adopted', async (ctx) => {
  const { h1, containers, traffic, navstar } = await open(ctx)
  const { nearNarrow, far } = containers
  const countAll = async () => {
    const exchange = (version: number) => traffic('exchange', `early${version}`, 20, 100)
    return countForwarded(h1, 7002, () => exchange(4).then(() => exchange(6)))
  }
  await navstar('networks', 'set', 'narrow', '--fast-path', 'no')
  await waitForContainers(h1, 2)
  for (const version of [4, 6])
    await traffic('connect', `early${version}`, 'tcp', nearNarrow, far, { version, port: 7002 })
  expect(await countAll()).toBeGreaterThanOrEqual(80)
  await navstar('networks', 'set', 'narrow', '--fast-path', 'yes')
  await waitForContainers(h1, 3)
  await expect.poll(countAll, POLL).toBe(0)
  for (const version of [4, 6]) await traffic('close', `early${version}`)
})

test('the status says if a qdisc on the VXLAN device keeps traffic on the kernel path', async (ctx) => {
  const { h1, navstar } = await open(ctx)
  await h1.run('tc qdisc add dev vtep1024 root pfifo'.split(' '))
  const readStatus = () => navstar('status').catch(String)
  await expect.poll(readStatus, POLL).toContain('fast path on (not to other nodes')
  await expect.poll(() => findLinkPins(h1, 'from_vtep'), POLL).toEqual([])
  await h1.run('tc qdisc del dev vtep1024 root'.split(' '))
  await expect.poll(readStatus, POLL).toMatch(/fast path on(?! \()/)
  await expect.poll(() => findLinkPins(h1, 'from_vtep'), POLL).toHaveLength(1)
})

test('isolating a network ends its accelerated connections', async (ctx) => {
  const { h1, h2, containers, traffic, navstar } = await open(ctx)
  await traffic('connect', 'open', 'tcp', containers.near, containers.farNarrow, { port: 7003 })
  expect(await countForwarded(h1, 7003, () => traffic('exchange', 'open', 3, 100))).toBe(0)
  const setIsolation = async (value: 'yes' | 'no') => {
    await navstar('networks', 'set', 'narrow', '--isolated', value)
    for (const host of [h1, h2]) {
      const allowed = join(host.sandbox.pinDirectory, OVERLAY_PINS, 'allowed')
      const read = async () => [
        (await host.run(['nft', 'list set inet navstar-overlay isolated4'])).includes('10.72.'),
        (await countEntries(allowed)) < 4,
      ]
      await expect.poll(read, POLL).toEqual([value === 'yes', value === 'yes'])
    }
  }
  await setIsolation('yes')
  await expect(traffic('send_until_error', 'open')).rejects.toThrow('ConnectionResetError')
  await setIsolation('no')
})

async function clearMap(pin: string): Promise<void> {
  const map = await openPinnedMap(pin)
  await map.delete((await map.dump()).keys).finally(() => map.close())
}

async function countEntries(pin: string): Promise<number> {
  const map = await openPinnedMap(pin)
  return (await map.dump().finally(() => map.close())).values.length
}

test('the fast path outlives the daemon, and open connections stay on it after a restart', async (ctx) => {
  const { cluster, h1, containers, traffic } = await open(ctx)
  const count = () => countForwarded(h1, 7004, () => traffic('exchange', 'lasting', 20, 100))
  await h1.killDaemon()
  await traffic('connect', 'lasting', 'tcp', containers.near, containers.far, { port: 7004 })
  expect(await count()).toBe(0)
  await cluster.startDaemon(h1, { flags: ['--overlay-fast-path', 'on'] })
  await waitForContainers(h1, 3)
  expect(await count()).toBe(0)
})

test('a fast path that cannot be loaded is removed and reported, and traffic continues', async (ctx) => {
  const { cluster, h2, traffic } = await open(ctx)
  const pins = join(h2.sandbox.pinDirectory, OVERLAY_PINS)
  await h2.killDaemon()
  await rename(join(pins, 'allowed'), join(pins, 'endpoints'))
  await cluster.startDaemon(h2, { flags: ['--overlay-fast-path', 'on'] })
  await h2.waitFor('/metrics', (text) => text.includes('failures_total{code="FAST_PATH_FAILED"}'))
  await waitForContainers(h2, 3)
  const seen = await countForwarded(h2, 7004, () => traffic('exchange', 'lasting', 20, 100))
  expect(seen).toBeGreaterThanOrEqual(40)
})

test('generated packets have the same fate with the fast path on two hosts, one and none', async (ctx) => {
  const { cluster, sandbox, h1, h2, containers, traffic } = await open(ctx)
  const pairs = ['neighbour', 'nearNarrow', 'far', 'farNarrow', 'farShut'].map((to) => ['near', to])
  const mac = (await h2.run(['cat', '/sys/class/net/eth0/address'])).trim()
  const tunnel = { source: h1.ip, destination: h2.ip, to_mac: mac }
  const underlay = { namespace: sandbox.fabric, port: 'h2', tunnel }
  // h2 forwards one variant to this address. A failed ARP lookup would cause ICMP errors seconds later.
  await h2.run('ip neighbour replace 10.99.0.202 lladdr 02:00:00:00:00:7a dev eth0'.split(' '))
  const seed = Number(process.env['SEED'] ?? 1)
  const run = async () => {
    for (const host of [h1, h2]) await flushConntrack(host)
    return traffic<Record<string, string[]>>(
      'run_generated_packets',
      seed,
      containers,
      pairs,
      underlay,
    )
  }
  const readLinks = async (...selector: string[]): Promise<number[]> =>
    [JSON.parse(await execCommand('bpftool', ['-j', 'link', 'show', ...selector]))]
      .flat()
      .map(({ id }) => id)
  const switchOff = async (host: ClusterHost) => {
    const pinned = await Promise.all(findLinkPins(host).map((pin) => readLinks('pinned', pin)))
    expect(pinned).not.toEqual([])
    await host.killDaemon()
    await cluster.startDaemon(host, { flags: ['--overlay-fast-path', 'off'] })
    expect(existsSync(join(host.sandbox.pinDirectory, OVERLAY_PINS))).toBe(false)
    const listRemaining = async () => (await readLinks()).filter((id) => pinned.flat().includes(id))
    await expect.poll(listRemaining, POLL).toEqual([])
    await traffic('exchange', 'lasting', 3, 100)
  }
  const total = async () => Object.values(await countAccelerated(h2)).reduce((a, b) => a + b)
  const before = await total()
  const onBoth = await run()
  expect((await total()) - before).toBeGreaterThan(100)
  await switchOff(h1)
  const onOne = await run()
  await switchOff(h2)
  const onNone = await run()
  expect(onNone['near to far, IPv6, protocol 6, plain']?.at(-2)).toMatch(/^far: /)
  expect(onBoth).toEqual(onNone)
  expect(onOne).toEqual(onNone)
})
