/** Fails each reconciler of h2 in turn, and reads the cause on h1. The tests depend on their order. */
import type { ChildProcess } from 'node:child_process'
import { mkdir, rename, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, beforeEach, expect, test, vi } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { PROBLEM_CODES, PROBLEMS, type ProblemCode } from '../../../src/base/problem-codes.ts'
import { type DnsServerStatus, sendControl } from '../../../src/dns/server/client.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const WITHIN_15_S = { timeout: 15_000, interval: 250 }
const OVERVIEW = '/v1/navstar/cluster'
const DENY = 'chain inet wall forward { type filter hook forward priority 0; policy drop; }'

let owned: OwnedSandbox | undefined
let observer: ClusterHost
let host: ClusterHost
const owners: ChildProcess[] = []
const pathOf = (name: string) => join(owned?.sandbox.stateDirectory ?? '', name)
const sh = (script: string) => host.run(['sh', '-ec', script])
const runOnObserver = (...args: string[]) =>
  observer.run(['sh', '-c', '"$@"; echo exit $?', 'sh', ...navstarCommand(...args)])
const inject = (fault: string) => writeFile(pathOf(`faults/${fault}`), '')
const untilHealthy = () =>
  observer.waitFor(OVERVIEW, (text) => JSON.parse(text).verdict.state === 'ok', 60_000)

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
  if (owned !== undefined) return
  owned = await createSandbox(`p${process.pid.toString(36)}`)
  const { sandbox } = owned
  const cluster = await Cluster.open({
    sandbox,
    hosts: 2,
    backendsPerHost: 1,
    containersPerHost: 2,
    dataplane: 'nftables',
  })
  observer = cluster.host('h1')
  host = cluster.host('h2')
  for (const name of ['faults', 'namespaces']) await mkdir(pathOf(name))
  await cluster.startDaemon(observer, { followsMasters: false })
  vi.stubEnv('ADDON_FAULTS', pathOf('faults'))
  vi.stubEnv('NODE_OPTIONS', `--import ${join(import.meta.dirname, 'addon-faults-main.ts')}`)
  const flags = ['--overlay-fast-path', 'on', '--namespace-directory', pathOf('namespaces')]
  flags.push('--publish-ports', '80', '--floating-addresses', '10.99.0.200')
  await cluster.startDaemon(host, { followsMasters: false, flags })
  vi.unstubAllEnvs()
  await host.overlay.attachEmpty('dcos', 'first')
  await untilHealthy()
}, 120_000)
afterAll(() => owned?.close())

/** Replaces an nftables table with one that only its owner may change, as firewalld's is. */
function seize(table: string, { content = '', namespace = host.sandbox.namespace } = {}): void {
  const owner = spawnOnHost(host.sandbox, ['nft', '-i'], { namespace, stdio: 'capture' })
  owner.stdin?.write(
    `add table ${table}; delete table ${table}; add table ${table} { flags owner; }; ${content}\n`,
  )
  owners.push(owner)
}

interface Fault {
  readonly cause: string
  start(): unknown
  stop?(): unknown
}

const FAULTS: Partial<Record<ProblemCode, Fault>> = {
  DATAPLANE_SYNC_FAILED: { cause: '(EPERM|not permitted)', start: () => seize('inet navstar') },
  POLICY_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => seize('inet navstar-overlay'),
  },
  PORT_SECURITY_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => seize('bridge navstar-ports'),
  },
  DNS_ADDRESS_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => seize('inet navstar-dns'),
  },
  INGRESS_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => seize('inet navstar-ingress'),
  },
  FLOATING_SYNC_FAILED: { cause: 'ENOMEM', start: () => inject('neighbours') },
  MARK_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () =>
      seize('inet navstar-firewall', {
        content: `add table inet other; add ${DENY.replace('wall', 'other')}`,
      }),
    stop: () => sh('nft delete table inet other'),
  },
  FIREWALL_SYNC_FAILED: {
    cause: 'table inet wall',
    start: () => seize('inet wall', { content: `add ${DENY}` }),
  },
  // The policies need the client filter, so the daemon never calls this machine's own firewalld.
  FIREWALLD_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () =>
      seize('inet navstar-clients', {
        content:
          'add table inet firewalld { flags owner; }; add chain inet firewalld filter_FORWARD_POLICIES',
      }),
  },
  CLIENT_FILTER_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => seize('inet navstar-clients'),
  },
  NAMESPACE_SYNC_FAILED: {
    cause: '(EPERM|not permitted)',
    start: () => {
      const namespace = host.sandbox.container(2)
      seize('inet navstar', { namespace })
      return writeFile(pathOf('namespaces/box'), `/run/netns/${namespace}`)
    },
    stop: () => rm(pathOf('namespaces/box')),
  },
  DNS_SYNC_FAILED: {
    cause: 'ENOTDIR',
    start: async () => {
      const directory = join(host.statePath, 'dns')
      const { pid } = await sendControl<DnsServerStatus>(directory, 'status')
      await rename(directory, pathOf('dns'))
      await writeFile(directory, '')
      process.kill(pid, 'SIGKILL')
    },
    stop: () => rm(join(host.statePath, 'dns')),
  },
  FAST_PATH_SYNC_FAILED: {
    cause: 'ENOMEM',
    start: () => inject('tcx').then(() => host.overlay.attachEmpty('dcos', 'second')),
  },
  HAIRPIN_SYNC_FAILED: {
    cause: 'ENOMEM',
    start: async () => {
      await inject('hairpin')
      await sh('ip link add port master c0 type veth')
      const ports = [{ port: 8080, hostPort: 31_000, vips: ['/mapped:80'] }]
      await host.launch({
        name: 'mapped',
        network: 'bridge',
        addresses: [host.addresses.container(1).ip],
        ports,
      })
    },
  },
  TUNNEL_SYNC_FAILED: {
    cause: 'UDP port 64000',
    start: async () => {
      host.signalDaemon('SIGSTOP')
      await sh('ip link delete vtep1024; ip link add other up type vxlan external dstport 64000')
      host.signalDaemon('SIGCONT')
    },
    stop: () => sh('ip link delete other'),
  },
}

test('the plan has every table, and it loads into an empty namespace like their listing', async () => {
  const { ruleset } = JSON.parse((await host.ask('/v1/navstar/plan')) ?? '')
  const listing = await sh('nft list ruleset')
  const tablesOf = (text: string) => text.match(/^table \w+ navstar\S*/gm)?.sort()
  expect(tablesOf(ruleset)).toEqual(tablesOf(listing))
  expect(listing).toContain('navstar-ports')
  expect(listing).not.toContain('invalid type')
  for (const script of [ruleset, listing])
    await execCommand('unshare', ['--net', 'sh', '-c', 'cat | nft -f -'], script)
})

// Encryption cannot be turned off again, so `systemd/cluster/ingress.test.ts` tests its failure.
test.for(PROBLEM_CODES.filter((code) => /(?<!ENCRYPTION)_SYNC_FAILED$/.test(code)))(
  'another host names the cause of %s within 15 s',
  async (code) => {
    const { cause, start, stop } = FAULTS[code] ?? expect.fail('this reconciler has no fault yet')
    const title = `${PROBLEMS[code].summary} on host ${host.ip}`
    await start()
    try {
      await expect.poll(() => observer.ask(OVERVIEW), WITHIN_15_S).toContain(title)
      expect(await runOnObserver('status', '--cluster')).toMatch(
        new RegExp(`${title}.*\n.*${cause}[^]*exit 1`),
      )
      expect(await host.ask('/metrics')).toContain(`navstar_daemon_problems{code="${code}"`)
      if (PROBLEMS[code].blocks) expect(await host.ask('/readyz')).toBeUndefined()
    } finally {
      for (const owner of owners.splice(0)) owner.kill()
      await stop?.()
      await sh(`rm -f ${pathOf('faults')}/*`)
    }
  },
)

test('the problems end with their causes', async () => {
  await untilHealthy()
  await expect.poll(() => host.navstar('check')).toContain('OK')
})

test('the loss of the accept rules or of the marks in a host firewall is a repair', async () => {
  await sh(`nft 'add table inet wall; add ${DENY}'`)
  for (const [object, edit, repair] of [
    ['chain inet wall NAVSTAR', 'flush', 'the accept rules'],
    ['table inet navstar-firewall', 'delete', 'the connection marks'],
  ] as const) {
    await vi.waitFor(() => sh(`nft ${edit} ${object}`), WITHIN_15_S)
    await expect.poll(() => observer.ask(OVERVIEW), WITHIN_15_S).toContain(repair)
  }
  await sh('nft delete table inet wall')
})

test('one repair is an event, and recurring repairs are a problem', async () => {
  const edit = () =>
    observer.run(['nft', 'add table inet navstar-overlay; delete table inet navstar-overlay'])
  await edit()
  await expect
    .poll(() => host.ask(OVERVIEW), WITHIN_15_S)
    .toContain(`repaired on host ${observer.ip}`)
  expect(await host.navstar('status', '--cluster')).toContain('all is well')
  await expect
    .poll(() => edit().then(() => host.ask(OVERVIEW)), { ...WITHIN_15_S, timeout: 30_000 })
    .toContain(PROBLEMS.REPAIRS_RECURRING.summary)
  expect(await runOnObserver('doctor')).toMatch(/warn +daemon, drift: .*repeatedly/)
})
