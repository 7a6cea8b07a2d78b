/**
 * Tests `navstar host resolver` and `navstar setup` on a host with a real systemd, with each program
 * that can manage resolv.conf and with several resolver clients.
 */
import { join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import { dnsmasqCommand } from '../../../testbed/lan/dnsmasq.ts'
import { bootSystemd, type SystemdHost } from '../../../testbed/lan/systemd-host.ts'
import { requireFeature } from '../../feature.ts'

const NAVSTAR = join(import.meta.dirname, '../../../navstar')
const POLL_OPTIONS = { timeout: 60_000, interval: 200 }

/**
 * The LAN resolver returns this address for every name, whereas navstar knows that the VIP does not
 * exist. The name's trailing dot disables search domains.
 */
const LAN_ANSWER = '192.0.2.7'
const VIP = 'nobody.l4lb.thisdcos.directory.'
const OUTSIDE = 'outside.example.'
/** Only the resolver of the link `vpn0` has this answer. */
const VPN = { name: 'wiki.vpn.example.', answer: '192.0.2.8' } as const

const C_LIBRARIES = [['ask-glibc'], ['ask-musl']] as const
/** The last client resolves over D-Bus. */
const ON_HOST = [...C_LIBRARIES, ['resolvectl', 'query', '--legend=no']] as const
/** Containers share the host's /etc/resolv.conf, as under Docker and Mesos. */
const IN_CONTAINER = C_LIBRARIES.map((client) => ['ip', 'netns', 'exec', 'container', ...client])

const DIG = ['dig', '+short', '@198.51.100.1'] as const
const DIG_IN_CONTAINER = ['ip', 'netns', 'exec', 'container', ...DIG] as const

/** The tests share one host and depend on their order. */
describe('a host', () => {
  let booting: Promise<SystemdHost> | undefined
  const open = async (ctx: TestContext): Promise<TestHost> => {
    for (const feature of ['root', 'nftables', 'systemd'] as const)
      await requireFeature(ctx, feature)
    booting ??= bootSystemd().then(async (host) => {
      await host.run('sh', ['-e'], `${LAN}${CONFIGURE}`)
      return host
    })
    return testHost(await booting)
  }
  afterAll(async () => (await booting?.catch(() => undefined))?.close())

  it('keeps its own resolvers while navstar is not responding', async (ctx) => {
    const { on, navstar, files, lease } = await open(ctx)
    await lease('10.7.0.1')
    await on('sh', ['-e'], NETWORK_MANAGER)
    const before = await files()
    const shown = await navstar()
    for (const file of ['resolved.conf.d', 'NetworkManager', 'dhclient', 'search corp.example']) {
      expect(shown).toContain(file)
    }
    await expect(navstar('check')).rejects.toThrow('exit 1')
    await expect(navstar('install')).rejects.toThrow('DNS_TIMEOUT')
    expect(await files()).toEqual(before)
  })

  it('resolves through navstar with systemd-resolved and NetworkManager, and reverts on --undo', async (ctx) => {
    const { on, navstar, files, lease, ask } = await open(ctx)
    const before = await files()
    expect(await ask(VIP)).toEqual([LAN_ANSWER, LAN_ANSWER, LAN_ANSWER])
    await on('systemd-run', ['--unit=navstar', '--property=ExitType=cgroup', ...DAEMON])
    const log = () => on('journalctl', ['--unit=navstar', '--output=cat'])
    await expect.poll(log, POLL_OPTIONS).toContain('navstar is running')
    await on('sh', ['-e'], VPN_RESOLVER)
    await expect.poll(() => navstar('install'), POLL_OPTIONS).toContain('a container’s position')
    expect(await ask(VPN.name, [...ON_HOST, ...IN_CONTAINER])).toEqual(Array(5).fill(VPN.answer))
    await navstar('check')
    const managerLog = await on('journalctl', ['--unit=NetworkManager', '--output=cat'])
    expect(managerLog).toMatch(/\(nvcheck\d+\): new Veth device/)
    expect(managerLog).not.toMatch(/\(nvcheck\d+\): state change/)
    expect(await navstar('install')).not.toContain('wrote')
    const isServed = async () => {
      expect(await ask(VIP)).toEqual(['', '', ''])
      expect(await ask(OUTSIDE)).toEqual([LAN_ANSWER, LAN_ANSWER, LAN_ANSWER])
    }
    const inContainer = async () => [
      ...(await ask(VIP, IN_CONTAINER)),
      ...(await ask(OUTSIDE, IN_CONTAINER)),
    ]
    expect(await inContainer()).toEqual(['', '', LAN_ANSWER, LAN_ANSWER])
    const dig = 'netns exec container dig +short @fd01:d::c633:6401 ready.spartan'
    expect(await on('ip', dig.split(' '))).toBe('127.0.0.1\n')
    await isServed()

    // systemd-resolved refuses or rewrites these names. Only containers get past it.
    await on('sh', ['-ec', 'echo 127.0.1.1 node.corp.example >>/etc/hosts'])
    const askNavstar = (name: string) => ask(name, [DIG_IN_CONTAINER, DIG])
    await expect.poll(() => askNavstar('intranet.'), POLL_OPTIONS).toEqual([LAN_ANSWER, ''])
    expect(await askNavstar('node.corp.example.')).toEqual([LAN_ANSWER, '127.0.1.1'])

    await on('resolvectl', ['revert', 'navstar-dns'])
    await expect(navstar('check')).rejects.toThrow('exit 1')

    // A reboot removes the link.
    await on('ip', ['link', 'delete', 'navstar-dns'])
    await navstar('repair')
    await expect.poll(isServed, POLL_OPTIONS).toBeUndefined()

    await lease('10.7.0.2')
    await on('sh', ['-ec', CONNECT])
    await expect.poll(isServed, POLL_OPTIONS).toBeUndefined()

    // Every upgrade of Debian's package does this.
    await on('ln', ['-sf', '../run/systemd/resolve/stub-resolv.conf', '/etc/resolv.conf'])
    await navstar('check')
    await isServed()
    expect(await navstar('install')).toContain('wrote /etc/resolv.conf')

    await navstar('uninstall')
    expect(await files()).toEqual(before)
    expect(await on('ip', ['link'])).not.toContain('navstar-dns')
    await expect(navstar('check')).rejects.toThrow('exit 1')
    expect(await ask(VIP)).toEqual([LAN_ANSWER, LAN_ANSWER, LAN_ANSWER])
  })

  it('allows for the resolv.conf that dockerd chose at its start', async (ctx) => {
    const { on, navstar, files } = await open(ctx)
    const startDockerd = () => on('sh', ['-ec', 'echo 1 >/run/docker.pid'])
    const before = await files()
    await on('systemctl', ['reset-failed', 'systemd-resolved'])
    await startDockerd()
    expect(await navstar('install')).toContain('not from a container: Docker’s default bridge')
    await startDockerd()
    expect(await navstar('uninstall')).toContain('systemctl restart docker')
    const named = await on('sed', ['-n', 's/^nameserver //p', '/etc/resolv.conf'])
    expect(named).toBe(`${'127.0.0.53\n'.repeat(3)}10.7.0.2\n`)
    await on('rm', ['/run/docker.pid'])
    await navstar('uninstall')
    expect(await files()).toEqual(before)
  })

  it.for(OWNERS)(
    'resolves through navstar with only %s, and reverts on --undo',
    async (owner, ctx) => {
      const [, start, renew] = owner
      const { on, navstar, lease, ask } = await open(ctx)
      await on('systemctl', ['stop', 'NetworkManager', 'systemd-resolved'])
      await on('sh', ['-ec', 'rm /etc/resolv.conf; touch /etc/resolv.conf'])
      await lease('10.7.0.1')
      await on('sh', ['-ec', start])
      const named = () => on('sed', ['-n', 's/^nameserver //p', '/etc/resolv.conf'])
      await expect.poll(named, POLL_OPTIONS).toBe('10.7.0.1\n')
      await navstar('install')
      expect(await named()).toBe('198.51.100.1\n198.51.100.2\n198.51.100.3\n')

      await lease('10.7.0.2')
      await on('sh', ['-ec', renew])
      await navstar('check')
      await expect
        .poll(() => ask(OUTSIDE, C_LIBRARIES), POLL_OPTIONS)
        .toEqual([LAN_ANSWER, LAN_ANSWER])
      expect(await ask(VIP, C_LIBRARIES)).toEqual(['', ''])
      await navstar('uninstall')
      await expect.poll(named, POLL_OPTIONS).toBe('10.7.0.2\n')
    },
  )

  it('shares port 53 with a server on all addresses that forwards to resolv.conf', async (ctx) => {
    const { on, navstar, ask } = await open(ctx)
    await on('sh', ['-e'], LOCAL_DNSMASQ)
    await navstar('install')
    await expect
      .poll(() => ask('printer.lan.', IN_CONTAINER), POLL_OPTIONS)
      .toEqual(['192.0.2.9', '192.0.2.9'])
    expect(await ask(OUTSIDE, IN_CONTAINER)).toEqual([LAN_ANSWER, LAN_ANSWER])
    const overTcp = 'netns exec container dig +short +tcp @198.51.100.1 ready.spartan'
    expect(await on('ip', overTcp.split(' '))).toBe('127.0.0.1\n')
    await navstar('uninstall')
    await on('sh', ['-ec', 'systemctl stop local-dnsmasq; sed -i /127.0.0.1/d /etc/resolv.conf'])
  })

  it('keeps its own resolvers if the server is not its own, or containers cannot reach it', async (ctx) => {
    const { on, navstar, files } = await open(ctx)
    const before = await files()
    await expect(navstar('install', '--state-directory=/tmp')).rejects.toThrow(
      'is not the navstar-dns',
    )
    await on('nft', ['-f', '-'], DENY_VETH)
    await expect(navstar('install')).rejects.toThrow('a container does not resolve')
    await on('nft', ['delete table inet deny'])
    expect(await files()).toEqual(before)
  })

  it('writes resolv.conf in place if it is a mount point, as in a container', async (ctx) => {
    const { on, navstar } = await open(ctx)
    const text = 'search a.example b.example\nnameserver 10.7.0.2\noptions ndots:2 timeout:7\n'
    await on('tee', ['/tmp/mounted'], text)
    await on('mount', ['--bind', '/tmp/mounted', '/etc/resolv.conf'])
    await navstar('install')
    const written = await on('cat', ['/tmp/mounted'])
    expect(written.split('\n').slice(1)).toEqual([
      'search a.example b.example',
      ...['nameserver 198.51.100.1', 'nameserver 198.51.100.2', 'nameserver 198.51.100.3'],
      ...['options ndots:2 timeout:7', ''],
    ])
    await navstar('uninstall')
    expect(await on('cat', ['/tmp/mounted'])).toBe(text)
    await on('umount', ['/etc/resolv.conf'])
  })

  it('is set up for its Mesos agent, stays so, and is restored by setup --undo', async (ctx) => {
    const { on, navstar, files } = await open(ctx)
    const setup = (...flags: string[]) => on(NAVSTAR, ['setup', ...flags])
    const agent = (property: string) => on('systemctl', ['show', '-P', property, 'mesos-slave'])
    await on('sh', ['-e'], AGENT)
    const [before, pid] = [await files(), await agent('MainPID')]
    const shown = await on('sh', ['-c', '"$0" setup; [ $? = 1 ]', NAVSTAR])
    await navstar('repair')
    expect(await files()).toEqual(before)

    const written = await setup('--yes')
    expect(written.match(/(?<=^wrote ).*/gm)).toEqual(shown.match(/(?<=^would write )[^:\n]*/gm))
    expect(written).toContain('systemctl restart mesos-slave')
    expect(await agent('Environment')).toContain('MESOS_NETWORK_CNI_CONFIG_DIR=/etc/navstar/cni')
    expect(await agent('MainPID')).toBe(pid)
    expect(await on('ls', ['/etc/navstar/cni'])).toBe('dcos.conf\ndcos6.conf\nmesos-bridge.conf\n')

    expect(await navstar('repair')).toBe('')
    await on('cp', ['/etc/resolv.conf.before-navstar', '/etc/resolv.conf'])
    expect(await navstar('repair')).toBe('wrote /etc/resolv.conf\n')

    await on('sh', ['-e'], AGENT_WITH_DIRECTORIES)
    expect(await setup('--yes')).toContain('/etc/cni/a/navstar-cni\nwrote /etc/cni/c/dcos.conf')
    await on(NAVSTAR, ['host', 'cni', 'install', '--list'])
    await on('sh', ['-ec', 'systemctl stop mesos-slave; rm /etc/agent.env'])
    await setup('--undo', '--config=/nonexistent')
    expect(await files()).toEqual(before)
    expect(await setup('--undo')).toBe('Nothing to undo.\n')

    await setup('--yes', '--config-directory=/etc/cni/c', '--binary-directory=/etc/cni/a')
    expect(await on(NAVSTAR, ['host', 'cni', 'sync'])).toContain('for the Mesos agent')
    expect(await agent('Environment')).not.toContain('MESOS_NETWORK_CNI')
    await setup('--undo')
  })

  it('keeps its own resolvers if navstar gets no answer where they gave a negative one', async (ctx) => {
    const { on, navstar, lease } = await open(ctx)
    await on('sh', ['-e'], ISOLATED_RESOLVER)
    await expect(navstar('install')).rejects.toThrow('no longer gets an answer for')
    await on('sh', ['-ec', 'nft delete table inet deny; systemctl stop isolated-dnsmasq'])
    await lease('10.7.0.2')
  })

  it('repairs DNS with --keep while the daemon is down', async (ctx) => {
    const { on, navstar, ask } = await open(ctx)
    await navstar('install')
    // Only the daemon ends; navstar-dns keeps running.
    await on('sh', ['-e'], STOP_DAEMON)
    await on('nft', ['-f', '-'], RELOADED_FIREWALL)
    await on('sh', ['-ec', 'echo nameserver 10.9.0.1 >/etc/new; mv /etc/new /etc/resolv.conf'])
    expect(await navstar('repair')).toContain('restored table inet navstar-dns')
    expect(await ask('new.example.', [DIG, DIG_IN_CONTAINER])).toEqual([VPN.answer, VPN.answer])
    await on('nft', ['delete table inet reloaded'])
    await navstar('uninstall')
  })

  it('reverts to its own resolvers when navstar stops, and removes the addresses on --undo', async (ctx) => {
    const { on, navstar } = await open(ctx)
    const before = await on('cat', ['/etc/resolv.conf'])
    await navstar('install')
    await on('systemctl', ['stop', 'navstar'])
    const routes = () => on('ip', ['route', 'show', 'table', 'local', 'protocol', '120'])
    expect(await routes()).toContain('198.51.100.3')
    await expect(navstar('install')).rejects.toThrow('DNS_TIMEOUT')
    expect(await on('cat', ['/etc/resolv.conf'])).toBe(before)
    await navstar('uninstall')
    expect(await routes()).toBe('')
    expect(await on('nft', ['list', 'tables'])).not.toContain('navstar-dns')
  })
})

interface TestHost {
  readonly on: SystemdHost['run']
  /** Runs `navstar host resolver`, and confirms a change. */
  navstar(...flags: readonly string[]): Promise<string>
  /** Returns the address that each client resolves the name to, or an empty string. */
  ask(name: string, clients?: readonly (readonly string[])[]): Promise<readonly string[]>
  /** Returns all resolver configuration files with their content and owner. */
  files(): Promise<readonly string[]>
  /** Makes DHCP advertise this resolver, and stops all other resolvers. */
  lease(resolver: string): Promise<unknown>
}

function testHost({ run: on }: SystemdHost): TestHost {
  return {
    on,
    navstar: (verb = 'show', ...flags) =>
      on(NAVSTAR, ['host', 'resolver', verb, ...flags, ...(verb === 'install' ? ['--yes'] : [])]),
    ask: (name, clients = ON_HOST) =>
      Promise.all(
        clients.map(async ([command = '', ...args]) => {
          const text = await on(command, [...args, name]).catch(() => '')
          return /\d+\.\d+\.\d+\.\d+/.exec(text)?.[0] ?? ''
        }),
      ),
    files: async () => (await on('sh', ['-e'], FILES)).split('\n'),
    lease: (resolver) => on('sh', ['-e'], `resolver=${resolver}\n${DNSMASQ}`),
  }
}

const DHCLIENT = 'dhclient -1 -lf /tmp/dhclient eth0'
const CONNECT = 'nmcli device set eth0 managed yes; nmcli connection up lan'
/** The programs that manage /etc/resolv.conf, with commands to start them and renew the lease. */
const OWNERS = [
  // Otherwise NetworkManager would call the `resolvconf` that belongs to systemd-resolved.
  ['NetworkManager', `rm /sbin/resolvconf; systemctl start NetworkManager; ${CONNECT}`, CONNECT],
  ['dhclient', DHCLIENT, DHCLIENT],
] as const
const NO_TASKS = ['--mesos', 'none', '--docker-host', 'none', '--services-file', 'none']
const DAEMON = [NAVSTAR, 'agent', ...NO_TASKS, '--dataplane', 'nftables']

const CONFIGURE =
  'echo overlay-store: /tmp/claims.db | install -D /dev/stdin /etc/navstar/config.yaml'

/**
 * A stub agent: only its unit and flags matter. test/system/mesos/cluster.test.ts uses a real one.
 */
const AGENT = `
cat >/etc/systemd/system/mesos-slave.service <<'X'
[Service]
Type=exec
EnvironmentFile=-/etc/agent.env
ExecStart=sh -c 'sleep infinity; exit' mesos-slave $FLAGS
X
systemctl start mesos-slave
mkdir -p /etc/cni/c
echo '{"name":"other","type":"bridge"}' >/etc/cni/c/other.conf
`

const AGENT_WITH_DIRECTORIES = `
echo FLAGS=--network_cni_plugins_dir=/etc/cni/a:/etc/cni/b >/etc/agent.env
echo MESOS_NETWORK_CNI_CONFIG_DIR=/etc/cni/c >>/etc/agent.env
systemctl restart mesos-slave
`

/** A network with its DHCP server and resolver behind eth0, a VPN, and a container behind a bridge. */
const LAN = `
ip link add c0 type bridge
ip address add 10.8.0.1/24 dev c0
ip address add fd08::1/64 dev c0 nodad
ip link set c0 up
ip netns add container
ip link add c1 master c0 type veth peer name eth0 netns container
ip link set c1 up
ip -n container address add 10.8.0.2/24 dev eth0
ip -n container address add fd08::2/64 dev eth0 nodad
ip -n container link set eth0 up
ip -n container route add default via 10.8.0.1
ip -n container route add ::/0 via fd08::1
ip netns add lan
ip link add eth0 type veth peer name lan netns lan
ip -n lan address add 10.7.0.1/24 dev lan
ip -n lan address add 10.7.0.2/24 dev lan
ip -n lan link set lan up
ip link add vpn0 type veth peer name vpn netns lan
ip address add 10.9.0.2/24 dev vpn0
ip link set vpn0 up
ip -n lan address add 10.9.0.1/24 dev vpn
ip -n lan link set vpn up
`

/** The lease is long, because an automatic renewal would rewrite resolv.conf during a later test. */
const DNSMASQ = `
systemctl stop dnsmasq 2>/dev/null || true
${dnsmasqCommand('dnsmasq', 'lan')} --no-resolv --no-hosts --address=/#/${LAN_ANSWER} --address=/#/2001:db8::7 \
  --bind-interfaces --listen-address=$resolver --dhcp-authoritative --no-ping --dhcp-leasefile=/tmp/leases \
  --dhcp-range=10.7.0.50,10.7.0.99,1h --dhcp-option=option:dns-server,$resolver \
  --dhcp-option=option:domain-name,corp.example
`

const VPN_RESOLVER = `
${dnsmasqCommand('vpn-dnsmasq', 'lan')} --no-resolv --no-hosts --address=/#/${VPN.answer} --address=/#/2001:db8::8 \
  --bind-interfaces --listen-address=10.9.0.1
resolvectl domain vpn0 '~vpn.example'
resolvectl dns vpn0 10.9.0.1
`

/** dnsmasq with its defaults: it binds the wildcard address, and reads its upstreams from resolv.conf. */
const LOCAL_DNSMASQ = `
sed -i '1i nameserver 127.0.0.1' /etc/resolv.conf
${dnsmasqCommand('local-dnsmasq')} --host-record=printer.lan,192.0.2.9
`

/** It rejects after navstar's own firewall rules, and has no drop policy that navstar would open. */
const DENY_VETH = `table inet deny {
  chain input { type filter hook input priority 10; iifname "nvcheck*" reject; }
}`

/** A resolver that knows no name. The firewall rejects queries to navstar for `example.com`. */
const ISOLATED_RESOLVER = `
systemctl stop dnsmasq
${dnsmasqCommand('isolated-dnsmasq', 'lan')} --no-resolv --no-hosts --address=/#/ --bind-interfaces --listen-address=10.7.0.2
nft -f - <<'X'
table inet deny {
  chain output { type filter hook output priority 0; ip daddr 198.51.100.0/30 udp dport 53 @th,168,56 0x6578616d706c65 reject; }
}
X
`

const STOP_DAEMON = `
pid=$(systemctl show -P MainPID navstar)
kill $pid
tail --pid=$pid --sleep-interval=0.1 -f /dev/null
`

const RELOADED_FIREWALL = `flush ruleset
table inet reloaded {
  chain input { type filter hook input priority 0; policy drop; iif lo accept; iifname { "eth0", "vpn0" } accept; }
}`

const NETWORK_MANAGER = `
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
systemctl start systemd-resolved NetworkManager
nmcli connection add type ethernet ifname eth0 con-name lan ipv4.method auto ipv6.method disabled
${CONNECT} || { journalctl --lines=60 --unit=NetworkManager --unit=dnsmasq >&2; exit 1; }
`

const FILES = `
cd /etc
mkdir -p cni navstar /opt/cni
find resolv.conf* systemd NetworkManager/conf.d dhcp cni navstar /opt/cni ! -type d -printf '%p %l %u %m ' \
  -exec sh -c 'md5sum <"$1"' - {} \\;
`
