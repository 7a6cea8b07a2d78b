/**
 * Runs a real Apache Mesos on one simulated host, behind the simulator's interface. The master and
 * the agent share one process, so they start and stop together.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { mkdir } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { firstLine, quoteCommand, testbedCommand } from '../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { monotonicMs } from '../../../testbed/load/monotonic.ts'
import { serveApi } from '../../../testbed/mesos/api.ts'
import {
  MASTER_PORT,
  type MesosHostOptions,
  type StartedTask,
} from '../../../testbed/mesos/mesos.ts'
import type { MesosProxy } from '../../../testbed/mesos/proxy.ts'
import { openSockets } from '../../../testbed/mesos/sockets.ts'
import {
  networks,
  type SimulatedTask,
  type StatusUpdate,
  taskInfo,
} from '../../../testbed/mesos/task.ts'
import { MESOS_PROGRAM } from '../../feature.ts'
import { DOCKER_CLIENT } from '../docker/dockerd.ts'
import { Framework } from './framework.ts'

/** A task with the properties that only a real Mesos can honour. */
export interface RealTask extends SimulatedTask {
  /** A shell command. The default is a backend that answers with the task's name. */
  readonly command?: string
  /** Runs the task in Docker's `busybox` image, on the Docker network with this name. */
  readonly dockerNetwork?: string
}

function buildDockerContainerInfo({ dockerNetwork: name, network = 'host', ports = [] }: RealTask) {
  const port_mappings = ports.flatMap(({ port, hostPort }) =>
    hostPort === undefined ? [] : [{ host_port: hostPort, container_port: port, protocol: 'tcp' }],
  )
  const mode = { host: 'HOST', bridge: 'BRIDGE', container: 'USER' }[network]
  const docker = { image: 'busybox', network: mode, port_mappings }
  return { type: 'DOCKER', docker, network_infos: mode === 'USER' ? [{ name }] : [] }
}

function buildPodExecutor(task: RealTask): object {
  const resources = Object.entries({ cpus: 0.1, mem: 64, disk: 10 }).map(([name, value]) => {
    return { name, type: 'SCALAR', scalar: { value } }
  })
  const container = { type: 'MESOS', network_infos: networks(task) }
  return { type: 'DEFAULT', executor_id: { value: task.pod }, resources, container }
}

/**
 * The agent reads network configurations from `cni` and plugins from `bin`, both in `directory`.
 */
export class RealMesos implements MesosProxy {
  readonly #directory: string
  readonly #cgroup: string
  readonly #dockerSocket: string | undefined
  #ip = ''
  #framework: Framework | undefined
  /** Keeps the agent's mount namespace alive across agent restarts, until the test ends. */
  #mounts: ChildProcess | undefined
  #process: SupervisedProcess | undefined
  #lastTask = 0

  /**
   * @param cgroup the name of the containers' cgroup under each controller
   * @param dockerSocket enables the Docker containerizer
   */
  constructor(directory: string, cgroup: string, dockerSocket?: string) {
    this.#dockerSocket = dockerSocket
    this.#directory = directory
    this.#cgroup = cgroup
  }

  async addHost({ ip, namespacePath }: MesosHostOptions): Promise<readonly string[]> {
    this.#ip = ip
    for (const name of ['cni', 'bin']) await mkdir(join(this.#directory, name), { recursive: true })
    const resolvConf = `/etc/netns/${basename(namespacePath)}/resolv.conf`
    const script = `mount --bind ${resolvConf} /etc/resolv.conf && echo ready && exec sleep infinity`
    const hold = ['unshare', '--mount', 'sh', '-c', script]
    this.#mounts = spawn('nsenter', [`--net=${namespacePath}`, ...hold])
    await firstLine(this.#mounts, 'ready')
    await this.startMaster()
    const master = `${ip}:${MASTER_PORT}`
    this.#framework = new Framework([master])
    const agent = '127.0.0.1:5051'
    const [socket] = await openSockets(namespacePath, [agent])
    // Master and agent share a port, so the agent's API has a different path.
    const ask = async (type: string): Promise<Response> => {
      const headers = { 'content-type': 'application/json' }
      const call = { method: 'POST', headers, body: JSON.stringify({ type }) }
      return await fetch(`http://${master}/slave(1)/api/v1`, call)
    }
    if (socket === undefined) throw new Error(`${agent} is taken`)
    await serveApi(socket, (type, response) => {
      const pass = async (): Promise<void> => {
        const answer = await ask(type)
        const headers = { 'content-type': answer.headers.get('content-type') ?? '' }
        response.writeHead(answer.status, headers).end(await answer.text())
      }
      pass().catch(() => response.destroy())
    })
    return [agent, master]
  }

  async startMaster(): Promise<void> {
    const at = `/proc/${this.#mounts?.pid}/ns`
    const enter = [`--net=${at}/net`, `--mount=${at}/mnt`]
    const child = spawn('nsenter', [...enter, MESOS_PROGRAM], { env: this.#settings })
    this.#process = new SupervisedProcess('Apache Mesos', child)
  }

  async endMaster(): Promise<void> {
    await this.#process?.stop()
  }

  async leader(): Promise<string> {
    return this.#ip
  }

  async launch(_ip: string, task: RealTask): Promise<StartedTask> {
    const taskId = `${task.name}.${++this.#lastTask}`
    const [port] = task.ports ?? []
    const backend = ['--port', String(port?.port), '--name', task.name]
    const program = port && quoteCommand(testbedCommand('host/backend-main.ts', ...backend))
    const command = { value: task.command ?? `exec ${program ?? 'sleep infinity'}` }
    const container = task.dockerNetwork && { container: buildDockerContainerInfo(task) }
    const info = { ...taskInfo(task), ...container, task_id: { value: taskId }, command }
    await this.#running.launch(
      this.#ip,
      info,
      task.pod === undefined ? undefined : buildPodExecutor(task),
    )
    await this.#running.reported(taskId, { state: 'TASK_RUNNING' })
    return { taskId, runningMs: monotonicMs() }
  }

  async report(taskId: string, report: StatusUpdate): Promise<void> {
    await this.#running.report(taskId, report)
  }

  async kill(taskId: string): Promise<void> {
    await this.#running.kill(taskId)
  }

  async power(): Promise<void> {
    throw new Error('a real Mesos goes with its test')
  }

  async cut(): Promise<void> {
    throw new Error('a real Mesos has one host here')
  }

  get #running(): Framework {
    if (this.#framework === undefined) throw new Error('there is no host yet')
    return this.#framework
  }

  /** **Source:** Apache Mesos `docs/configuration/agent.md`, `docs/configuration/master.md` */
  get #settings(): NodeJS.ProcessEnv {
    const { PATH } = process.env
    const [ip, port] = [this.#ip, String(MASTER_PORT)]
    return {
      PATH,
      LIBPROCESS_IP: ip,
      LIBPROCESS_PORT: port,
      MESOS_HOSTNAME: ip,
      MESOS_WORK_DIR: join(this.#directory, 'work'),
      MESOS_REGISTRY: 'in_memory',
      MESOS_ALLOCATION_INTERVAL: '50ms',
      MESOS_RESOURCES: 'cpus:64;mem:65536;ports:[31000-31999]',
      MESOS_CONTAINERIZERS: this.#dockerSocket ? 'docker,mesos' : 'mesos',
      MESOS_DOCKER: DOCKER_CLIENT,
      MESOS_DOCKER_SOCKET: this.#dockerSocket,
      MESOS_LAUNCHER_DIR: dirname(MESOS_PROGRAM),
      MESOS_SYSTEMD_ENABLE_SUPPORT: 'false',
      MESOS_LAUNCHER: 'linux',
      MESOS_CGROUPS_ROOT: this.#cgroup,
      MESOS_ISOLATION: 'network/cni,namespaces/pid,filesystem/linux',
      MESOS_NETWORK_CNI_CONFIG_DIR: join(this.#directory, 'cni'),
      MESOS_NETWORK_CNI_PLUGINS_DIR: join(this.#directory, 'bin'),
    }
  }
}
