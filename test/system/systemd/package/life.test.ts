/**
 * Tests a package's life cycle on one host with a real systemd. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test } from 'vitest'
import { seal } from '../../../../packaging/tree.ts'
import {
  type Fault,
  HANGING_READY_CHECK,
  makeDeb,
  makeTree,
} from '../../../../testbed/lan/releases.ts'
import { requireFeature } from '../../../feature.ts'
import { createTaggedCheckout } from '../../shell/release-fixture.ts'
import { PackageHost, SERVICES, TRAFFIC, WEB } from './package-host.ts'

const POLL_OPTIONS = { timeout: 60_000, interval: 200 } as const
const CONFIG = 'overlay-store: /var/lib/navstar/claims.db\n'
const MAIN_PID = 'systemctl show --value --property=MainPID navstar'
const ALL_THAT_WE_TOUCH = `
  ip -brief link; ip -4 route show table all; ip rule; nft list ruleset; bpftool cgroup show /sys/fs/cgroup
  cat /etc/resolv.conf; systemctl list-units --all --no-legend 'navstar*'
  find /etc /opt /run /sys/fs/bpf /usr/bin /usr/lib/systemd /usr/share/man /usr/share/*sh* /var/lib -maxdepth 4 -name '*navstar*'`

let host: PackageHost
let before: string

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  host ??= await PackageHost.create()
})
afterAll(() => host?.close())

const reload = (config: string) =>
  host.sh('cat >/etc/navstar/config.yaml; systemctl reload navstar', config)

test('a package serves a VIP and its name without any configuration', async () => {
  await host.powerCycle()
  before = await host.sh(ALL_THAT_WE_TOUCH)
  await host.sh(`dpkg --install '${await makeDeb(host.folder, '1.0')}'`)
  expect(await host.sh('navstar status')).toContain('ebpf')
  await host.sh('cat >/etc/navstar/services.yaml', SERVICES)
  await expect.poll(() => host.askWeb(), POLL_OPTIONS).toBe('hello')
  expect(await host.sh('curl -sSf http://127.0.0.1:62080/readyz')).toBe('{"isReady":true}')
  expect(await host.sh('curl -sSf http://127.0.0.1:62080/v1/openapi.json')).toContain('"3.1.0"')
  expect(await host.sh('curl -sSf http://127.0.0.1:62080/')).toContain('assets/')
  // The token is read from the admin socket.
  expect(await host.sh('navstar ui')).toMatch(/#token=\w{64}$/)
})

test('the package contains the manuals and a sample configuration that it accepts', async () => {
  await host.sh(`
    cd /opt/navstar/current
    ls README.md SECURITY.md CHANGELOG.md $(sed -n 's/^Documentation=file://p' units/*)
    navstar config check config.example.yaml`)
})

test('man and the shells find their files', async (ctx) => {
  await requireFeature(ctx, 'shells')
  expect(await host.sh('man navstar')).toContain('navstar host rollback')
  expect(await host.sh(`HOME=/tmp fish -c 'complete -C "navstar host rollb"'`)).toMatch(/^rollback/)
  expect(await host.sh("zsh -fc 'autoload compinit; compinit -D; echo $_comps[navstar]'")).toBe(
    '_navstar',
  )
  await host.sh("bash -c '. /usr/share/bash-completion/completions/navstar; complete -p navstar'")
})

test('the host resolves through navstar, even after a third party rewrites resolv.conf', async () => {
  await host.sh('cp /etc/resolv.conf /tmp; navstar setup --yes; cp /tmp/resolv.conf /etc')
  await expect.poll(() => host.sh('cat /etc/resolv.conf'), POLL_OPTIONS).toContain('198.51.100.1')
  expect(await host.sh(`getent ahostsv4 ${WEB}`)).toMatch(/^11\./)
})

test('the host uses its original resolvers while navstar-dns is stopped', async () => {
  const kept = () => host.sh('systemctl start navstar-resolvconf; cat /etc/resolv.conf')
  await host.sh('systemctl stop navstar-dns')
  await expect.poll(kept, POLL_OPTIONS).toBe(await host.sh('cat /tmp/resolv.conf'))
  await host.sh('systemctl start navstar-dns')
  await expect.poll(kept, POLL_OPTIONS).toContain('198.51.100.1')
})

test('the daemon can write only to its state directory', async () => {
  const folders =
    '/etc /opt/navstar /root /run /run/systemd/system /sys/fs/cgroup /tmp /usr /var/lib /var/lib/navstar'
  const writable = `nsenter --mount --target $(${MAIN_PID}) find ${folders} -maxdepth 0 -writable`
  expect(await host.sh(writable)).toBe('/var/lib/navstar')
  await host.sh('systemd-analyze security --threshold=40 navstar navstar-dns')
})

test('an invalid configuration leaves the daemon unchanged, and a valid one is applied', async () => {
  const pid = await host.sh(MAIN_PID)
  for (const mistake of ['dataplane: [', 'plain: ebpf', 'dataplane: fast', 'cluster-id: blue']) {
    await expect(reload(mistake), mistake).rejects.toThrow('navstar.service failed')
  }
  // These errors appear only when the daemon starts with the configuration.
  for (const [mistake, code] of [
    ['ip-detect: /bin/false', 'IP_DETECT_FAILED'],
    ['admin-listen: 127.0.0.1:8080', 'ADMIN_BIND_FAILED'],
    ['dns-listen: [10.0.0.5:8080]', 'listen on 10.0.0.5:8080'],
  ] as const) {
    await expect(reload(mistake), mistake).rejects.toThrow('navstar.service failed')
    await expect
      .poll(() => host.sh('journalctl --priority=warning --unit=navstar'), POLL_OPTIONS)
      .toContain(code)
  }
  await expect.poll(() => host.askWeb(), POLL_OPTIONS).toBe('hello')
  await reload(CONFIG)
  await expect.poll(() => host.sh('navstar host ready'), POLL_OPTIONS).toMatch(/ok +overlay/)
  expect(await host.sh(MAIN_PID)).toBe(pid)
})

test('an upgrade replaces daemon and DNS server, under clients on the host and in a container', async () => {
  await host.sh(`
    ip netns add box
    echo '{"cniVersion":"1.0.0","name":"dcos","type":"navstar-cni"}' | CNI_COMMAND=ADD CNI_CONTAINERID=box \\
      CNI_NETNS=/run/netns/box CNI_IFNAME=eth0 CNI_PATH=/ /opt/navstar/current/bin/navstar-cni >&2
    systemd-run --unit=client-host ${TRAFFIC} ${WEB} /tmp/host
    systemd-run --unit=client-box nsenter --net=/run/netns/box ${TRAFFIC} ${WEB} /tmp/box`)
  const output = await host.sh(`dpkg --install '${await makeDeb(host.folder, '2.0')}'`)
  expect(output).toMatch(/2.0 is running; checked: .*overlay services vip name/)
  expect(await host.versions()).toEqual(['2.0'])
})

test.for<readonly [string, Fault, string]>([
  [
    'whose DNS server does not start',
    ['units/navstar-dns.service', '--directory', '--wrong'],
    'does not start',
  ],
  [
    'that cannot read its tasks',
    ['units/navstar.service', ' agent ', ' agent --services-file /etc/passwd '],
    'fails checks that passed before: services',
  ],
])('a version %s is rolled back', async ([, fault, complaint]) => {
  const tree = await makeTree(host.folder, '3.0', fault)
  await expect(host.sh(`UPGRADE_SECONDS=2 '${tree}/install'`)).rejects.toThrow(complaint)
  expect(await host.versions()).toEqual(['2.0'])
  expect(await host.sh('ls /opt/navstar/versions')).toBe('1.0\n2.0')
})

test('an unverified version is rolled back when the installer is killed', async () => {
  await host.sh(
    `systemd-run --unit=installer '${await makeTree(host.folder, '3.0', HANGING_READY_CHECK)}/install'`,
  )
  await expect.poll(() => host.versions(), POLL_OPTIONS).toContain('3.0')
  await host.sh('systemctl kill --signal=KILL installer')
  await expect.poll(() => host.sh('ls /opt/navstar/versions'), POLL_OPTIONS).toBe('1.0\n2.0')
  expect(await host.versions()).toEqual(['2.0'])
})

test('rollback starts the previous version even though its package is gone', async () => {
  await host.sh('navstar host rollback')
  expect(await host.versions()).toEqual(['1.0'])
})

test.for(['host', 'box'])(
  'the client in %s saw no failure during the previous tests',
  async (place) => {
    const report = JSON.parse(await host.sh(`systemctl stop client-${place}; cat /tmp/${place}`))
    expect(report.failures).toEqual([])
    expect(report.answered).toBeGreaterThan(100)
  },
)

test('both units limit their memory', async () => {
  const show = (unit: string) => host.sh(`systemctl show --value --property=MemoryMax ${unit}`)
  expect(Number(await show('navstar'))).toBe(2 ** 31)
  expect(Number(await show('navstar-dns'))).toBe(2 ** 30)
})

test('the daemon pings the systemd watchdog', async () => {
  await host.sh(`
    mkdir /run/systemd/system/navstar.service.d
    printf '[Service]\\nWatchdogSec=8\\n' >/run/systemd/system/navstar.service.d/quick.conf
    systemctl daemon-reload; systemctl restart navstar; rm -r /run/systemd/system/navstar.service.d`)
  const fed = () => host.sh('systemctl show --value --property=WatchdogTimestampMonotonic navstar')
  const pid = await host.sh(MAIN_PID)
  await expect.poll(fed, POLL_OPTIONS).not.toBe(await fed())
  expect(await host.sh(`systemctl is-active navstar; ${MAIN_PID}`)).toBe(`active\n${pid}`)
})

test('a daemon with an invalid file starts with the last good configuration and reports it', async () => {
  await host.sh('echo "dataplain: ebpf" >/etc/navstar/config.yaml; systemctl restart navstar')
  expect(await host.sh('! navstar status')).toMatch(
    /overlay +current.*config +degraded .*unknown key 'dataplain'/s,
  )
})

test('removal keeps the state, and a purge leaves nothing', async () => {
  await host.sh('ip -netns box link delete eth0; ip netns delete box; dpkg --remove navstar')
  expect(await host.sh('ls /var/lib/navstar')).toContain('identity.pem')
  await host.sh('dpkg --purge navstar')
  expect(await host.sh(ALL_THAT_WE_TOUCH)).toBe(before)
})

test('the install.sh of a release refuses a changed package, and installs the signed one', async () => {
  const { packageVersion, dist, sh } = await createTaggedCheckout(`${host.folder}/release`, '4.0')
  const deb = `${dist}/navstar_${packageVersion}_$(dpkg --print-architecture).deb`
  await sh(`mv '${await makeDeb(host.folder, packageVersion)}' "${deb}"`)
  await seal(dist)
  await sh(`release sign v4.0 '${dist}'`)
  const changed = `cp -r '${dist}' /tmp/mirror; echo >>$(ls /tmp/mirror/*.deb)`
  await expect(host.sh(`${changed}; sh '${dist}/install.sh' --from /tmp/mirror`)).rejects.toThrow(
    'does not match its signed checksum',
  )
  expect(await host.sh(ALL_THAT_WE_TOUCH)).toBe(before)
  await host.sh(`sh '${dist}/install.sh'`)
  expect(await host.versions()).toEqual([packageVersion])
})
