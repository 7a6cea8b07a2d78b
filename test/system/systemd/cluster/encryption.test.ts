/**
 * Follows a cluster on public IPv6 addresses through its life, with `wireguard-go`. Host 2 has firewalld,
 * whose reverse path filter is strict. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test } from 'vitest'
import { Lan, USE_FIREWALLD } from '../../../../testbed/lan/lan.ts'
import { capture, installWireguardGo } from '../../../../testbed/lan/wireguard.ts'
import { requireFeature } from '../../../feature.ts'
import { POLL_OPTIONS } from './poll.ts'

const PLAIN_TEXT = /swordfish|\.(64000|80): /
const addressOf = (number: number) => `2001:db8::${number}`

let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(3)
  for (const [at, host] of lan.hosts.entries())
    await host.sh(
      'tee -a /etc/lan.sh | sh -e; sync /etc/lan.sh',
      `ip address add ${addressOf(at + 1)}/64 dev eth0 nodad\n`,
    )
  await lan
    .host(2)
    .sh(`firewall-offline-cmd -q --add-port=62501/tcp --add-port=62501/udp --add-port=64001/udp --add-port=80/tcp
    ${USE_FIREWALLD}; systemctl restart docker`)
  await lan.install()
})
afterAll(() => lan?.close())

const read = async (number: number, script: string) => (await lan.host(number).try(script)).output

async function join(number: number): Promise<string> {
  const { token } = JSON.parse(await lan.host(1).sh('navstar cluster tokens create --json'))
  return read(number, `navstar join --ip ${addressOf(number)} ${token}`)
}

/** Asks a container and a host port of another host. Containers have only IPv4, and cannot reach the port. */
function ask(from: number, to: number): Promise<string> {
  const curl = (name: string) => `curl -sSfm4 ${name}${to}.navstar.internal/swordfish`
  return lan.host(from).sh(`docker exec web ${curl('web')} && ${curl('web')} && ${curl('port')}`)
}

test('init warns on a public address if WireGuard is missing or declined', async () => {
  const init = `navstar init --dry-run --ip ${addressOf(1)}`
  expect(await read(1, init)).toMatch(/not encrypted.*apt install wireguard-go/)
  await installWireguardGo(lan, lan.hosts.slice(0, 2))
  expect(await read(1, `${init} --no-encrypt`)).toContain('not encrypted')
  expect(await read(1, 'navstar init --dry-run --ip 10.99.0.1')).not.toContain('encrypt')
})

test('init encrypts by default on a public address, also for a host that joins later', async () => {
  const seen = await capture(lan, 'ip6', async () => {
    expect(await lan.host(1).sh(`navstar init --ip ${addressOf(1)}`)).toContain('is encrypted')
    expect(await join(2)).not.toMatch(/error|warning/)
    for (const number of [1, 2])
      await lan.host(number).sh(`run='docker run -d --restart always'
        $run --name web --network navstar -l VIP_0=/web${number}:80 nginx
        $run --name port --network host -l VIP_0=/port${number}:80 nginx; sync`)
    await expect.poll(() => Promise.all([ask(1, 2), ask(2, 1)]), POLL_OPTIONS).toBeDefined()
  })
  expect(seen).toContain('.64001 > ')
  expect(seen).not.toMatch(PLAIN_TEXT)
})

test('a reload of nftables lets no packet pass in plain text', async () => {
  // The daemon is paused, because it would restore the tables within a moment.
  const signal = (name: string) => `systemctl kill --kill-whom=main --signal=${name} navstar`
  const seen = await capture(lan, 'ip6', () =>
    lan.host(1).sh(`vip=$(getent ahostsv6 port2.navstar.internal | awk 'NR == 1 { print $1 }')
      ${signal('STOP')}; trap '${signal('CONT')}' EXIT
      nft flush ruleset; curl -sSfm4 [$vip]/swordfish`),
  )
  expect(seen).not.toMatch(PLAIN_TEXT)
  await lan.host(1).sh('systemctl restart docker')
  await expect.poll(() => Promise.all([ask(1, 2), ask(2, 1)]), POLL_OPTIONS).toBeDefined()
})

test('connections between the hosts’ own addresses stay on the underlay', async () => {
  const request = () => lan.host(1).sh(`curl -sSfm4 [${addressOf(2)}]/swordfish`)
  expect(await capture(lan, 'ip6', request)).toContain('swordfish')
})

test('a new device starts its handshakes without traffic', async () => {
  await lan.host(2).sh('systemctl restart navstar-wireguard')
  const show = (field: string) => read(2, `wg show navstar-wg ${field} | cut -f2`)
  await expect.poll(() => show('persistent-keepalive'), POLL_OPTIONS).toBe('5')
  await expect.poll(() => show('latest-handshakes'), POLL_OPTIONS).toMatch(/^[1-9]/)
  await expect.poll(() => show('persistent-keepalive'), POLL_OPTIONS).toBe('off')
})

test('another machine cannot enter the tunnel by routing through a member', async () => {
  const vtep = await lan
    .host(2)
    .sh(`ip -6 -br address show navstar-wg scope global | grep -oE 'fd[0-9a-f:]+'`)
  const sent = `nft 'add table inet test; add chain inet test out { type filter hook postrouting priority 0; }
      add rule inet test out oifname navstar-wg tcp sport 5000 counter'`
  await lan.host(1).sh(`sysctl net.ipv6.conf.all.forwarding=1; ${sent}`)
  await lan.router.sh(`ip address add ${addressOf(9)}/64 dev br0 nodad
    ip route add ${vtep} via ${addressOf(1)}
    curl -sm1 --local-port 5000 [${vtep}] || true; ip route delete ${vtep}`)
  const count = () => lan.host(1).sh('nft list table inet test')
  expect(await count()).toContain('packets 0 ')
  await lan.host(1).sh(`curl -sSm4 --local-port 5000 [${vtep}]`)
  expect(await count()).not.toContain('packets 0 ')
  await lan.host(1).sh('nft delete table inet test')
})

test('a label cannot divert the packets of WireGuard itself', async () => {
  const labels = '-l VIP_0=/divert:53 -l VIP_0_PORT=64001/udp'
  await lan.host(2).sh(`docker run -d --name divert --network host ${labels} busybox sleep 600`)
  await expect.poll(() => read(1, 'navstar services list'), POLL_OPTIONS).toContain('divert')
  await ask(1, 2)
  await lan.host(2).sh('docker rm -f divert')
})

test('a firewall that closes the WireGuard port admits no replies, and `connect` names the port', async () => {
  await lan.host(2).sh('firewall-cmd --remove-port=64001/udp')
  expect(await read(2, 'navstar connect port1:80')).toContain('64001')
  await lan.host(2).sh('firewall-cmd --add-port=64001/udp')
  await expect.poll(() => ask(2, 1), POLL_OPTIONS).toBeDefined()
})

test('a host without WireGuard cannot finish its join, and sends no plain text', async () => {
  const seen = await capture(lan, 'ip6', async () => {
    expect(await join(3)).toContain('apt install wireguard-go')
    expect(await read(3, 'navstar status')).toContain('This host cannot encrypt')
    await read(
      3,
      'curl -m1 web1.navstar.internal/swordfish; curl -m1 port1.navstar.internal/swordfish',
    )
  })
  expect(seen).not.toMatch(PLAIN_TEXT)
})

test('a host that leaves is no longer a WireGuard peer', async () => {
  const peers = () => read(1, 'wg show navstar-wg allowed-ips')
  expect(await peers()).toContain(`${addressOf(3)}/128`)
  await lan.host(3).sh('dpkg --remove navstar')
  await expect.poll(peers, POLL_OPTIONS).not.toContain(addressOf(3))
  expect(await peers()).toContain(`${addressOf(2)}/128`)
})

test('a host encrypts after a reboot without its option and without any peer’s daemon', async () => {
  await lan.host(1).sh('systemctl stop navstar')
  await lan
    .host(2)
    .sh(`sed -i /^encrypt:/d /etc/navstar/config.yaml; systemctl restart navstar; sync`)
  const seen = await capture(lan, 'ip6', async () => {
    await lan.host(2).reboot()
    await expect.poll(() => Promise.all([ask(2, 1), ask(1, 2)]), POLL_OPTIONS).toBeDefined()
  })
  expect(seen).not.toMatch(PLAIN_TEXT)
})

test('a host drops plain VXLAN from the address of a member', async () => {
  const vtep = await lan.host(2).sh(`ip -4 -br address show vtep1024 | grep -oE '[0-9.]{7,}'`)
  const count = async () =>
    Number(await read(2, 'cat /sys/class/net/vtep1024/statistics/rx_packets'))
  await lan.host(1).sh(`ping -c1 -W5 ${vtep}; docker stop -t0 web port
    nft delete table inet navstar-encryption; ip -6 rule delete iif lo ipproto udp dport 64000; ip rule delete table 44`)
  await lan.host(2).sh('firewall-cmd --add-port=64000/udp')
  const before = await count()
  expect(
    await capture(lan, 'udp port 64000', () => read(1, `ping -c2 -i0.2 -W1 ${vtep}`)),
  ).toContain('.64000: ')
  expect(await count()).toBe(before)
})

test('removing the package ends wireguard-go', async () => {
  await lan.host(2).sh('dpkg --remove navstar')
  const leftovers = 'pgrep -a wireguard; ip link; ip -6 rule; nft list tables'
  expect(await read(2, leftovers)).not.toMatch(/wireguard|navstar|lookup 4[345]/)
})
