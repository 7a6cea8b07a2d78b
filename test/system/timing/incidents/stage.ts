/**
 * A stage for incidents: h1 runs the `ebpf` dataplane and h3 `nftables`, and each has a client
 * container in network `dcos`. Servers run in containers on h2. An operator works on h1.
 */
import { once } from 'node:events'
import { join } from 'node:path'
import { expect } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import type { ConnectReport } from '../../../../src/model/connect-view.ts'
import { Cluster } from '../../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../../testbed/host/cluster-host.ts'
import { navstarCommand, spawnOnHost } from '../../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../../testbed/host/supervised-process.ts'
import type { SimulatedTask } from '../../../../testbed/mesos/task.ts'
import type { Sandbox } from '../../../../testbed/sandbox/layout.ts'

export const ZONE = 'marathon.l4lb.thisdcos.directory'
export const SOON = { timeout: 30_000, interval: 100 }
const UPSTREAM = '10.99.0.254'
const PROGRAM = join(import.meta.dirname, 'program.py')

export interface Container {
  readonly host: ClusterHost
  readonly namespace: string
  readonly address: string
  readonly taskId: string
}

/** Runs a command of navstar on a host, optionally as another user. */
export async function runNavstar(
  host: ClusterHost,
  args: readonly string[],
  uid = 0,
): Promise<{ code: number; output: string }> {
  const user = uid === 0 ? [] : ['setpriv', `--reuid=${uid}`, `--regid=${uid}`, '--clear-groups']
  const environment = [
    'env',

    `NAVSTAR_STATE_DIRECTORY=${host.statePath}`,
  ]
  const child = spawnOnHost(host.sandbox, [...user, ...environment, ...navstarCommand(...args)], {
    stdio: 'capture',
  })
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream?.on('data', (chunk) => (output += chunk))
  const [code] = await once(child, 'close')
  return { code, output }
}

export class Stage {
  readonly sandbox: Sandbox
  readonly cluster: Cluster
  /** The client containers, by the dataplane of their hosts. */
  readonly clients = new Map<string, Container>()
  readonly #undos: (() => Promise<unknown>)[] = []
  #containers = 0

  private constructor(sandbox: Sandbox, cluster: Cluster) {
    this.sandbox = sandbox
    this.cluster = cluster
  }

  static async open(sandbox: Sandbox): Promise<Stage> {
    const cluster = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 0, dataplane: 'ebpf' })
    const stage = new Stage(sandbox, cluster)
    const fabric = { host: cluster.host('h1'), namespace: sandbox.fabric }
    await stage.serve(fabric, { address: UPSTREAM, port: 53, mode: 'dns' })
    const flagsOf = ({ name }: ClusterHost) => [
      '--dns-upstream',
      UPSTREAM,
      '--dataplane',
      name === 'h3' ? 'nftables' : 'ebpf',
    ]
    await Promise.all(
      cluster.hosts.map((host) =>
        cluster.startDaemon(host, { seedsAll: true, flags: flagsOf(host) }),
      ),
    )
    for (const [dataplane, name] of [
      ['ebpf', 'h1'],
      ['nftables', 'h3'],
    ] as const)
      stage.clients.set(
        dataplane,
        await stage.launch({ name: `client-${dataplane}` }, { host: name }),
      )
    stage.#undos.length = 0
    return stage
  }

  get operator(): ClusterHost {
    return this.cluster.host('h1')
  }

  /** Registers a step of {@link repair}. */
  defer(undo: () => Promise<unknown>): void {
    this.#undos.push(undo)
  }

  /** Undoes everything since the last call, in reverse order. */
  async repair(): Promise<void> {
    for (const undo of this.#undos.splice(0).reverse()) await undo()
  }

  /** Attaches a container to an overlay network and launches its task, without a process. */
  async launch(
    task: SimulatedTask,
    { host: name = 'h2', network = 'dcos' } = {},
  ): Promise<Container> {
    const host = this.cluster.host(name)
    const { namespace, address } = await host.overlay.attachEmpty(network, `t${++this.#containers}`)
    const { taskId } = await host.launch({ ...task, network: 'container', addresses: [address] })
    this.defer(() => this.cluster.mesos.kill(taskId).catch(() => undefined)) // It may have ended.
    return { host, namespace, address, taskId }
  }

  #spawn(
    { host, namespace }: Pick<Container, 'host' | 'namespace'>,
    args: readonly string[],
  ): SupervisedProcess {
    const child = spawnOnHost(host.sandbox, ['python3', PROGRAM, ...args], {
      namespace,
      isClient: true,
      stdio: 'capture',
    })
    const process = new SupervisedProcess(args.join(' '), child, { cgroup: host.sandbox.cgroup })
    this.defer(() => process.stop('SIGKILL'))
    return process
  }

  async serve(
    container: Pick<Container, 'host' | 'namespace'>,
    { address = '::', port = 8080, mode = 'tcp' } = {},
  ): Promise<SupervisedProcess> {
    const server = this.#spawn(container, ['server', address, String(port), mode])
    await server.waitForOutput(/^ready/m)
    return server
  }

  /** Starts a client that keeps calling. Returns a function that waits for its next result of a kind. */
  call(
    client: Pick<Container, 'host' | 'namespace'>,
    target: string,
  ): (result: 'ok' | 'failed') => Promise<void> {
    const [host = '', port = '', protocol = 'tcp'] = target.split(/[:/]/)
    let output = ''
    this.#spawn(client, ['client', host, port, protocol]).child.stdout?.on(
      'data',
      (chunk) => (output += chunk),
    )
    return (result) => {
      const start = output.length
      return expect.poll(() => output.slice(start), { ...SOON, interval: 20 }).toContain(result)
    }
  }

  /** Adds a rule to a firewall of its own in a namespace. */
  async filter(namespace: string, hook: 'input' | 'forward', rule: string): Promise<void> {
    const nft = (text: string) => execCommand('ip', ['netns', 'exec', namespace, 'nft', text])
    await nft(
      `table inet incident { chain ${hook} { type filter hook ${hook} priority 0; ${rule}; }; }`,
    )
    this.defer(() => nft('delete table inet incident'))
  }

  /** Runs `navstar connect --json`, and checks that the exit code agrees with the report. */
  async connect(host: ClusterHost, args: readonly string[], uid = 0): Promise<ConnectReport> {
    const { code, output } = await runNavstar(host, ['connect', '--json', ...args], uid)
    expect(output).toMatch(/^\{/)
    const report = JSON.parse(output) as ConnectReport
    expect(code).toBe(report.isSuccess ? 0 : 1)
    return report
  }
}
