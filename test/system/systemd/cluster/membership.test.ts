/**
 * Changes the membership and the addresses of one cluster of three installed hosts, with the commands
 * of `docs/guides/membership.md`. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test, vi } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { installWireguardGo } from '../../../../testbed/lan/wireguard.ts'
import { follow } from '../../../docs/manual.ts'
import { requireFeature } from '../../../feature.ts'

const ALL = [1, 2, 3]
let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(3)
  await lan.createCluster()
  await onEach(ALL, (host) =>
    sh(
      host,
      `docker run -d --restart always --network navstar --network-alias own --name web --hostname web${host} -l VIP_0=/web${host}:80 nginx`,
    ),
  )
  await expectConnected(ALL)
})
afterAll(() => lan?.close())

const sh = (host: number, script: string) => lan.host(host).sh(script)
const soon = (host: number, script: string) =>
  vi.waitFor(() => sh(host, script), { timeout: 60_000, interval: 500 })
const onEach = <T>(hosts: readonly number[], run: (host: number) => Promise<T>) =>
  Promise.all(hosts.map(run))
const findToken = (output: string) => /nvs1\/\S+/.exec(output)?.[0] ?? expect.fail(output)
const createToken = async (host: number, flags = '') =>
  findToken(await sh(host, `navstar cluster tokens create ${flags}`))

/** Waits until each host and its container reach the services `PREFIX1`, `PREFIX2` and so on. */
async function expectConnected(hosts: readonly number[], prefix = 'web'): Promise<void> {
  const requests = hosts.flatMap((server) =>
    ['', 'docker exec web'].map(
      (client) => `${client} curl -sSm2 ${prefix}${server}.navstar.internal | grep ${server}$`,
    ),
  )
  await onEach(hosts, (host) => soon(host, `set -x; ${requests.join('; ')}`))
}

async function expectFailure(host: number, script: string, message: RegExp): Promise<void> {
  expect(await lan.host(host).try(script)).toEqual({
    exitCode: 1,
    output: expect.stringMatching(message),
  })
}

const readFingerprint = (host: number) =>
  sh(host, 'cat /etc/navstar/* | sha256sum; journalctl -u navstar | grep -c starting')

test('join on a member changes nothing, whatever the state of the token', async () => {
  const before = await readFingerprint(2)
  const expired = await createToken(1, '--ttl 1s')
  await sh(2, `navstar join ${await createToken(3)}`)
  await soon(2, `navstar join ${expired} | grep 'token has expired'`)
  await follow(lan, 'guides/membership.md#run-join-again', {
    replace: { 'EXPIRED-TOKEN': expired },
  })
  const unreachable = await createToken(1, '--seed 10.99.0.1:9')
  expect(await sh(2, `navstar join ${unreachable}`)).toContain('already a member')
  expect(await readFingerprint(2)).toBe(before)
})

test('an option that differs on one host is reported by the others, until it is corrected', async () => {
  await sh(1, `echo 'overlay-lease-hours: 48' >>/etc/navstar/config.yaml; systemctl reload navstar`)
  const message = 'overlay-lease-hours differs: host1 | host2, host3'
  for (const flag of ['', '--cluster']) await soon(2, `navstar status ${flag} | grep '${message}'`)
  await follow(lan, 'guides/membership.md#keep-the-options-equal', {
    replace: { 'dns-domain': 'overlay-lease-hours' },
  })
  await sh(1, `sed -i '/lease-hours/s/48/24/' /etc/navstar/config.yaml; systemctl reload navstar`)
  await soon(2, 'navstar status; navstar status --cluster')
})

test('new tokens reunite hosts that have all booted with other addresses', async () => {
  const old = await createToken(1)
  await sh(3, `navstar join --ip 10.99.0.3 ${old}`)
  await onEach(ALL, async (host) => {
    await sh(host, `sed -i 's,0.${host}/24,0.1${host}/24,' /etc/lan.sh; sync`)
    await lan.host(host).shutDown()
  })
  await onEach(ALL, (host) => lan.host(host).boot())
  await expectFailure(2, `navstar join ${old}`, /JOIN_SEED_UNREACHABLE/)
  // The host with the store comes last.
  const token = await createToken(2)
  for (const host of [3, 1])
    expect(await sh(host, `navstar join ${token}`)).toContain(`as 10.99.0.1${host}:`)
  await expectConnected(ALL)
  await soon(2, 'navstar status --cluster; navstar networks add later --subnet 10.200.0.0/16/24')
})

test('new tokens reunite running hosts whose addresses have all changed', async () => {
  await sh(1, 'navstar init --ip 10.99.0.11')
  await onEach(ALL, (host) => sh(host, 'ip -4 address flush dev eth0'))
  await onEach(ALL, (host) =>
    sh(host, `ip address add 10.99.0.2${host}/24 dev eth0; ip route add default via 10.99.0.254`),
  )
  const token = findToken((await lan.host(1).try('navstar init --ip 10.99.0.21')).output)
  const reunion = 'guides/membership.md#reunite-hosts-whose-addresses-have-all-changed'
  expect(await follow(lan, reunion)).toContain('as 10.99.0.22:')
  expect(await sh(3, `navstar join ${token}`)).toContain('as 10.99.0.23:')
  await expectConnected(ALL)
  await soon(3, 'navstar status --cluster')
})

test('the host with the store refuses to leave while no node takes it', async () => {
  const before = await readFingerprint(1)
  await onEach([2, 3], (host) => sh(host, 'systemctl stop navstar'))
  await expectFailure(1, 'navstar leave --yes', /LEAVE_REFUSED.*allocation store/)
  await expectFailure(2, 'navstar leave --yes', /LEAVE_REFUSED.*daemon/)
  expect(await readFingerprint(1)).toBe(before)
  await onEach([2, 3], (host) => sh(host, 'systemctl start navstar'))
  await soon(1, 'navstar status --cluster')
})

test('leave hands the store to a node that it can reach, and join reverts it', async () => {
  const { nodes } = JSON.parse(await sh(1, 'curl -sS 127.0.0.1:62080/v1/navstar/cluster/nodes'))
  const [cutOff, successor] = nodes.flatMap((node: { isSelf: boolean; host: string }) =>
    node.isSelf ? [] : node.host,
  )
  const findPeerRecords = 'grep -q web2 /var/lib/navstar/cluster.journal'
  await soon(1, findPeerRecords)
  const rule = `INPUT -s ${cutOff} -p tcp -j DROP`
  await sh(1, `iptables -I ${rule}; touch /var/lib/navstar/unknown-secret`)
  const output = await sh(1, `navstar leave --yes --timeout 1; iptables -D ${rule}`)
  expect(output).toContain(`${cutOff} does not take the store`)
  expect(output).toContain(`now at node://${successor}; its data was copied`)
  await soon(2, `navstar nodes list | grep 'host1 .* left'`)
  expect(await sh(1, 'ip link; docker network ls; ls /etc/navstar /var/lib/navstar')).not.toMatch(
    /vtep|m-navstar|navstar +bridge|keys|secret/,
  )
  // The new daemon starts a journal of its own.
  expect((await lan.host(1).try(findPeerRecords)).exitCode).not.toBe(0)
  expect(await sh(1, 'cat /etc/resolv.conf')).toContain('nameserver 10.99.0.254')
  expect(await sh(1, 'navstar leave')).toContain('not a member')

  await sh(1, `navstar join ${await createToken(2)}`)
  await expectConnected(ALL)
  expect(await sh(1, 'docker exec web curl -sS own')).toBe('web1')
  await soon(2, 'navstar status --cluster')
})

test('leave waits for the connections of other hosts', async () => {
  const request = `(printf "GET / HTTP/1.0\\r\\n"; until [ -e /run/go ]; do sleep 0.1; done; printf "\\r\\n")`
  await lan.host(2).write('/run/client', `${request} | busybox nc web3.navstar.internal 80`)
  await sh(2, 'systemd-run --unit client -p StandardOutput=file:/run/answer sh /run/client')
  await soon(2, 'ss -Htn state established dport = :80 | grep .')
  const leaving = sh(3, 'navstar leave --yes --timeout 200 >/run/progress; cat /run/progress')
  await soon(3, `grep 'open connections: 1' /run/progress`)
  await sh(2, 'touch /run/go')
  expect(await leaving).toContain('open connections: 0')
  expect(await sh(2, 'cat /run/answer')).toContain('web3')
})

test('a host that has left creates a cluster, leaves it, and joins another', async () => {
  await sh(3, 'navstar init --range 10.8.0.0/16')
  expect(await sh(3, 'docker exec web hostname -i')).toMatch(/^10\.8\./)
  const token = await createToken(1)
  await expectFailure(3, `navstar join ${token}`, /JOIN_ALREADY_MEMBER.*\n.*navstar leave/)
  await sh(3, `navstar leave --yes; navstar join ${token}`)
  await expectConnected(ALL)
})

/** Moves a host into a site of its own, whose public address is 192.0.2.N. The NAT has no hairpin. */
async function putBehindNat(host: number, isOneToOne: boolean): Promise<void> {
  const [port, inside, outside] = [`port0-${host}`, `192.168.${host}`, `192.0.2.${host}`]
  await lan.router.sh(`
    sysctl -w net.ipv4.ip_forward=1
    ip link set ${port} nomaster
    ip address add ${inside}.254/24 dev ${port}
    iptables -t nat -A POSTROUTING -s ${inside}.1 -j SNAT --to ${outside}
    iptables -A FORWARD -o ${port} -m conntrack ! --ctstate DNAT,ESTABLISHED,RELATED -j DROP
    ${isOneToOne ? `iptables -t nat -A PREROUTING ! -i ${port} -d ${outside} -j DNAT --to ${inside}.1` : ''}`)
  await sh(
    host,
    `ip -4 address flush dev eth0; ip address add ${inside}.1/24 dev eth0; ip route add default via ${inside}.254`,
  )
}

test('hosts behind 1:1 NAT reach containers, host ports and the store', async () => {
  for (const host of ALL) await sh(host, 'navstar leave --yes')
  for (const host of ALL) await putBehindNat(host, host !== 3)
  await follow(lan, 'guides/membership.md#hosts-in-different-clouds', {
    before: async ({ host, command }) => {
      const withoutIp = command.replace(/--ip \S+/, '')
      if (host === 2) await expectFailure(2, withoutIp, /JOIN_BEHIND_NAT.*\n.*--ip 192.0.2.2/)
    },
  })
  await onEach([1, 2], (host) =>
    sh(
      host,
      `docker run -d --name mapped --hostname mapped${host} -p 8080:80 -l VIP_0=/mapped${host}:80 nginx
      docker run -d --name bare --network host -l VIP_0=/bare${host}:80 nginx`,
    ),
  )
  for (const prefix of ['web', 'mapped', 'bare']) await expectConnected([1, 2], prefix)
  expect(await sh(1, 'navstar cluster store move host2')).toContain(
    '192.0.2.2; its data was copied',
  )
  await soon(1, 'navstar status; navstar status --cluster')
  expect(await sh(1, 'journalctl -b -u navstar')).not.toMatch(/tunnels were changed/)
})

test('hosts behind 1:1 NAT encrypt their traffic', async () => {
  await installWireguardGo(lan)
  await sh(1, 'navstar init --encrypt')
  for (const prefix of ['web', 'mapped', 'bare']) await expectConnected([1, 2], prefix)
  for (const host of [1, 2])
    await soon(host, 'navstar status && navstar status | grep "encrypted by"')
})

test('a host behind 1:1 NAT fetches a key that was replaced while its daemon was down', async () => {
  await sh(2, 'systemctl stop navstar')
  const { output } = await lan.host(1).try('navstar cluster keys rotate --yes')
  expect(output).toContain('The cluster key is now')
  await sh(2, 'systemctl start navstar')
  for (const host of [1, 2]) await soon(host, 'navstar status && navstar status --cluster')
})

test('a host behind a home router is told about NAT and the guide', async () => {
  const [token, before] = [await createToken(1), await readFingerprint(3)]
  await expectFailure(3, `navstar join ${token}`, /NAT.*VPN.*membership\.md/s)
  expect(await readFingerprint(3)).toBe(before)
  await expectFailure(3, `navstar join --ip 192.0.2.3 ${token}`, /INCOMPLETE.*NAT.*membership\.md/s)
})

test('that host joins over a link with the addresses, routes, MTU and firewall rule of Tailscale', async () => {
  for (const host of [3, 1, 2]) await sh(host, 'navstar leave --yes --regardless --timeout 0')
  expect(await sh(1, 'ip route show table local')).not.toContain('192.0.2.1')
  expect(await sh(1, 'ip link; nft list tables')).not.toMatch(/navstar-wg|encryption/)
  await lan.addLink({ mtu: 1280 })
  await onEach(ALL, (host) =>
    sh(
      host,
      `ip -4 address flush dev eth1
      ip address add 100.64.0.${host}/32 dev eth1
      for peer in ${ALL.filter((peer) => peer !== host).join(' ')}; do ip route add 100.64.0.$peer dev eth1 table 52; done
      ip rule add priority 5270 lookup 52
      iptables -I INPUT -s 100.64.0.0/10 ! -i eth1 -j DROP
      iptables -I INPUT -s 100.64.0.${host} -i lo -j ACCEPT`,
    ),
  )
  const token = findToken(await follow(lan, 'guides/membership.md#hosts-behind-a-home-router'))
  expect(await sh(3, `navstar join ${token}`)).toContain('as 100.64.0.3:')
  await expectConnected(ALL)
  await sh(3, 'docker exec web curl -sSm9 -H X:$(printf %07000d 0) web1.navstar.internal')
  await soon(3, 'navstar status --cluster')
})
