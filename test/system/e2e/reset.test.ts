/**
 * Tests `navstar host support-bundle` and `navstar host reset` on a host that uses every available feature.
 */
import { existsSync } from 'node:fs'
import { mkdir, readFile, stat, symlink, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { navstar as navstarHere } from '../../cli/run-navstar.ts'
import { requireFeature } from '../../feature.ts'
import { openCluster, type TestCluster } from './cluster.ts'
import { addForeign, readForeign } from './tampering.ts'

const POLL_OPTIONS = { timeout: 20_000, interval: 200 }

/** Third-party objects that resemble navstar's. */
const FOREIGN = `
iptables -P FORWARD DROP
ip link add m-foreign type bridge
ip rule add from 9.9.0.0/16 lookup 42 priority 9999
ip route add blackhole 9.9.0.0/16 table 42
`

/** Excludes link-local IPv6, which the kernel configures asynchronously. */
const KERNEL_STATE = `
nft -s list ruleset; tc qdisc; ip -o link | cut -d: -f2
for family in -4 -6; do ip $family rule; ip $family route show table all | grep -v -e fe80 -e ff00; done
`

/** The tests share one host and depend on their order. */
describe('a host', () => {
  let cluster: TestCluster | undefined
  let opening: Promise<{ host: ClusterHost; before: unknown }> | undefined
  const open = async (ctx: TestContext) => {
    for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
    opening ??= openCluster({ containers: 1, dataplane: 'ebpf' }).then(async (opened) => {
      cluster = opened
      const { host } = opened
      await addForeign(host)
      await host.run(['sh', '-ec', FOREIGN])
      const before = await stateOf(host)
      await useEverything(host)
      return { host, before }
    })
    return opening
  }
  afterAll(() => cluster?.close())

  it('creates a support bundle without secrets', async (ctx) => {
    const { host } = await open(ctx)
    const identity = await readFile(join(host.statePath, 'identity.pem'), 'utf8')
    const keys = await readFile(fileOf(host, 'keys.json'), 'utf8')
    const leaks = `leaked: planted-token planted-password http://a:planted@b ${keys} ${identity}`
    await writeFile(join(host.statePath, 'dns/dns.log'), leaks)
    await writeFile(join(host.statePath, 'unknown'), 'planted-in-a-new-file')
    await symlink(fileOf(host, 'config.yaml'), join(host.statePath, 'dns.log'))
    const read = await bundle(host, 'up.tar.gz')
    const all = await read('*')
    const secrets = `${keys}${identity}`.match(/[\w+/]{40,}/g) ?? []
    expect(secrets).toHaveLength(2)
    expect(['planted', ...secrets].filter((secret) => all.includes(secret))).toEqual([])
    expect(await read('state/dns/dns.log')).toContain('leaked: (hidden)')
    expect(await read('api/vips.json')).toContain('web.marathon')
    expect(await read('kernel/navstar.json')).toContain('table inet navstar-overlay')
    const missing = (await read('missing.txt')).match(/(?<=^not collected: )(?!journal)[^:]+/gm)
    expect(missing).toEqual(['state/dns.log'])
  })

  it('rejects a reset while its daemon runs', async (ctx) => {
    const { host } = await open(ctx)
    for (const wrong of ['--admin-listen=127.0.0.1:1', '--state-directory=/nonexistent']) {
      await expect(navstar(host, ['host', 'reset', '--yes', wrong])).rejects.toThrow(
        'DAEMON_RUNNING',
      )
    }
  })

  it('creates a support bundle without a daemon and with an invalid configuration', async (ctx) => {
    const { host } = await open(ctx)
    await host.killDaemon()
    await writeFile(fileOf(host, 'config.yaml'), '\ndataplane: planted-by-mistake', { flag: 'a' })
    const read = await bundle(host, 'down.tar.gz')
    expect(await read('missing.txt')).toContain('not collected: api/status.json')
    expect(await read('config-problems.json')).toMatch(/config\.yaml:\d+"/)
    expect(await read('plan.json')).toContain('desired')
  })

  it('is restored to its original state by a reset, which continues after a failure', async (ctx) => {
    const { host, before } = await open(ctx)
    const used = await stateOf(host)
    const preview = host.run(
      navstarCommand('host', 'reset', '--config', fileOf(host, 'config.yaml')),
    )
    await expect(preview).rejects.toThrow(/ended with 1: .*would remove link vtep1024/s)
    expect(await stateOf(host)).toEqual(used)

    // Make the first removal fail, and hide the machine's tools so that the reset cannot use them.
    const tools = fileOf(host, 'tools')
    const link = 'ln -s $(which dirname readlink flock iptables-nft-save) "$0"'
    await execCommand('sh', ['-ec', `mkdir "$0"; ${link}`, tools])
    const failing = navstar(host, ['host', 'reset', '--yes'], [`PATH=${tools}`])
    await expect(failing).rejects.toThrow(/exit 1: warning: .*dataplane.*FIREWALL_REFUSED/s)
    const rest = await navstar(host, ['host', 'reset', '--yes'])
    expect(rest).toBe('removed chain NAVSTAR of iptables-nft\n')
    expect(await stateOf(host)).toEqual(before)
    expect(await navstar(host, ['host', 'reset', '--yes'])).toBe('Nothing to remove.\n')
  })
})

async function useEverything(host: ClusterHost): Promise<void> {
  const networks = [{ name: 'dcos', subnets: ['9.0.0.0/16/24', 'fd01:b::/64/80'] }]
  await writeFile(fileOf(host, 'networks.json'), JSON.stringify(networks))
  await mkdir(fileOf(host, 'private'))
  await writeFile(fileOf(host, 'private/one'), `/run/netns/${host.sandbox.container(1)}`)
  await navstarHere('cluster', 'keys', 'add', '--file', fileOf(host, 'keys.json'))
  await writeFile(fileOf(host, 'token'), 'dcos:planted-token', { mode: 0o600 })
  const config = [
    `state-directory: ${host.statePath}`,
    `bpf-pin-directory: ${host.sandbox.pinDirectory}`,
    'bpf-namespaces: host', // The isolated container then gets a table.
    `cgroup: ${host.sandbox.cgroup}`,
    `namespace-directory: ${fileOf(host, 'private')}`,
    `cluster-id: blue\ngossip-key-file: ${fileOf(host, 'keys.json')}`,
    `mesos-token: ${fileOf(host, 'token')}`,
    'mesos-credential: user:planted-password # was planted-before',
    'masters: zk://user:planted-digest@127.0.0.1:1/mesos',
  ]
  await writeFile(fileOf(host, 'config.yaml'), config.join('\n'), { mode: 0o600 })
  await host.startDaemon('--config', fileOf(host, 'config.yaml'), ...host.overlay.daemonOptions)
  await expect.poll(() => host.run(['ip', 'link']), POLL_OPTIONS).toContain('m-dcos')
  await host.overlay.attach('dcos', ['/web:80'])
  await host.waitFor('/v1/navstar/vips', (text) => text.includes('"served"'))
  await expect.poll(() => host.run(['nft', 'list', 'tables'], 1), POLL_OPTIONS).toContain('navstar')
  await expect.poll(() => host.run(['iptables', '-S']), POLL_OPTIONS).toContain('NAVSTAR')
}

async function stateOf(host: ClusterHost): Promise<object> {
  return {
    host: await host.run(['sh', '-c', KERNEL_STATE]),
    container: await host.run(['sh', '-c', KERNEL_STATE], 1),
    foreign: await readForeign(host),
    hasPins: existsSync(host.sandbox.pinDirectory),
    programs: await execCommand('bpftool', ['cgroup', 'show', host.sandbox.cgroup]),
    dnsSockets: await host.run(['ss', '-Hlun', 'sport = 53']),
  }
}

/** Creates a support bundle and returns a function that reads files from it. */
async function bundle(host: ClusterHost, name: string): Promise<(path: string) => Promise<string>> {
  const output = fileOf(host, name)
  await navstar(host, ['host', 'support-bundle', '--output', output])
  expect((await stat(output)).mode & 0o777).toBe(0o600)
  return (path) => execCommand('tar', ['-xzOf', output, '--wildcards', `*/${path}`])
}

function navstar(host: ClusterHost, args: string[], environment: string[] = []): Promise<string> {
  const command = navstarCommand(...args, '--config', fileOf(host, 'config.yaml'))
  return execCommand('nsenter', [
    `--net=${host.sandbox.namespacePath}`,
    'env',
    ...environment,
    ...command,
  ])
}

function fileOf(host: ClusterHost, name: string): string {
  return join(dirname(host.statePath), name)
}
