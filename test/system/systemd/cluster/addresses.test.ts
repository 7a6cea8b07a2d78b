/**
 * Creates a cluster on hosts whose addresses are ambiguous, change or come late, and repeats `init`
 * after a failure. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test, vi } from 'vitest'
import { Lan, USE_UFW } from '../../../../testbed/lan/lan.ts'
import { requireFeature } from '../../../feature.ts'
import { POLL_OPTIONS } from './poll.ts'

let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(2)
  await lan.addLink()
  await lan.install()
})
afterAll(() => lan?.close())

const soon = (host: number, script: string) =>
  vi.waitFor(() => lan.host(host).sh(script), POLL_OPTIONS)

const serve = (host: number) =>
  lan
    .host(host)
    .sh(
      `docker run -d --restart always --network navstar --name web --hostname web${host} -p 8080:80 -l VIP_0=/web${host}:80 nginx`,
    )

async function expectReached(client: number, server: number): Promise<void> {
  expect(await soon(client, `docker exec web curl -sSm2 web${server}.navstar.internal`)).toContain(
    `web${server}`,
  )
}

/** Cuts the power, and boots with the network script as the `sed` program has changed it. */
async function bootWith(host: number, program: string): Promise<void> {
  await lan
    .host(host)
    .sh(`sed -i '${program}' /etc/lan.sh; sync --file-system /etc /var/lib/docker`)
  await lan.host(host).powerOff()
  await lan.host(host).boot()
}

test('init shows its choice of address, names the cause of a failure, and succeeds after the fix', async () => {
  const host = lan.host(1)
  await host.sh('ip link add other up type vxlan external dstport 64000')
  const { output, exitCode } = await host.try('navstar init')
  expect(output).toMatch(/at 10.99.0.1 \(eth0\).*--ip: 10.99.1.1 \(eth1\)\.$/m)
  expect(output).toMatch(/JOIN_INCOMPLETE.*UDP port 64000.*\n.*ss -ulpn/)
  expect(exitCode).not.toBe(0)
  await host.sh('ip link delete other; navstar init')
  await serve(1)
  await expectReached(1, 1)
})

test('the only node serves its containers without a network, and is healthy at a new address', async () => {
  await bootWith(1, '/10.99.0/d')
  await expectReached(1, 1)
  await lan
    .host(1)
    .sh('ip address add 10.99.0.11/24 dev eth0; ip route add default via 10.99.0.254')
  await soon(1, 'navstar status; navstar nodes list | grep 10.99.0.11')
})

test('init --ip moves the node to another link, on which a host with a /32 and a strict ufw joins', async () => {
  const [token] = /nvs1\/\S+/.exec(await lan.host(1).sh('navstar init --ip 10.99.1.1')) ?? []
  const host = lan.host(2)
  await host.sh(`
    ip -4 address flush dev eth1
    ip address add 10.99.1.2/32 dev eth1
    ip route add 10.99.1.1 dev eth1
    ${USE_UFW}; ufw default deny outgoing; ufw allow out 53`)
  for (const flag of ['', '--dry-run']) {
    const { output } = await host.try(`navstar join ${flag} ${token}`)
    await host.sh(output.match(/^ +ufw .*/gm)?.join('\n') ?? expect.fail(output))
  }
  const output = await host.sh(`navstar join ${token}`)
  expect(output).toContain('as 10.99.1.2:')
  expect(output).not.toContain('ufw')
  await serve(2)
  await expectReached(2, 1)
  expect(await soon(2, 'curl -sSm2 web1.navstar.internal')).toContain('web1')
})

test('join on a member succeeds with a revoked token, and changes no file', async () => {
  const { id, token } = JSON.parse(await lan.host(1).sh('navstar cluster tokens create --json'))
  await lan.host(1).sh(`navstar cluster tokens revoke ${id}`)
  const before = await lan.host(2).sh('sha256sum /etc/navstar/*')
  expect(await lan.host(2).sh(`navstar join ${token}`)).toMatch(/revoked.*already a member/s)
  expect(await lan.host(2).sh('sha256sum /etc/navstar/*')).toBe(before)
})

test('a host reaches a backend with a published port despite the anti-spoofing rule of a VPN', async () => {
  const rule = 'INPUT -s 10.99.1.0/24 ! -i eth1 -j DROP'
  await lan.host(1).sh(`iptables -I ${rule}`)
  expect(await soon(1, 'curl -sSm2 web2.navstar.internal')).toContain('web2')
  await lan.host(1).sh(`iptables -D ${rule}`)
})

test('a firewall that is saved with the tables of navstar loads again', async () => {
  const host = lan.host(1)
  await host.sh(
    `nft 'table inet own { chain relay { type filter hook forward priority 0; policy drop; }; }'`,
  )
  await soon(1, 'nft list table inet own | grep NAVSTAR')
  await host.sh(`
    { echo flush ruleset; nft list ruleset; } >/etc/nftables.conf
    systemctl restart nftables
    nft list table inet own`)
  expect(await host.sh('grep ^table /etc/nftables.conf')).not.toContain('navstar')
  await expectReached(2, 1)
})

test('containers start before the link with the configured address is up', async () => {
  await bootWith(2, '/10.99.1/d')
  await expectReached(2, 2)
  expect((await lan.host(2).try('navstar status')).output).toMatch(/gossip +failing.*10.99.1.2/)
  await lan.host(2).sh('ip address add 10.99.1.2/24 dev eth1')
  await expectReached(1, 2)
  await expectReached(2, 1)
  await soon(1, 'navstar status --cluster')
  expect(await lan.host(2).sh('journalctl -b -u navstar')).not.toMatch(/tunnels were changed/)
})
