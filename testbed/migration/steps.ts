/** The steps of the migration test, in order. After each one, no request may have failed. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import type { ClusterHost } from '../host/cluster-host.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import {
  DcosCluster,
  type DcosOptions,
  LITERAL_VIP,
  type LoadReport,
  shell,
} from './dcos-cluster.ts'

export interface Stage {
  readonly dcos: DcosCluster
  readonly load: (command: string) => Promise<LoadReport>
  readonly master: ClusterHost
  readonly h2: ClusterHost
  readonly h3: ClusterHost
}

/** Prints the kernel's network configuration, without counters and timers. */
const DUMP_KERNEL = `printf 'link\\naddress\\nroute show table all\\nrule\\nneighbour show nud permanent\\n' | ip -batch -
  nft --stateless list ruleset 2>/dev/null; ipvsadm --save -n || true; cat /proc/sys/net/ipv4/ip_local_reserved_ports`
const POLL_MS = 1000
const TIMEOUT_MS = 240_000

/** Repeats a script until its output matches. */
async function awaitOutput(host: ClusterHost, script: string, pattern: RegExp): Promise<void> {
  for (const startMs = performance.now(); ; await sleep(POLL_MS)) {
    const output = await shell(host, script).catch(String)
    if (pattern.test(output) || performance.now() - startMs > TIMEOUT_MS)
      return assert.match(output, pattern)
  }
}

async function migrate(
  { dcos }: Stage,
  host: ClusterHost,
  verb: string,
  phase: string,
): Promise<void> {
  assert.match(
    await dcos.navstar(host, `migrate ${verb} --yes`),
    new RegExp(`this node +${phase}:.*exit 0$`, 's'),
  )
}

let nextSourcePort = 6000

/** Opens a connection to a VIP, and returns true if the stand-in has translated it. */
async function isVipServedByDcosNet({ dcos }: Stage, host: ClusterHost): Promise<boolean> {
  const port = nextSourcePort++
  await shell(
    host,
    `curl -sm 20 --noproxy '*' --local-port ${port} http://${LITERAL_VIP}/ || [ $? = 1 ]`,
  )
  const find = dcos.hasIpvs
    ? `grep '^TCP \\w* ${port.toString(16).toUpperCase()} ' /proc/net/ip_vs_conn || true`
    : `nft list set inet stand-in translated | grep -w ${port} || true`
  return (await shell(host, find)) !== ''
}

async function isDnsServedByDcosNet(host: ClusterHost): Promise<boolean> {
  return (await shell(host, 'dig +short stand-in.spartan @198.51.100.3')) !== ''
}

/** Starts the cluster, and the load once the stand-ins have found each other. */
export async function openStage(sandbox: Sandbox, options: DcosOptions): Promise<Stage> {
  const dcos = await DcosCluster.open(sandbox, options)
  const { cluster, hasIpvs } = dcos
  for (const host of cluster.hosts) {
    const script = `${hasIpvs ? 'ipvsadm --save -n' : 'nft list ruleset'} | grep -o '9.0...2:' | sort -u | xargs`
    await awaitOutput(host, script, /^9.0.2.2: 9.0.3.2:\n/)
  }
  const [master, h2, h3] = [cluster.host('h1'), cluster.host('h2'), cluster.host('h3')]
  return { dcos, load: dcos.startLoad(), master, h2, h3 }
}

/** Runs a step, and returns the numbers of requests so far. @throws Error if any request has failed */
export async function runStep(stage: Stage, name: string): Promise<LoadReport['counts']> {
  await STEPS[name]?.(stage)
  const { counts, failures } = await stage.load('report')
  assert.deepEqual(failures, [])
  return counts
}

/** These hosts have no systemd, so the test stops the stand-in. The systemd suite covers the units. */
async function stopAndFinish(stage: Stage, host: ClusterHost): Promise<void> {
  assert.match(
    await stage.dcos.navstar(host, 'migrate finish --yes'),
    /MIGRATION_INCOMPLETE.*Stop dcos-net/s,
  )
  await stage.dcos.stopDcosNet(host)
  await migrate(stage, host, 'finish', 'finished')
}

export const STEPS: Readonly<Record<string, (stage: Stage) => Promise<void>>> = {
  async 'navstar changes nothing until it serves, and does not serve while it differs'(stage) {
    const { dcos, load, master, h2 } = stage
    assert.deepEqual((await load('open')).failures, [], 'the control: requests without navstar')
    const dumpKernel = async () => new Set((await shell(h2, DUMP_KERNEL)).split('\n'))
    const before = await dumpKernel()
    await dcos.configure(master, { 'dns-listen': undefined, 'dns-allow': ['10.99.0.0/24'] })
    await dcos.configure(h2, { 'vip-allow': undefined })
    await Promise.all([dcos.startNavstar(master), dcos.startNavstar(h2)])
    assert.match(
      await dcos.navstar(h2, 'status'),
      /programs nothing; see \S+migrate-from-dcos.md\nexit 1$/,
    )
    await migrate(stage, h2, 'observe', 'observe')
    const [refusal, ofMaster] = await Promise.all([
      dcos.navstar(h2, 'migrate serve --yes'),
      dcos.navstar(master, 'migrate check'),
    ])
    assert.match(ofMaster, /BLOCKS +setup +dns-listen .* 127.0.0.1, 10.99.0.1:/)
    assert.match(ofMaster, /BLOCKS +setup +dns-allow .* list 9.0.0.0\/8 and all/)
    assert.match(refusal, /BLOCKS +node +10.99.0.3 /)
    assert.match(refusal, /BLOCKS +backend +9.0.3.2:7000 /)
    assert.match(refusal, /BLOCKS +vip-allow +1.2.3.4:80 .*vip-allow: \[1.2.3.4\/32\]/)
    assert.match(refusal, /BLOCKS +name +web.marathon.mesos /)
    assert.match(refusal, /note +node +10.99.0.9 .*MIGRATION_REFUSED.*exit 1$/s)
    assert.deepEqual([...before.symmetricDifference(await dumpKernel())], [])
  },

  async 'a node serves new connections, and its open ones stay with dcos-net'(stage) {
    const { dcos, load, h2, h3 } = stage
    for (const host of dcos.cluster.hosts) await dcos.configure(host)
    await dcos.startNavstar(h3)
    for (const host of dcos.cluster.hosts) await migrate(stage, host, 'observe', 'observe')
    await load('reuse_ports')
    await migrate(stage, h2, 'serve', 'serve')
    await load('reuse_ports')
    await load('open')
    assert.equal(await isVipServedByDcosNet(stage, h2), false)
    assert.equal(await isDnsServedByDcosNet(h2), true)
    assert.match(
      await dcos.navstar(h2, 'migrate finish --yes'),
      /not serving yet: 10.99.0.*exit 1$/s,
    )
    // The entries of the reset connections must have expired before the node goes back.
    if (dcos.hasIpvs)
      await awaitOutput(h2, `grep -c '^TCP \\w* 138. .* CLOSE ' /proc/net/ip_vs_conn || true`, /^0/)
    await load('report')
    await load('close_reused')
  },

  async 'a serving node goes back to dcos-net'(stage) {
    await migrate(stage, stage.h2, 'undo', 'observe')
    assert.equal(await isVipServedByDcosNet(stage, stage.h2), true)
  },

  async 'all nodes serve, and take over DNS while dcos-net still runs'(stage) {
    const { dcos, load, master, h2 } = stage
    for (const host of dcos.cluster.hosts) await migrate(stage, host, 'serve', 'serve')
    await load('open')
    await load('open_dns')
    for (const host of [master, h2]) {
      await migrate(stage, host, 'finish', 'handover')
      assert.equal(await isDnsServedByDcosNet(host), false)
    }
  },

  async 'a node does not go back while dcos-net is down on another'({ dcos, load, master, h2 }) {
    await load('close_dns')
    await dcos.stopDcosNet(master)
    assert.match(await dcos.navstar(h2, 'migrate undo --yes'), /BLOCKS +node +10.99.0.1 .*exit 1$/s)
    await dcos.startDcosNet(master)
  },

  async 'dcos-net stops node by node, and navstar adopts its VXLAN device and ports'(stage) {
    const { load, master, h2, h3 } = stage
    for (const host of [h3, master, h2]) {
      const [index] = (await shell(host, 'ip link show vtep1024')).split(':')
      await stopAndFinish(stage, host)
      assert.match(
        await shell(host, 'ip -details link show vtep1024'),
        new RegExp(`^${index}:.* mtu 1420 .*local ${host.ip} .*nolearning.*alias navstar`, 's'),
      )
      // The connections from h2 to h3 must outlive their IPVS destinations.
      if (stage.dcos.hasIpvs)
        assert.doesNotMatch(await shell(h2, 'ipvsadm --save -n'), /9\.0\.3\.2/)
      await load('report')
    }
    const countStandard = (text: string) => text.match(/10\.99\.0\.\d:62501/g)?.length ?? 0
    await h3.waitFor(
      '/v1/navstar/nodes',
      (text) => countStandard(text) >= 3 && !text.includes(':62502'),
      TIMEOUT_MS,
    )
  },

  async 'a finished node goes back, but not further while dcos-net is stopped elsewhere'(stage) {
    const { dcos, h3 } = stage
    await migrate(stage, h3, 'undo', 'handover')
    await dcos.startDcosNet(h3)
    assert.doesNotMatch(await shell(h3, 'ip link show vtep1024'), /alias navstar/)
    assert.match(await shell(h3, 'ip rule'), /32765:\sfrom 9.0.0.0\/8 lookup 42/)
    assert.match(
      await dcos.navstar(h3, 'migrate undo --yes'),
      /dcos-net is stopped on 10.99.0.*exit 1$/s,
    )
    await stopAndFinish(stage, h3)
  },

  async 'the kernel objects of dcos-net are removed once they are idle'({ dcos, load, h2 }) {
    assert.match(await shell(h2, 'ip route show table local'), /local 11\.\S+ dev minuteman/)
    await load('close')
    await load('open')
    for (const host of dcos.cluster.hosts) {
      await awaitOutput(host, 'grep -c minuteman /proc/net/dev || true', /^0/)
      const rest = await shell(
        host,
        `${dcos.hasIpvs ? 'ipvsadm --save -n; ipset list -name; iptables-save;' : ''} ip rule; nft list tables; ip route show table all`,
      )
      assert.doesNotMatch(
        rest,
        /wlc|Minuteman|dcos-l4lb|32765|via 44.128.0.9|navstar-migration|local (11\.|fd01:c:)/,
      )
    }
    await h2.waitFor('/v1/navstar/health', (text) => JSON.parse(text).state === 'ok', TIMEOUT_MS)
  },
}
