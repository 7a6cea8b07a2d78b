/**
 * A real Nomad as a task source. The client is on h1, Nomad on h2 and a real Mesos on h3. The cases
 * share one cluster and run in order.
 */
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import type { ServiceReport } from '../../../src/model/cluster-view.ts'
import { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { ConnectionStream, isAnswered } from '../../../testbed/load/connection-stream.ts'
import { monotonicMs } from '../../../testbed/load/monotonic.ts'
import { startMesos } from '../../../testbed/mesos/proxy.ts'
import { addFabric } from '../../../testbed/network/fabric.ts'
import { removeCgroups } from '../../../testbed/sandbox/processes.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { FREEZER, requireFeature } from '../../feature.ts'
import { mesosCgroupOf } from '../mesos/acceptance-cluster.ts'
import { NAVSTAR_POLICY, RealNomad, SOON } from './real-nomad.ts'

const ZONE = 'l4lb.thisdcos.directory'
const BACKEND = join(import.meta.dirname, 'backend.py')

let owned: OwnedSandbox | undefined
let opening: ReturnType<typeof openCluster> | undefined

async function openCluster() {
  owned = await createSandbox(`n${process.pid.toString(36)}`)
  const { sandbox } = owned
  const directory = sandbox.stateDirectory
  await addFabric(sandbox)
  await createKeyFile(join(directory, 'cluster.key'))
  const { cgroup } = sandbox.host('h3')
  await mkdir(cgroup, { recursive: true })
  const mesos = await startMesos(sandbox, [
    ...['sh', '-c', `echo $$ > ${cgroup}/cgroup.procs && exec "$@"`, 'sh', process.execPath],
    ...[join(import.meta.dirname, '../mesos/main.ts'), join(directory, 'mesos')],
    mesosCgroupOf(sandbox, 3),
  ])
  const hostOf = (number: number, dataplane: 'auto' | 'nftables') =>
    new ClusterHost(sandbox, { number, mesos, containers: 0, dataplane })
  const [h1, h2, h3] = [hostOf(1, 'auto'), hostOf(2, 'nftables'), hostOf(3, 'auto')]
  await Promise.all([h1.create(), h2.create(), h3.create()])
  const cniSocket = (host: ClusterHost) => ['--cni-socket', join(directory, `${host.name}.sock`)]
  const startDaemon = (host: ClusterHost, ...flags: string[]) =>
    host.startDaemon(
      ...['--ip', host.ip, '--cluster-id', sandbox.id, '--gossip-seed', '10.99.0.1,10.99.0.2'],
      ...['--gossip-key-file', join(directory, 'cluster.key'), ...cniSocket(host)],
      ...['--overlay-store', join(directory, 'claims.db'), '--dns-domain', 'navstar.internal'],
      ...['--mesos', 'none', ...flags],
    )
  const nomad = new RealNomad(h2, join(directory, 'nomad'))
  await Promise.all([nomad.open(), startDaemon(h1)])
  await nomad.setPolicy(NAVSTAR_POLICY)
  const nomadFlags = [...nomad.tlsFlags, '--nomad-token', await nomad.createToken()]
  const restartNomadHost = async (...flags: string[]) => {
    await h2.killDaemon()
    await startDaemon(h2, ...nomadFlags, '--vip-frameworks', 'marathon', ...flags)
  }
  await restartNomadHost()
  await h2.waitFor('/v1/navstar/networks', (text) => JSON.parse(text).isComplete)
  const setUp = navstarCommand(
    ...['setup', '--yes', '--dns-listen', 'none', '--state-directory', h2.statePath],
    ...[...cniSocket(h2), ...nomadFlags],
  )
  // The private mounts keep the command from changing the machine's /etc.
  const script = `mount -t tmpfs none /mnt; mkdir /mnt/upper /mnt/work
    mount -t overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work none /etc; exec "$@"`
  const store = `NAVSTAR_OVERLAY_STORE=${join(directory, 'claims.db')}`
  await h2.run(['unshare', '--mount', 'sh', '-ec', script, 'sh', 'env', store, ...setUp])
  nomad.reload()
  return { h1, h2, h3, nomad, mesos, directory, startDaemon, restartNomadHost }
}

type Cluster = Awaited<ReturnType<typeof openCluster>>

async function open(ctx: TestContext): Promise<Cluster> {
  for (const feature of ['root', 'nftables', 'nomad', 'cni-plugins'] as const)
    await requireFeature(ctx, feature)
  opening ??= openCluster()
  const cluster = await opening
  ctx.onTestFailed(async () => {
    console.error(await cluster.nomad.describeTasks().catch(String))
    console.error((await readFile(cluster.h2.logPath, 'utf8')).slice(-3000))
  })
  return cluster
}

afterAll(async () => {
  await opening?.catch(() => undefined) // The test that opened it has already failed.
  await owned?.close()
  if (owned) await removeCgroups(join(FREEZER, mesosCgroupOf(owned.sandbox, 3)))
})

interface Group {
  readonly name: string
  /** The text with which the backend answers. The default is the group's name. */
  readonly answer?: string
  readonly mode?: string
  /** Further lines of the group and of its service, in HCL. */
  readonly group?: string
  readonly service?: string
  readonly tags?: readonly string[]
  readonly isTaskService?: boolean
  /** The port on which the backend listens, if it is not the declared one. */
  readonly port?: number
}

/** Returns a job whose groups each serve `/NAME:80` over TCP and `/NAME:53` over UDP. */
function jobOf({ directory }: Cluster, job: string, ...groups: Group[]): string {
  const blocks = groups.map(({ name, answer = name, mode = 'host', ...more }) => {
    const vip = `/$\{NOMAD_GROUP_NAME}`
    const { tags = [`VIP_0=${vip}:80`, `VIP_1=${vip}:53`, 'VIP_1_PROTOCOL=udp'] } = more
    const service = `service {
      name = "${name}"
      provider = "nomad"
      port = "http"
      tags = ${JSON.stringify(tags)}
      ${more.service ?? ''}
      check {
        type = "http"
        path = "/health"
        interval = "1s"
        timeout = "10s"
        ${more.service?.includes('"alloc"') ? 'address_mode = "alloc"' : ''}
      }
    }`
    return `group "${name}" {
      ${more.group ?? ''}
      network {
        mode = "${mode}"
        port "http" { ${mode === 'host' ? '' : 'to = 8080'} }
      }
      ${more.isTaskService ? '' : service}
      task "server" {
        driver = "raw_exec"
        config {
          command = "/usr/bin/python3"
          args = ["-SI", "${BACKEND}", "${answer}", "${more.port ?? `$\{NOMAD_PORT_http}`}", "${directory}"]
        }
        logs { disabled = true }
        resources { memory = 32 }
        ${more.isTaskService ? service : ''}
      }
    }`
  })
  return `job "${job}" {\n${blocks.join('\n')}\n}`
}

function fetchFrom(host: ClusterHost, target: string): Promise<string> {
  return host.run(['curl', '-qs', '--noproxy', '*', '-m', '5', `http://${target}/`]).catch(String)
}

function askByUdp(host: ClusterHost, name: string): Promise<string> {
  const script = `import socket, sys
s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(5); s.connect((sys.argv[1], 53))
s.send(b'?'); print(s.recv(100).decode(), end='')`
  return host.run(['python3', '-SIc', script, name]).catch(String)
}

async function readNomadStatus(host: ClusterHost) {
  const { sources } = JSON.parse(await host.waitFor('/v1/navstar/status')) as StatusView
  const status = sources.find(({ source }) => source === 'nomad')
  return status?.problem?.code ?? status?.state
}

/** Returns the weights of a VIP's backends on a host, in ascending order. */
async function weightsOf(host: ClusterHost, name: string): Promise<number[]> {
  const { vips } = JSON.parse(await host.waitFor('/v1/navstar/vips')) as VipsView
  const own = vips.filter((vip) => vip.name?.startsWith(name) && vip.protocol === 'tcp')
  return own.flatMap(({ backends }) => backends.map(({ weight }) => Math.sign(weight))).sort()
}

/** Opens connections to a name from a host. `expectServedBy` waits until exactly those backends answer. */
function startLoad(ctx: TestContext, host: ClusterHost, name: string) {
  const options = { url: `http://${name}.${ZONE}/`, perSecond: 50, timeoutMs: 20_000 }
  const stream = ConnectionStream.start(host.sandbox, options)
  ctx.onTestFinished(() => stream.stop())
  const expectServedBy = async (...backends: string[]) => {
    const sinceMs = monotonicMs()
    const latest = () => stream.since(sinceMs).slice(-40)
    const seen = () =>
      latest().length === 40 && [...new Set(latest().map((each) => each.backend))].sort()
    await expect.poll(seen, SOON).toEqual(backends)
  }
  const expectNoFailure = async () => {
    await stream.stop()
    expect(
      stream
        .since(0)
        .filter((each) => !isAnswered(each))
        .slice(0, 5),
    ).toEqual([])
  }
  return { expectServedBy, expectNoFailure }
}

const MODES: readonly Group[] = [
  { name: 'host', isTaskService: true },
  { name: 'bridge', mode: 'bridge' },
  { name: 'mapped', mode: 'cni/dcos' },
  { name: 'overlay', mode: 'cni/dcos', service: 'address_mode = "alloc"' },
]

const DELAYED = 'shutdown_delay = "10m"'

describe('a real Nomad with TLS and ACLs', { timeout: 240_000 }, () => {
  it('is found, and serves TCP and UDP from host, bridge and CNI networks', async (ctx) => {
    const cluster = await open(ctx)
    const { h1, h2, nomad } = cluster
    await expect.poll(() => readNomadStatus(h2), SOON).toBe('current')
    await nomad.run(jobOf(cluster, 'modes', ...MODES))
    for (const { name } of MODES) {
      for (const client of [h1, h2]) {
        const vip = `${name}.nomad.${ZONE}`
        await expect.poll(() => fetchFrom(client, vip), SOON).toBe(name)
        await expect.poll(() => askByUdp(client, vip), SOON).toBe(name)
      }
    }
    const task = 'modes-overlay-server.nomad.containerip.dcos.thisdcos.directory'
    await expect.poll(() => fetchFrom(h1, `${task}:8080`), SOON).toBe('overlay')
    expect(await readNomadStatus(h1)).toBe('absent')
    // The callers are sampled every ten seconds, so a later case checks them.
    for (const { name } of MODES)
      await writeFile(join(cluster.directory, `${name}.calls`), `host.nomad.${ZONE}`)
  })

  it('names the port on which an allocation with host networking really listens', async (ctx) => {
    const cluster = await open(ctx)
    const { h1, nomad } = cluster
    await nomad.run(jobOf(cluster, 'astray', { name: 'astray', port: 7001 }))
    const connect = () => h1.run(navstarCommand('connect', `astray.nomad.${ZONE}:80`)).catch(String)
    await expect.poll(connect, SOON).toMatch(/listens on port 7001, not on \d+/)
  })

  it('drains a service while its check fails', async (ctx) => {
    const { h1, directory } = await open(ctx)
    await writeFile(join(directory, 'host.sick'), '')
    await expect.poll(() => weightsOf(h1, 'host.nomad'), SOON).toEqual([0])
    expect(await weightsOf(h1, 'bridge.nomad')).toEqual([1])
    await rm(join(directory, 'host.sick'))
    await expect.poll(() => weightsOf(h1, 'host.nomad'), SOON).toEqual([1])
  })

  it('names allocations as callers', async (ctx) => {
    const { h1, directory } = await open(ctx)
    const listCallers = async () => {
      const text = await h1.waitFor('/v1/navstar/cluster/services/show?name=host.nomad:80')
      return (JSON.parse(text) as ServiceReport).callers.map(({ kind, name }) => `${kind} ${name}`)
    }
    // With host networking, nftables sees only the host.
    const tasks = ['bridge', 'mapped', 'overlay'].map((name) => `task ${name}.nomad`)
    await expect
      .poll(listCallers, SOON)
      .toEqual(expect.arrayContaining([...tasks, 'host 10.99.0.2']))
    for (const { name } of MODES) await rm(join(directory, `${name}.calls`))
  })

  it('keeps serving while the token is wrong or Nomad is down, and reports both', async (ctx) => {
    const { h1, h2, nomad, restartNomadHost } = await open(ctx)
    const load = startLoad(ctx, h1, 'overlay.nomad')
    await load.expectServedBy('overlay')
    await nomad.setPolicy(NAVSTAR_POLICY.replace('read-job', 'list-jobs'))
    await restartNomadHost()
    await expect.poll(() => readNomadStatus(h2), SOON).toBe('NOMAD_FORBIDDEN')
    await load.expectServedBy('overlay')
    await nomad.setPolicy(NAVSTAR_POLICY)
    await nomad.stop()
    await expect.poll(() => readNomadStatus(h2), SOON).toBe('NOMAD_UNREACHABLE')
    await load.expectServedBy('overlay')
    await nomad.start()
    await expect.poll(() => readNomadStatus(h2), SOON).toBe('current')
    await load.expectServedBy('overlay')
    await load.expectNoFailure()
  })

  it('takes over a service from a real Mesos under load, with no failed request', async (ctx) => {
    await requireFeature(ctx, 'mesos')
    const cluster = await open(ctx)
    const { h1, h3, nomad, mesos, directory } = cluster
    await h3.startAgent()
    await cluster.startDaemon(h3, '--mesos', 'http://127.0.0.1:5051')
    const command = `exec /usr/bin/python3 -SI ${BACKEND} mesos 31000 ${directory}`
    const task = { name: 'web', command, ports: [{ port: 31_000, vips: ['/web:80'] }] }
    const { taskId } = await h3.launch(task)
    const name = `web.marathon.${ZONE}`
    await expect.poll(() => fetchFrom(h1, name), SOON).toBe('mesos')
    const resolve = () =>
      Promise.all(
        [name, 'web.navstar.internal'].map((each) =>
          h1.run(['getent', 'ahostsv4', each]).catch(String),
        ),
      )
    const addressesOf = (texts: string[]) => texts.map((text) => text.split(' ')[0])
    const [address] = addressesOf(await resolve())
    const load = startLoad(ctx, h1, 'web.marathon')
    await load.expectServedBy('mesos')
    const tags = ['VIP_0=/web:80', 'VIP_0_FRAMEWORK=marathon']
    await nomad.run(jobOf(cluster, 'web', { name: 'web', answer: 'nomad', mode: 'cni/dcos', tags }))
    await load.expectServedBy('mesos', 'nomad')
    // Marathon announces the kill, and the task serves until its grace period ends.
    await mesos.report(taskId, { state: 'TASK_KILLING' })
    await load.expectServedBy('nomad')
    await mesos.kill(taskId)
    await expect.poll(() => weightsOf(h1, 'web.marathon'), SOON).toEqual([1])
    await load.expectServedBy('nomad')
    await load.expectNoFailure()
    await expect.poll(() => resolve().then(addressesOf), SOON).toEqual([address, address])
  })

  it('gives a canary its own tags, and drains the old version during shutdown_delay', async (ctx) => {
    const cluster = await open(ctx)
    const { h1, nomad } = cluster
    const group = `${DELAYED}\nupdate {\ncanary = 1\nmin_healthy_time = "1ms"\n}`
    const version = { name: 'shop', group, service: 'canary_tags = ["VIP_0=/preview:80"]' }
    await nomad.run(jobOf(cluster, 'shop', { ...version, answer: 'v1' }))
    await expect.poll(() => fetchFrom(h1, `shop.nomad.${ZONE}`), SOON).toBe('v1')
    const load = startLoad(ctx, h1, 'shop.nomad')
    await nomad.run(jobOf(cluster, 'shop', { ...version, answer: 'v2' }))
    await expect.poll(() => fetchFrom(h1, `preview.nomad.${ZONE}`), SOON).toBe('v2')
    await load.expectServedBy('v1')
    const { ID } = await nomad.call<{ ID: string }>('/v1/job/shop/deployment')
    const promote = () =>
      nomad.call(`/v1/deployment/promote/${ID}`, { DeploymentID: ID, All: true })
    await expect.poll(promote, SOON).toBeDefined()
    await expect.poll(() => weightsOf(h1, 'shop.nomad'), SOON).toEqual([0, 1])
    await load.expectServedBy('v2')
    await load.expectNoFailure()
  })

  it('drains the backends of a drained node, and removes them once they have stopped', async (ctx) => {
    const { h1, h2, nomad } = await open(ctx)
    const [node] = await nomad.call<{ ID: string }[]>('/v1/nodes')
    await nomad.call(`/v1/node/${node?.ID}/drain`, { DrainSpec: { Deadline: -1 } })
    await expect.poll(() => weightsOf(h1, 'overlay.nomad'), SOON).toEqual([])
    // A task in its shutdown_delay still serves if the service has no other backend.
    const isStopping = (text: string) => text.includes('"killing"') && !text.includes('"running"')
    await h2.waitFor('/v1/navstar/mesos/tasks?task=shop', isStopping)
    expect(await fetchFrom(h1, `shop.nomad.${ZONE}`)).toMatch(/^v[12]$/)
  })
})
