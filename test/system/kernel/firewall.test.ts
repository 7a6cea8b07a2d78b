/**
 * Tests that navstar's traffic passes third-party firewalls, whose other behaviour is unchanged.
 */
import { join } from 'node:path'
import { expect, onTestFinished, type TestContext, test } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { type ExecCommand, execCommand } from '../../../src/base/exec.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { checkFirewalls } from '../../../src/doctor/doctor.ts'
import { FirewallSync, startFirewall } from '../../../src/firewall/firewall.ts'
import type { BackendRecord, BackendRecordKey } from '../../../src/model/backend.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../src/model/vip.ts'
import { addBridgedNamespace } from '../../../testbed/network/bridged-namespace.ts'
import { ipIn, removeNamespaces } from '../../../testbed/network/ip-command.ts'
import { ip, port, record } from '../../l4lb/records.ts'
import { cidr, networkOf } from '../../overlay/cluster.ts'
import { freshNamespace } from './fresh-namespace.ts'

/** The real Docker, ufw and firewalld run in `test/system/systemd/cluster/tutorial.test.ts`. */
const IPTABLES_VARIANTS = ['nft', 'legacy'] as const

/** A firewall that drops by default, and whose operator has also blocked port 25. */
const RULES = '*filter\n:FORWARD DROP [0:0]\n-A FORWARD -p tcp --dport 25 -j DROP\nCOMMIT\n'

/** The host's links, leading to a container, an external host and a VIP client. */
const LINKS = ['m-red', 'eth0', 'lan'] as const
const OUTSIDE = ['10.2.0.2', 'fd02::2'] as const
const CONTAINER = ['10.1.0.2', 'fd01::2'] as const
/** A local backend behind a third-party bridge. */
const BACKEND = '10.3.0.2'
/** A named VIP of each family, and a VIP defined by address. */
const VIPS = ['11.0.0.1', 'fd01:c::1', '10.9.9.9'] as const

const TRANSLATION = `table inet vips { chain c { type nat hook prerouting priority -110;
  ip daddr { 11.0.0.1, 10.9.9.9 } dnat ip to 10.2.0.2; ip6 daddr fd01:c::1 dnat ip6 to fd02::2; }; }`

/** Policy routing may use the bit that navstar reserves in the connection mark. */
const MARK_PACKETS =
  'table inet marks { chain c { type filter hook prerouting priority -150; meta mark set 0x1000; }; }'

test.for(IPTABLES_VARIANTS)('overlay networks and VIPs pass iptables-%s', async (variant, ctx) => {
  const { on, reach, namespace } = await openHost(ctx)
  const commands = [`iptables-${variant}`, `ip6tables-${variant}`]
  const load = async () => {
    for (const command of commands) await on(`${command}-restore`, [], RULES)
  }
  const list = async () => {
    const texts = commands.map((command) => on(`${command}-save`, ['-t', 'filter']))
    const all = [on('nft', ['list', 'ruleset']), ...texts]
    return (await Promise.all(all))
      .join('')
      .replaceAll(/^#.*|\[\d+:\d+\]|packets.*?bytes \d+/gm, '')
  }
  await load()
  const before = await list()
  for (const to of OUTSIDE) expect(await reach('m-red', to)).toBe(false)
  for (const { verdict } of await checkFirewalls(on)) expect(verdict).toBe('warn')

  const backends = new Table<BackendRecordKey, BackendRecord>()
  const backend = record({ address: ip(BACKEND), port: port(80), nodeIp: ip('10.2.0.1') })
  backends.replace(new Map([[backend.key, backend]]))
  const networks = new Table<NetworkName, Network>()
  const services = new Table<ServiceKey, Service>()
  const vips = VIPS.map((address) => serviceOf(address))
  services.replace(new Map(vips.map((vip) => [serviceKeyOf(vip), vip])))
  const red = networkOf('red', ['10.1.0.0/16 24'])
  networks.replace(new Map([[red.name, red]]))
  const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
  onTestFinished(() => scope.close())
  await startFirewall(
    withHealth({ clock: systemClock, random: systemRandom, log: silentLog, scope }),
    {
      networks,
      services,
      backends,
      vipRanges: [cidr('11.0.0.0/8'), cidr('fd01:c::/64')],
      bridges: ['m-'],
      nodeIp: () => undefined,
      resolver: { tracked: [], untracked: [] },
      host: { namespace, run: on },
    },
  )
  const passes = async () => {
    const ways = [...OUTSIDE.map((to) => reach('m-red', to)), ...VIPS.map((to) => reach('lan', to))]
    return (await Promise.all([...ways, reach('eth0', BACKEND)])).every((isOpen) => isOpen)
  }
  await expect.poll(passes, POLL_OPTIONS).toBe(true)
  const diagnoses = await checkFirewalls(on)
  expect(diagnoses.map(({ verdict }) => verdict)).toEqual(diagnoses.map(() => 'pass'))

  // Unrelated forwarding, inbound traffic to containers and blocked ports must be unaffected.
  await on('nft', [MARK_PACKETS])
  const lost = [...OUTSIDE, ...CONTAINER].map((to) => reach('lan', to))
  lost.push(reach('m-red', OUTSIDE[0], 25))
  expect(await Promise.all(lost)).toEqual(lost.map(() => false))
  await on('nft', ['delete table inet marks'])

  await load() // As a Docker restart or a firewall’s reload would.
  await expect.poll(passes, POLL_OPTIONS).toBe(true)

  networks.replace(new Map())
  backends.replace(new Map())
  services.replace(new Map())
  await expect.poll(list, POLL_OPTIONS).not.toMatch(/NAVSTAR(?!-LOCAL)/)
  await scope.close()
  await on(process.execPath, [join(import.meta.dirname, 'firewall-reset-main.ts')])
  expect(await list()).toBe(before)
})

const DENY_ALL = {
  iptables: ['INPUT', 'FORWARD', 'OUTPUT'].flatMap((chain) => [
    `iptables -P ${chain} DROP; ip6tables -P ${chain} DROP; ip6tables -A ${chain} -p icmpv6 -j ACCEPT`,
  ]),
  nft: ['input', 'forward', 'output'].map(
    (hook) =>
      `nft 'table inet f { chain c${hook} { type filter hook ${hook} priority 0; policy drop; meta l4proto icmpv6 accept; }; }'`,
  ),
}

test.for(['iptables', 'nft'] as const)(
  'containers reach only the resolver and backends through a firewall that denies all, with %s',
  async (syntax, ctx) => {
    const { on, reach, namespace } = await openHost(ctx)
    await on('ip', ['route', 'add', 'default', 'via', OUTSIDE[0]]) // This makes eth0 an uplink.
    await on('ip', ['address', 'add', '198.51.100.1/32', 'dev', 'lo'])
    await on('ip', ['address', 'add', '11.9.9.9/32', 'dev', 'lo'])
    await on('sh', ['-ec', DENY_ALL[syntax].join('\n')])
    const endpoint = (address: string, number: number) =>
      ({ address: ip(address), port: port(number), protocol: 'tcp' }) as const
    const services = new Table<ServiceKey, Service>()
    const remote = OUTSIDE.map((address, index) => ({
      ...serviceOf(VIPS[index] ?? ''),
      backends: [{ ...endpoint(address, 8080), weight: 1 }],
    }))
    services.replace(new Map(remote.map((vip) => [serviceKeyOf(vip), vip])))
    const backends = new Table<BackendRecordKey, BackendRecord>()
    const onHost = record({ ...endpoint('10.2.0.1', 31_000), nodeIp: ip('10.2.0.1') })
    backends.replace(new Map([[onHost.key, onHost]]))
    const scope = new Scope((error) => ctx.onTestFailed(() => console.error(error)))
    onTestFinished(() => scope.close())
    await startFirewall(
      withHealth({ clock: systemClock, random: systemRandom, log: silentLog, scope }),
      {
        services,
        backends,
        vipRanges: [cidr('11.0.0.0/8')],
        bridges: ['m-'],
        nodeIp: () => ip('10.2.0.1'),
        resolver: { tracked: [endpoint('fd03::1', 53)], untracked: [endpoint('198.51.100.1', 53)] },
        host: { namespace, run: on },
      },
    )
    type Target = readonly [address: string, port: number]
    const reachAll = (link: string, targets: readonly Target[]) =>
      Promise.all(targets.map(([address, number]) => reach(link, address, number)))
    // A socket hook connects directly to the backend, so the firewall sees no VIP.
    const open: Target[] = [
      ...OUTSIDE.map((address) => [address, 8080] as const),
      ['10.2.0.1', 31_000],
      ['198.51.100.1', 53],
      ['fd03::1', 53],
    ]
    await expect.poll(() => reachAll('lan', open), POLL_OPTIONS).toEqual(open.map(() => true))
    const closed = [...open.map(([address]) => address), '11.9.9.9'].map((to) => [to, 22] as const)
    expect(await reachAll('lan', closed)).toEqual(closed.map(() => false))
    expect(await reach('eth0', '10.2.0.1', 31_000)).toBe(false)

    backends.replace(new Map())
    await expect.poll(() => reach('lan', '10.2.0.1', 31_000), POLL_OPTIONS).toBe(false)
  },
)

test('a firewall that drops only some forwarded packets gets no rules', async (ctx) => {
  const { nftables, path } = await freshNamespace(ctx, 'nftables')
  const on = runIn(path)
  await on('nft', [
    'table inet a { chain i { type filter hook input priority 0; tcp dport 25 drop; }; }',
  ])
  await on('nft', [
    'table inet b { chain f { type filter hook forward priority 0; ct state invalid drop; }; }',
  ])
  const needs = () => ({
    isComplete: true,
    bridges: ['m-'],
    vipRanges: [cidr('11.0.0.0/8')],
    endpoints: [],
  })
  const target = new FirewallSync({ nftables, inputs: needs, run: on })
  await target.observe()
  expect(target.plan()).toEqual([])
  const [diagnosis] = await checkFirewalls(on)
  expect(diagnosis).toMatchObject({ verdict: 'pass', found: 'dropped by no firewall' })
})

const POLL_OPTIONS = { interval: 50, timeout: 15_000 } as const

/** Creates a host that forwards between its links. */
async function openHost(ctx: TestContext) {
  const { path } = await freshNamespace(ctx, 'nftables')
  const name = path.replace('/run/netns/', '')
  const on = runIn(path)
  await on('sysctl', ['-qw', 'net.ipv4.ip_forward=1', 'net.ipv6.conf.all.forwarding=1'])
  await on('nft', [TRANSLATION])
  for (const [index, bridge] of LINKS.entries()) {
    const [v4, v6] = [`10.${index + 1}.0`, `fd0${index + 1}:`]
    await ipIn(name, [
      `link add name ${bridge} type bridge`,
      `link set ${bridge} up`,
      `address add ${v4}.1/24 dev ${bridge}`,
      `address add ${v6}:1/64 dev ${bridge} nodad`,
    ])
    const namespace = `${name}-${bridge}`
    onTestFinished(() => removeNamespaces([namespace]))
    await addBridgedNamespace({
      namespace,
      bridge: [name, bridge],
      port: `p${index}`,
      addresses: [`${v4}.2/24`, `${v6}:2/64`],
      gateways: [`${v4}.1`, `${v6}:1`],
    })
  }
  /** No server is listening, so a refused connection counts as reachable. */
  const reach = async (link: string, to: string, number = 80): Promise<boolean> => {
    const connect = `exec 2>&1; timeout 0.5 bash -c '</dev/tcp/${to}/${number}'; true`
    const said = await execCommand('ip', ['netns', 'exec', `${name}-${link}`, 'sh', '-c', connect])
    return said.includes('Connection refused')
  }
  return { on, reach, namespace: path }
}

function runIn(path: string): ExecCommand {
  return (command, args, input) =>
    execCommand('nsenter', [`--net=${path}`, command, ...args], input)
}

function serviceOf(address: string): Service {
  return { address: ip(address), port: port(80), protocol: 'tcp', backends: [] }
}
