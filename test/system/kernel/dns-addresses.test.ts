/** Tests the reachability of the node's DNS addresses and their exemption from conntrack. */

import { expect, onTestFinished, test, vi } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { DNS_DEFAULTS, RESOLVER_IPS } from '../../../src/dns/config.ts'
import { maintainResolverAddresses } from '../../../src/dns/resolver/listen-addresses.ts'
import { addBridgedNamespace } from '../../../testbed/network/bridged-namespace.ts'
import { ipIn, removeNamespaces } from '../../../testbed/network/ip-command.ts'
import { requireFeature } from '../../feature.ts'
import { freshNamespace } from './fresh-namespace.ts'

const POLL_OPTIONS = { interval: 50, timeout: 15_000 } as const
const ROUTES = 'ip route show table local protocol 120; ip -6 route show table local protocol 120'

test('DNS addresses are local, reachable from the host and its containers, and untracked', async (ctx) => {
  await requireFeature(ctx, 'conntrack')
  const { path } = await freshNamespace(ctx, 'nftables')
  const host = path.replace('/run/netns/', '')
  const container = `${host}-c`
  await ipIn(host, [
    'link add name c0 type bridge',
    'link set c0 up',
    'address add 10.1.0.1/24 dev c0',
    'address add fd01::1/64 dev c0 nodad',
  ])
  onTestFinished(() => removeNamespaces([container]))
  await addBridgedNamespace({
    namespace: container,
    bridge: [host, 'c0'],
    port: 'c1',
    addresses: ['10.1.0.2/24', 'fd01::2/64'],
    gateways: ['10.1.0.1', 'fd01::1'],
  })
  const shell = (namespace: string, script: string) =>
    execCommand('ip', ['netns', 'exec', namespace, 'bash', '-c', script])
  // The kernel enables conntrack only once a rule matches on connection state.
  await shell(
    host,
    'nft "table inet t { chain c { type filter hook input priority 0; ct state new; }; }"',
  )

  const start = async (listen: readonly string[]) => {
    const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
    onTestFinished(() => scope.close())
    const context = withHealth({ clock: systemClock, random: systemRandom, log: silentLog, scope })
    await maintainResolverAddresses(context, { listen, namespace: path })
    return scope
  }
  const scope = await start(DNS_DEFAULTS.listen)
  for (const client of [host, container]) {
    for (const address of [...RESOLVER_IPS, '10.1.0.1']) {
      // No server is listening, so a refused connection proves that the host was reached.
      const connect = `exec 2>&1; timeout 2 bash -c '</dev/tcp/${address}/53'; echo >/dev/udp/${address}/53`
      expect(await shell(client, `${connect}; true`), address).toContain('Connection refused')
    }
  }
  const tracked = await shell(host, 'conntrack -L -p udp; conntrack -L -p udp -f ipv6')
  expect(tracked).toContain('dst=10.1.0.1')
  expect(tracked).not.toMatch(/198\.51\.100\.|fd01:d::/)

  const state = () =>
    shell(host, `${ROUTES}; nft list table inet navstar-dns | sed '/set fingerprint/,/}/d'`)
  const whole = await state()
  for (const damage of [
    'ip route delete local 198.51.100.2 dev lo table local',
    'ip link set lo down; ip link set lo up',
    'nft flush chain inet navstar-dns output',
    'nft delete table inet navstar-dns',
  ]) {
    await shell(host, damage)
    await expect
      .poll(() => state().catch(() => ''), { ...POLL_OPTIONS, message: damage })
      .toBe(whole)
  }

  // The next daemon listens on different addresses.
  await scope.close()
  expect(await state()).toBe(whole)
  await start(['127.0.0.1:53'])
  expect(await shell(host, `${ROUTES}; nft list tables`)).toBe('table inet t\n')
})

test('the IPv6 address is left out if only other links than lo have IPv6', async (ctx) => {
  const { path: namespace } = await freshNamespace(ctx, 'nftables')
  const shell = (script: string) =>
    execCommand('nsenter', [`--net=${namespace}`, 'sh', '-ec', script])
  await shell(`sysctl -qw net.ipv6.conf.lo.disable_ipv6=1
    ip link add c0 up type bridge; ip address add fd01::1/64 dev c0 nodad`)
  const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
  onTestFinished(() => scope.close())
  const context = withHealth({ clock: systemClock, random: systemRandom, log: silentLog, scope })
  const failures = vi.spyOn(context.health, 'set')
  await maintainResolverAddresses(context, { listen: DNS_DEFAULTS.listen, namespace })
  expect(failures).not.toHaveBeenCalled()
  expect(await shell(ROUTES)).toContain('198.51.100.1')
})

test('a query without a UDP checksum reaches the substitute port', async (ctx) => {
  const { path: namespace } = await freshNamespace(ctx, 'nftables')
  const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
  onTestFinished(() => scope.close())
  const context = withHealth({ clock: systemClock, random: systemRandom, log: silentLog, scope })
  await maintainResolverAddresses(context, {
    listen: DNS_DEFAULTS.listen,
    namespace,
    sharesPort: true,
  })
  const script = `
import socket
SO_NO_CHECK = 11
server, client = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
server.bind(('198.51.100.1', 653))
server.settimeout(15)
client.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, 1)
client.sendto(b'query', ('198.51.100.1', 53))
print(server.recv(9).decode())`
  expect(await execCommand('nsenter', [`--net=${namespace}`, 'python3', '-c', script])).toBe(
    'query\n',
  )
})
