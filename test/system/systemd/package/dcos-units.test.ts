/** Migrates a host whose systemd has units like those of DC/OS. The tests depend on their order. */
import { afterAll, beforeEach, expect, test } from 'vitest'
import { makeDeb } from '../../../../testbed/lan/releases.ts'
import { requireFeature } from '../../../feature.ts'
import { PackageHost, SERVICES } from './package-host.ts'

const POLL_OPTIONS = { timeout: 60_000, interval: 200 } as const
const UNITS = 'dcos-net.service dcos-net-watchdog.service'

/** As in DC/OS, each unit is a link, restarts for ever, and belongs to `dcos.target`. */
const INSTALL_DCOS = `
  mkdir -p /opt/mesosphere/etc /etc/systemd/system/dcos.target.wants
  echo '{"upstream_resolvers": ["10.0.0.1:53"]}' >/opt/mesosphere/etc/dcos-dns.json
  cat >/opt/mesosphere/dcos-net.service <<END
[Service]
Restart=always
KillSignal=SIGKILL
ExecStartPre=-/bin/ip link add minuteman up type bridge
ExecStartPre=-/bin/ip link add spartan up type bridge
ExecStartPre=-/bin/ip address add 198.51.100.1/32 dev spartan
ExecStart='${process.execPath}' '${import.meta.dirname}/dcos-net-main.ts'
END
  printf '[Service]\\nRestart=always\\nExecStart=/bin/sleep infinity\\n' >/opt/mesosphere/dcos-net-watchdog.service
  cd /etc/systemd/system
  for unit in ${UNITS}; do ln -s /opt/mesosphere/$unit .; ln -s ../$unit dcos.target.wants; done
  printf '[Install]\\nWantedBy=multi-user.target\\n' >dcos.target
  systemctl enable dcos.target`

const CONFIG = `
cluster-id: dcos
ip: 10.0.0.5
gossip-key-file: /etc/navstar/keys.json
gossip-seed: [10.0.0.5]
dns-upstream: [10.0.0.1]`

let host: PackageHost

beforeEach(async (ctx) => {
  for (const feature of ['root', 'nftables', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  host ??= await PackageHost.create()
})
afterAll(() => host?.close())

const readUnitStates = () => host.sh(`systemctl show --value --property=SubState ${UNITS} | xargs`)
const readDcosNetApi = () => host.sh('curl -sS http://127.0.0.1:62080/v1/version')

test('the package changes nothing next to dcos-net, even before that has started', async () => {
  const dump = 'ip -4 route show table all; nft list ruleset; cat /etc/resolv.conf; ss -Hlnu'
  await host.powerCycle()
  await host.sh(INSTALL_DCOS)
  const before = await host.sh(dump)
  await host.sh(`dpkg --install '${await makeDeb(host.folder, '1.0')}'`)
  await host.sh('cat >/etc/navstar/services.yaml', SERVICES)
  await host.sh("ls $(navstar status | grep -o '/opt.*dcos.md' || echo /missing)")
  for (const command of ['init', 'setup'])
    await expect(host.sh(`navstar ${command} --yes`)).rejects.toThrow('MIGRATION_NEEDED')
  expect(await host.sh(dump)).toBe(before)
  await host.sh('systemctl start dcos.target')
  await expect.poll(readDcosNetApi, POLL_OPTIONS).toBe('[]')
})

test('a step checks the configuration that it is about to apply', async () => {
  await host.sh('navstar cluster keys add --file /etc/navstar/keys.json')
  await host.sh('cat >/etc/navstar/config.yaml', CONFIG)
  await host.sh('navstar migrate observe; navstar migrate check')
  await host.sh(
    'cat >/etc/navstar/config.yaml',
    `${CONFIG.replace('10.0.0.1', '10.0.0.2')}\nmasters: zk://zk-1.zk:2181/mesos`,
  )
  expect(await host.sh('! navstar migrate serve --yes')).toMatch(
    /use addresses in masters.*add 10.0.0.1:53 to dns-upstream/s,
  )
  await host.sh('cat >/etc/navstar/config.yaml; navstar migrate serve --yes', CONFIG)
})

test('finish stops dcos-net and its watchdog, whose units stay active', async () => {
  await host.sh('navstar migrate finish --yes')
  expect(await readUnitStates()).toBe('exited exited')
  expect(await host.askWeb()).toBe('hello')
  await expect.poll(() => host.sh('ip link'), POLL_OPTIONS).not.toContain('minuteman')
})

test('Admin Router reads the API of dcos-net, and no other part', async () => {
  const proxy = (path: string) =>
    host.sh(`curl -sS --path-as-is -H 'Host: dcos.example' http://127.0.0.1:62080${path}`)
  expect(await proxy('/v1/nodes?_timestamp=1')).toContain('"private_ip":"10.0.0.5"')
  for (const path of ['/v1/config', '/v1/navstar/status', '/v1/hosts/../config'])
    expect(await proxy(path)).toContain('ADMIN_HOST_REFUSED')
})

test('after a reboot, dcos-net stays stopped and its firewall rule is back', async () => {
  await host.sh('rm /var/lib/navstar/migration.json; sync') // A new node has only the drop-ins.
  await host.powerCycle()
  await expect.poll(() => host.askWeb(), POLL_OPTIONS).toBe('hello')
  expect(await readUnitStates()).toBe('exited exited')
  expect(await host.sh('iptables -S FORWARD')).toContain('-A FORWARD -j ACCEPT')
  // With this query, DC/OS decides whether resolv.conf lists the local server.
  expect(await host.sh('dig +short +notcp @198.51.100.2 ready.spartan ANY')).toBe('127.0.0.1')
})

test('undo starts dcos-net and its watchdog again', async () => {
  await host.sh('navstar migrate undo --yes')
  await expect.poll(readDcosNetApi, POLL_OPTIONS).toBe('[]')
  expect(await readUnitStates()).toBe('running running')
  expect(await host.askWeb()).toBe('hello')
})

test('a serving node recovers its phase from the kernel if the state file is damaged', async () => {
  await host.sh(': >/var/lib/navstar/migration.json; systemctl restart navstar')
  expect(await host.sh('navstar migrate status || true')).toMatch(/this node +handover/)
})

test('dcos-net is not stopped while the daemon cannot reload', async () => {
  await host.sh('systemctl reload navstar; rm /etc/navstar/keys.json')
  await expect(host.sh('navstar migrate finish --yes')).rejects.toThrow('keys.json')
  expect(await readUnitStates()).toBe('running running')
})
