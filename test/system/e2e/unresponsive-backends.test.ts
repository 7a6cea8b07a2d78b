/**
 * Tests how hosts detect unresponsive backends and share failure reports while Mesos still reports
 * the tasks as running. `timing/link-down.test.ts` measures the detection time on one host.
 */
import { stat } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { VipBackendView } from '../../../src/api/routes/vips.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import { backendAddresses, untilServed } from '../../../testbed/cluster/convergence.ts'
import { openControl } from '../../../testbed/control/control-socket.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { collectOutput, firstLine, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { ConnectionStream } from '../../../testbed/load/connection-stream.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { COMMANDS, runAllCommands } from './demo-commands.ts'
import { setContainerLink, shownBackends, untilShown } from './shown-backends.ts'

const DATAPLANES = ['ebpf', 'nftables'] as const
/** The backend on h3. */
const ENDPOINT = '172.31.3.11:8080'

/** Runs before conntrack sees a reply. */
const HOOK = 'type filter hook prerouting priority raw;'
/** Matches every connection attempt to a backend, including probes. */
const SYN = 'tcp dport 8080 tcp flags syn'

/** The tests share three hosts and depend on their order. h1 and h3 use eBPF; h2 uses nftables. */
describe('a cluster under constant connection load', () => {
  let owned: OwnedSandbox | undefined
  let opening: Promise<Cluster> | undefined
  const streams: ConnectionStream[] = []
  const open = async (ctx: TestContext): Promise<Cluster> => {
    for (const feature of ['root', ...DATAPLANES] as const) await requireFeature(ctx, feature)
    opening ??= createSandbox(`c${process.pid.toString(36)}`).then((sandbox) => {
      owned = sandbox
      return startCluster(sandbox)
    })
    return opening
  }
  afterAll(async () => {
    await opening?.catch(() => undefined) // The test that opened it has already failed.
    for (const stream of streams) await stream.stop()
    await owned?.close()
  })
  const connect = async (host: ClusterHost): Promise<void> => {
    const stream = ConnectionStream.start(host.sandbox, { url: await urlOf(host), perSecond: 100 })
    streams.push(stream)
    expect(await stream.until((load) => load.since(0).length > 0, 20_000)).toBe(true)
  }

  it("probes a backend on all hosts after one host's failure report, and restores it later", async (ctx) => {
    const cluster = await open(ctx)
    const [first, second, victim] = [cluster.host('h1'), cluster.host('h2'), cluster.host('h3')]
    await connect(first)
    await setContainerLink(victim, 1, 'down')
    await untilShown(first, ({ address, state }) => address !== ENDPOINT || state === 'inactive')
    const isOut = ({ address, state, reason }: VipBackendView) =>
      address !== ENDPOINT ||
      (state === 'inactive' && reason === 'it answers neither this node nor its peers')
    await untilShown(second, isOut) // This host has no clients.
    await setContainerLink(victim, 1, 'up')
    for (const host of [first, second]) await untilShown(host, ({ state }) => state === 'active')
  })

  it('ejects a backend only on hosts whose own connections time out', async (ctx) => {
    const cluster = await open(ctx)
    const [first, bad] = [cluster.host('h1'), cluster.host('h2')]
    await connect(bad)
    await nft(bad, `add table inet cable; add chain inet cable in { ${HOOK} }`)
    await nft(bad, 'add rule inet cable in ip saddr 172.31.3.11 tcp flags & syn == syn drop')
    await untilShown(bad, ({ address, state }) => address !== ENDPOINT || state === 'inactive')
    const reason = 'it answers this node, but peers report failures'
    await untilShown(first, (backend) => backend.address !== ENDPOINT || backend.reason === reason)
    const states = (await shownBackends(first)).map(({ state }) => state)
    expect(new Set(states)).toEqual(new Set(['active']))
    await nft(bad, 'delete table inet cable')
    await untilShown(bad, ({ state }) => state === 'active')
  })

  it('ejects no backend when the links of all backends are down', async (ctx) => {
    const { hosts } = await open(ctx)
    await Promise.all(hosts.map((host) => setContainerLink(host, 1, 'down')))
    const isKept = ({ address, state, reason }: VipBackendView) =>
      address.startsWith('[') ||
      (state === 'active' && reason.endsWith('but most other backends fail too'))
    for (const host of hosts.slice(0, 2)) await untilShown(host, isKept)
    await Promise.all(hosts.map((host) => setContainerLink(host, 1, 'up')))
    for (const host of hosts) await untilShown(host, ({ reason }) => reason === 'it is healthy')
  })

  it("terminates open connections when the backend's host dies, but not when only its daemon does", async (ctx) => {
    const cluster = await open(ctx)
    const [first, second, victim] = [cluster.host('h1'), cluster.host('h2'), cluster.host('h3')]
    for (const stream of streams) await stream.stop()
    const { ip } = victim.addresses.container(1)
    const ports = [{ port: 8080, vips: ['/lone:80'] }]
    await victim.launch({ name: 'lone', network: 'container', addresses: [ip], ports })
    const clients = await Promise.all([first, second].map(openConnection))

    const asking = [first, second].map((host) => `ip saddr ${host.ip} ${SYN} counter;`)
    await nft(victim, `table inet asked { chain in { ${HOOK} ${asking.join(' ')} }; }`)
    await victim.killDaemon()
    const counts = async () => {
      const rules = await nft(victim, 'list table inet asked')
      return [...rules.matchAll(/packets (\d+)/g)].map(([, count]) => Number(count))
    }
    // Each host probes twice in a row before it terminates connections.
    const haveAsked = async () => (await counts()).every((count) => count >= 2)
    await expect.poll(haveAsked, { interval: 50, timeout: 60_000 }).toBe(true)
    expect(clients.map(({ exitCode }) => exitCode)).toEqual([null, null])

    const ended = clients.map(collectOutput)
    await cluster.kill('h3') // TCP alone would time out after about 15 minutes.
    // A service keeps its last backend, so the connections end once a replacement runs.
    const addresses = [first.addresses.container(1).ip]
    await first.launch({ name: 'lone', network: 'container', addresses, ports })
    await Promise.all(ended)
  })

  it("runs the demo's control scripts and rejects invalid commands", async (ctx) => {
    const cluster = await open(ctx)
    const { sandbox } = owned ?? expect.fail()
    const { stateDirectory } = sandbox
    const control = await openControl(cluster, sandbox, () => undefined)
    expect(await runAllCommands(stateDirectory)).toEqual(COMMANDS.map(([, answer]) => answer))
    await control.close()
    expect(await execCommand(join(stateDirectory, 'h4'), ['hostname', '-I'])).toContain('10.99.0.4')
    const key = await stat(join(stateDirectory, 'cluster.key'))
    expect(key.mode & 0o777).toBe(0o600)
  })
})

async function startCluster({ sandbox }: OwnedSandbox): Promise<Cluster> {
  const cluster = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 1, dataplane: 'auto' })
  await cluster.host('h2').setDataplane('nftables')
  await cluster.startDaemons()
  const { running } = cluster
  if ((await untilServed(running, backendAddresses(running), 60_000)) === undefined) {
    throw new Error('the daemons do not serve all backends')
  }
  return cluster
}

async function urlOf(host: ClusterHost): Promise<string> {
  const { vips } = JSON.parse(await host.waitFor('/v1/navstar/vips')) as {
    vips: readonly { readonly address: string }[]
  }
  return `http://${vips.find(({ address }) => address.startsWith('11.'))?.address}/`
}

function nft(host: ClusterHost, script: string): Promise<string> {
  return execCommand('ip', ['netns', 'exec', host.sandbox.namespace, 'nft', script])
}

/** Starts a client of the VIP `lone` that sends data every second and exits when that fails. */
async function openConnection(host: ClusterHost) {
  const isUsable = (answer: string) => /"state":"served".*"state":"active"/.test(answer)
  const text = await host.waitFor('/v1/navstar/vips/show?name=lone', isUsable)
  const address = /"address":"(11\.[\d.]+):80"/.exec(text)?.[1]
  const script = `exec 3<>/dev/tcp/${address}/80 && echo open
    printf 'GET / HTTP/1.1\\r\\nX: ' >&3
    while printf x >&3; do sleep 1; done 2>/dev/null`
  const client = spawnOnHost(host.sandbox, ['bash', '-c', script])
  await firstLine(client, 'open')
  return client
}
