/**
 * Runs docs/tutorial.md on three fresh hosts that differ, over a private link with MTU 1280. Host 2 has
 * ufw and systemd-resolved, and host 3 has firewalld. The other tests use that cluster and a fourth
 * host, and depend on their order.
 */
import { afterAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { Lan, USE_FIREWALLD, USE_RESOLVED, USE_UFW } from '../../../../testbed/lan/lan.ts'
import type { Machine } from '../../../../testbed/lan/machine.ts'
import { follow } from '../../../docs/manual.ts'
import { requireFeature } from '../../../feature.ts'
import { describeCatalog } from './catalog-cases.ts'
import { describeCompose } from './compose-cases.ts'
import { describeDeployments } from './deploy-cases.ts'
import { POLL_OPTIONS } from './poll.ts'

const HOST_STATE =
  'cat /etc/resolv.conf; ls /etc/navstar; docker network ls; ip -4 route show table all'

const QUERY_DATABASE = `docker run --rm --network navstar postgres psql -h db -Atc 'select 6 * 7'`

/** Gives the private link a zone of its own, and makes settings that a plain reload would discard. */
const CONFIGURE_FIREWALLD = `
  firewall-cmd --permanent --zone=internal --add-interface=eth1
  firewall-cmd --zone=internal --add-interface=eth1
  firewall-cmd --zone=internal --add-port=7777/tcp
  firewall-cmd --zone=drop --add-source=192.0.2.66`.trim()

let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  lan ??= await Lan.start(4)
})
afterAll(() => lan?.close())

/** Runs the commands that `init` or `join` prints for the host's firewall, as an operator would. */
async function openPorts(number: number, command: string): Promise<void> {
  const host = lan.host(number)
  const plan = await host.sh(`${command} --dry-run`)
  expect(plan).toContain('blocks 62501/tcp, 62501/udp, 64000/udp on eth1')
  await host.sh(plan.match(/^ +(ufw|firewall-cmd) .*/gm)?.join('\n') ?? 'false')
}

async function createToken(flags = '', issuer = 1): Promise<string> {
  return JSON.parse(await lan.host(issuer).sh(`navstar cluster tokens create --json ${flags}`))
    .token
}

test('every command of the tutorial works as written', async () => {
  await lan.addLink({ mtu: 1280 })
  await Promise.all([
    lan.host(2).sh(`${USE_UFW}; ${USE_RESOLVED}`),
    lan.host(3).sh(`${USE_FIREWALLD}; systemctl restart docker; ${CONFIGURE_FIREWALLD}`),
  ])
  const output = await follow(lan, 'tutorial.md', {
    directory: lan.folder,
    replace: { '# navstar init\n': '# navstar init --ip 10.99.1.1\n' },
    before: async ({ host, command }) => {
      if (command.startsWith('navstar join')) await openPorts(host, command)
      // Next to other suites, a daemon that has just started can miss probes for some seconds.
      if (command.includes('status --cluster'))
        await expect
          .poll(() => lan.host(host).try(command), POLL_OPTIONS)
          .toMatchObject({ exitCode: 0 })
    },
  })
  expect(output).not.toContain(' blocks ')
})

describe('host firewalls', () => {
  const MEMBERS = [1, 2, 3]
  const SITES = MEMBERS.map((number) => `site${number}`)
  const onMembers = <T>(action: (host: Machine, number: number) => Promise<T>) =>
    Promise.all(MEMBERS.map((number) => action(lan.host(number), number)))
  const addressOfSite = (host: Machine) =>
    host.sh("docker inspect --format '{{.NetworkSettings.Networks.navstar.IPAddress}}' site")
  /** Returns a script that requests the URLs at once, and prints the sorted answers. */
  const request = (urls: readonly string[]) =>
    `for url in ${urls.join(' ')}; do curl -sm2 $url & done | sort | xargs`

  /** Waits until every host and its container reach the container of every host by name. */
  async function expectConnected(): Promise<void> {
    const script = request(SITES.map((site) => `${site}.navstar.internal`))
    const ask = () => onMembers((host) => host.sh(`${script}; docker exec site sh -c '${script}'`))
    const answers = SITES.join(' ')
    await expect.poll(ask, POLL_OPTIONS).toEqual(MEMBERS.map(() => `${answers}\n${answers}`))
  }

  /** Returns the answers that the router gets from containers and VIPs by routing through a host. */
  async function routeThrough(gateway: string, containers = MEMBERS): Promise<string> {
    const addresses = await Promise.all([
      ...containers.map((number) => addressOfSite(lan.host(number))),
      ...SITES.map((site) => lan.host(1).sh(`ask-glibc ${site}.navstar.internal`)),
    ])
    return lan.router.sh(`ip route replace default via ${gateway}; ${request(addresses)}`)
  }

  test('let members reach each other, and other machines only the published ports', async () => {
    await onMembers((host, number) =>
      host.sh(`docker run -d --restart always --network navstar --name site --hostname site${number} \\
        -p 8080:80 -l VIP_0=/site${number}:80 nginx`),
    )
    await expectConnected()
    const published = MEMBERS.map((number) => `10.99.0.${number}:8080`)
    expect(await lan.router.sh(request(published))).toBe(SITES.join(' '))
    for (const gateway of ['10.99.0.1', '10.99.1.2', '10.99.1.3'])
      expect(await routeThrough(gateway), gateway).toBe('')
  })

  test('firewalld keeps the settings that were not permanent', async () => {
    await lan.host(3).sh(`
      firewall-cmd --zone=internal --query-port=7777/tcp
      firewall-cmd --zone=drop --query-source=192.0.2.66`)
  })

  test('firewalld may start after navstar, and opens only the host’s backends to containers', async () => {
    const host = lan.host(1)
    await host.sh(USE_FIREWALLD)
    expect((await host.try('navstar doctor')).output).toContain('firewalld blocks 62501/tcp')
    await openPorts(1, 'navstar init')
    await expectConnected()
    await host.sh('docker run -d --network host --name own nginx')
    await expect.poll(() => host.sh(request(['10.99.1.1'])), POLL_OPTIONS).toBe('host1')
    const fromContainer = (url: string) => host.sh(`docker exec site sh -c '${request([url])}'`)
    expect(await fromContainer('10.99.1.1')).toBe('')
    const services = '/etc/navstar/services.yaml'
    await host.write(services, 'services: [{ name: own, port: 80, backends: [10.99.1.1:80] }]')
    await expect.poll(() => fromContainer('own.navstar.internal'), POLL_OPTIONS).toBe('host1')
    expect(await lan.router.sh(request(['10.99.1.1']))).toBe('')
    await host.write(services, 'services: []')
    await expect.poll(() => fromContainer('10.99.1.1'), POLL_OPTIONS).toBe('')
  })

  test('firewalld with StrictForwardPorts is reported where it rejects connections', async () => {
    const host = lan.host(3)
    await host.sh(`sed -i s/^StrictForwardPorts=.*/StrictForwardPorts=yes/ /etc/firewalld/firewalld.conf
      firewall-cmd --reload`)
    await expectConnected()
    const readStatus = async () => (await host.try('navstar status')).output
    expect(await readStatus()).not.toContain('StrictForwardPorts')
    await host.setDataplane('nftables')
    await expect.poll(readStatus, POLL_OPTIONS).toContain('StrictForwardPorts is on')
    await host.sh(/sed -i [^`]*--reload/.exec(await readStatus())?.[0] ?? 'false')
    await expectConnected()
    await expect.poll(readStatus, POLL_OPTIONS).not.toContain('StrictForwardPorts')
    await host.setDataplane('ebpf')
  })

  test('may be reloaded while the daemons are down', async () => {
    await onMembers((host, number) =>
      host.sh(`systemctl stop navstar; ${number === 2 ? 'ufw reload' : 'firewall-cmd --reload'}`),
    )
    await expectConnected()
    expect(await routeThrough('10.99.0.3')).toBe('')
    await onMembers((host) => host.sh('systemctl start navstar'))
  })

  test('work after a reboot and a power loss, and admit only the routed clients', async () => {
    const [withUfw, withFirewalld] = [lan.host(2), lan.host(3)]
    for (const host of [withUfw, withFirewalld])
      await host.sh(
        `sed -i '/^routed-clients:/s|\\[|[10.99.1.254|' /etc/navstar/config.yaml; sync -f /etc`,
      )
    await withFirewalld.powerOff()
    await Promise.all([withUfw.reboot(), withFirewalld.boot()])
    expect(await withUfw.sh('ufw status')).toContain('Status: active')
    await withFirewalld.sh('firewall-cmd --state')
    await expectConnected()
    await expect.poll(() => withUfw.sh(request(['site1'])), POLL_OPTIONS).toBe('site1')
    for (const number of [2, 3]) {
      const answers = [...SITES, `site${number}`].sort().join(' ')
      expect(await routeThrough(`10.99.1.${number}`, [number])).toBe(answers)
      expect(await routeThrough(`10.99.0.${number}`)).toBe('')
    }
    await withFirewalld.sh('docker start web3')
  })
})

describeDeployments(() => lan)
describeCompose(() => lan)
describeCatalog(() => lan)

describe('navstar join', () => {
  const dropOn = (host: number, rule: string) =>
    lan
      .host(host)
      .sh(
        `nft 'add table ip test; add chain ip test in { type filter hook input priority -9; }; add rule ip test in ${rule}'`,
      )
  const reopen = (host: number) => lan.host(host).sh('nft delete table ip test')

  test('names the reason for each refusal, and leaves the host unchanged', async () => {
    const host = lan.host(4)
    await host.sh(USE_RESOLVED)
    await lan.install([host])
    const before = await host.sh(HOST_STATE)
    const [expired, revoked, valid] = [
      await createToken('--ttl 1s'),
      await createToken(),
      await createToken(),
    ]
    await lan.host(1).sh(`navstar cluster tokens revoke ${revoked}`)
    await expect
      .poll(() => lan.host(1).sh('navstar cluster tokens'), POLL_OPTIONS)
      .toContain('expired')
    const refusals = [
      [expired, 'JOIN_TOKEN_EXPIRED'],
      [revoked, 'JOIN_TOKEN_REVOKED'],
      [valid.replace('/navstar-', '/other-'), 'JOIN_CLUSTER_MISMATCH'],
      [valid.replace('10.99.1.1', '10.99.1.254'), 'the TCP port is closed'],
      [valid.replace('10.99.1.1', '10.99.1.1:9'), 'a firewall rejects the packets'],
    ]
    for (const [token, message] of refusals)
      expect(await host.try(`navstar join ${token}`)).toEqual({
        exitCode: 1,
        output: expect.stringContaining(message ?? ''),
      })
    expect((await host.try(`navstar join --ip 203.0.113.9 ${valid}`)).output).toContain(
      'not an address of this host',
    )
    const misplaced = await host.try(`navstar join --token-file ${valid}`)
    expect(misplaced.output).toContain('needs a file name')
    expect(misplaced.output).not.toContain(valid)
    await host.sh('ip address add 10.76.0.5/16 dev eth0')
    expect((await host.try(`navstar join --dry-run ${valid}`)).output).toContain('RANGE_CONFLICT')
    await host.sh('ip address delete 10.76.0.5/16 dev eth0; echo "ip: 10.99.0.44" >/root/old.yaml')
    const contradicted = `navstar join --dry-run --config /root/old.yaml --ip 10.99.0.4 ${valid}`
    expect((await host.try(contradicted)).output).toContain('sets ip to 10.99.0.44')
    expect(await host.sh('navstar join --dry-run -', valid)).toContain(
      'overlay-store: node://10.99.1.1',
    )
    expect(await host.sh(HOST_STATE)).toBe(before)
  })

  test('reports a closed gossip port and a closed tunnel port, and finishes when it is repeated', async () => {
    await lan.setNames(['10.99.1.2 second.corp.example'])
    const token = await createToken('--seed second.corp.example', 2)
    const host = lan.host(4)
    await dropOn(4, 'tcp dport 62501 drop')
    expect(
      await host.try('cat >/root/token; navstar join --token-file /root/token', token),
    ).toEqual({ exitCode: 1, output: expect.stringMatching(/TCP (and UDP )?62501/) })
    await reopen(4)
    await dropOn(4, 'udp dport 64000 drop')
    const failed = await host.try('navstar join --token-file /root/token')
    expect(failed).toEqual({ exitCode: 1, output: expect.stringContaining('open UDP 64000') })
    await reopen(4)
    expect(await host.sh('navstar join --token-file /root/token')).toContain('4 nodes are alive')
    expect(await host.sh('cat /etc/navstar/config.yaml')).toContain(
      '[second.corp.example, 10.99.1.1]',
    )
  })
})

describe('short names', () => {
  /** Resolves a name from every kind of client, and returns the distinct results. */
  async function resolveEverywhere(name: string): Promise<readonly string[]> {
    const both = `ask-glibc ${name} || true; ask-musl ${name} || true`
    const script = `${both}; docker run --rm --network navstar busybox sh -c 'ask-glibc ${name} || true'`
    const outputs = await Promise.all([3, 4].map((number) => lan.host(number).sh(script)))
    return [...new Set(outputs.flatMap((output) => output.split('\n')))]
  }

  test('resolve on hosts and in containers, with both C libraries', async () => {
    const vip = await lan.host(1).sh('ask-glibc db.docker.l4lb.thisdcos.directory')
    await expect.poll(() => resolveEverywhere('db'), POLL_OPTIONS).toEqual([vip])
    for (const host of [3, 4])
      expect(await lan.host(host).sh('docker run --rm --network navstar busybox ask-musl db')).toBe(
        vip,
      )
    expect(await lan.host(4).sh('resolvectl query db')).toContain(vip)
    // Docker must not pass the bare name to systemd-resolved, which would first try LLMNR. The rule
    // counts the queries for `web.` to its stub listener.
    await lan
      .host(4)
      .sh(
        "nft 'add table ip test; add chain ip test out { type filter hook output priority 0; }; add rule ip test out ip daddr 127.0.0.53 @th,160,40 0x0377656200 counter'",
      )
    await lan.host(4).sh('docker run --rm --network navstar busybox ask-musl web')
    expect(await lan.host(4).sh('nft list table ip test')).toContain('packets 0 ')
  })

  test('never hide a name of the host’s search domain', async () => {
    // With LLMNR, a name that is not a short name takes seconds, as it does without navstar.
    await lan
      .host(4)
      .sh('echo LLMNR=no >>/etc/systemd/resolved.conf; systemctl restart systemd-resolved')
    await lan.setNames(['192.0.2.7 wiki.corp.example'])
    await lan.host(1).sh('docker run -d --network navstar -l VIP_0=/wiki:80 nginx')
    await expect
      .poll(() => resolveEverywhere('wiki.navstar.internal'), POLL_OPTIONS)
      .toEqual([expect.stringMatching(/^10\./)])
    expect(await resolveEverywhere('wiki')).toEqual(['192.0.2.7'])
    expect(await lan.host(4).sh('resolvectl query wiki')).toContain('192.0.2.7')
  })
})

test('a reload without the key file fails, and the daemon keeps running', async () => {
  const host = lan.host(3)
  const { output } = await host.try('mv /etc/navstar/keys.json /root; systemctl reload navstar')
  expect(output).toContain('navstar.service failed')
  await host.sh('kill -HUP $(systemctl show --value --property=MainPID navstar)')
  await expect
    .poll(async () => (await host.try('navstar status')).output, POLL_OPTIONS)
    .toContain('read key file')
  // The command exits with 1 as soon as the node has published that problem.
  expect((await host.try('navstar nodes list')).output).toMatch(/10\.99\.1\.1\b.* alive$/m)
  await host.sh('mv /root/keys.json /etc/navstar; systemctl reload navstar')
})

test('only the node with the allocation store plans to move it before it leaves', async () => {
  expect((await lan.host(1).try('navstar leave')).output).toContain('move the allocation store')
  expect((await lan.host(2).try('navstar leave')).output).not.toContain('move the allocation store')
})

test('a host that was moved out of its cluster can create another', async () => {
  const host = lan.host(4)
  expect(await host.sh('navstar leave --yes')).toMatch(/^open connections: 0$.*^Left /ms)
  const refusals = [
    ['--dns-domain Corp.Example', 'names in corp.example would stop resolving'],
    ['--dns-domain shop.example', 'names in shop.example would stop resolving'],
    ['--range 169.254.0.0/16', 'overlaps link-local addresses'],
  ]
  for (const [flags, message] of refusals)
    expect((await host.try(`navstar init --dry-run ${flags}`)).output).toContain(message)
  await host.sh('navstar init --dry-run --dns-domain navstar.corp.example')
  expect(await host.sh('navstar init --cluster-id green --range 10.8.0.0/16')).toContain(
    'green is ready',
  )
  await expect
    .poll(() => host.sh('docker run --rm --network navstar busybox hostname -i'), POLL_OPTIONS)
    .toMatch(/^10\.8\./)
  expect((await host.try(`navstar join ${await createToken()}`)).output).toContain(
    'JOIN_ALREADY_MEMBER',
  )
})

test('containers stay closed at a boot without the daemon, and after a removal while Docker is down', async () => {
  const host = lan.host(4)
  await host.sh(`docker run -d --restart always --network navstar --name kept nginx
    chmod 644 /etc/navstar/keys.json`)
  await lan.router.sh('ip route replace default via 10.99.0.4')
  const expectClosed = async () => {
    const find = () =>
      host.sh(
        'address=$(docker exec kept hostname -i); curl -sSm2 -o /dev/null $address; echo $address',
      )
    const request = `curl -sm1 ${await vi.waitFor(find, POLL_OPTIONS)}`
    expect((await lan.router.try(request)).exitCode).toBe(28)
    return request
  }
  await host.reboot()
  await expectClosed()
  await host.sh('systemctl start nftables; systemctl reload nftables; systemctl restart docker')
  await expectClosed()
  const removal = await host.sh('systemctl stop docker.socket docker; dpkg --purge navstar')
  expect(removal).toContain('navstar-leftover.service keeps')
  await host.reboot()
  const request = await expectClosed()
  await host.sh('nft delete table ip navstar-boundary')
  await lan.router.sh(request)
})

test('a purged host leaves its cluster, and gets its own resolvers back', async () => {
  const [peer, host] = [lan.host(1), lan.host(3)]
  const listTunnels = () => peer.sh('bridge fdb show dev vtep1024')
  expect(await listTunnels()).toContain('dst 10.99.1.3 ')
  await host.sh(`docker rm -f web3; docker network create plain
      docker run -d --name outsider --network plain nginx; docker run -d --name bridged nginx
      dpkg --purge navstar`)
  for (const container of ['outsider', 'bridged'])
    expect(await host.sh(`docker exec ${container} ask-musl wiki.corp.example`)).toBe('192.0.2.7')
  await expect
    .poll(() => peer.sh('navstar nodes list'), POLL_OPTIONS)
    .toMatch(/10\.99\.1\.3\b.* left /)
  await expect.poll(listTunnels, POLL_OPTIONS).not.toContain('dst 10.99.1.3 ')
  expect(await host.sh('cat /etc/resolv.conf')).toBe('search corp.example\nnameserver 10.99.0.254')
  expect(
    await host.sh('docker network ls; ip link; nft list ruleset; ls -R /etc/firewalld'),
  ).not.toMatch(/navstar|vtep/i)
})

test('a host joins with the two files of the host that ran init', async () => {
  const [first, host] = [lan.host(1), lan.host(3)]
  await lan.install([host])
  for (const path of ['/etc/navstar/config.yaml', '/etc/navstar/keys.json'])
    await host.sh(`umask 077; cat >${path}`, await first.sh(`sed '/^ip:/s/1$/3/' ${path}`))
  // A script does not pause between these commands.
  await host.sh('systemctl restart navstar; navstar setup --yes')
  await expect.poll(() => host.sh(QUERY_DATABASE), POLL_OPTIONS).toBe('42')
  expect(await host.sh('docker exec outsider ask-musl db.navstar.internal')).toMatch(/^10\./)
  expect(await host.sh('ps -o comm= -p $(systemctl show --value -p MainPID navstar)')).toBe(
    'navstar',
  )
})
