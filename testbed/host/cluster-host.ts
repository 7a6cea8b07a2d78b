/**
 * One simulated host: a network namespace and a cgroup that contain the navstar daemon, a simulated
 * Mesos agent, and backends in container namespaces.
 */
import type { ChildProcess } from 'node:child_process'
import { closeSync, existsSync, fstatSync, openSync } from 'node:fs'
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../../src/base/exec.ts'
import { findIngressObjects } from '../../src/ingress/ingress.ts'
import { openNamespace } from '../../src/kernel/namespace.ts'
import { LAYOUT_VERSION } from '../../src/l4lb/dataplane/ebpf/loader.ts'
import type { LoadReport } from '../load/load-report.ts'
import { monotonicMs } from '../load/monotonic.ts'
import type { StartedTask } from '../mesos/mesos.ts'
import type { MesosProxy } from '../mesos/proxy.ts'
import type { SimulatedTask } from '../mesos/task.ts'
import { type HostAddresses, hostAddresses } from '../network/addresses.ts'
import { setPortState } from '../network/fabric.ts'
import { addHost } from '../network/topology.ts'
import type { HostSandbox, Sandbox } from '../sandbox/layout.ts'
import { killProcesses } from '../sandbox/processes.ts'
import { HostOverlay } from './host-overlay.ts'
import {
  collectOutput,
  navstarCommand,
  sendRequests,
  spawnOnHost,
  startBackendProcess,
} from './host-process.ts'
import { SupervisedProcess } from './supervised-process.ts'

export interface ClusterHostOptions {
  readonly number: number
  readonly containers: number
  readonly dataplane: 'auto' | 'ebpf' | 'nftables' | 'ipvs'
  readonly mesos: MesosProxy
  /** Whether the host also runs a Mesos master. */
  readonly hasMaster?: boolean
}

export class ClusterHost {
  readonly sandbox: HostSandbox
  readonly addresses: HostAddresses
  readonly overlay: HostOverlay
  readonly #demo: Sandbox
  readonly #options: ClusterHostOptions
  /** The task in each container, by container number. */
  readonly #tasks = new Map<number, SimulatedTask>()
  #isPoweredOn = true
  #dataplane: ClusterHostOptions['dataplane']
  #daemonFlags: readonly string[] = []
  #daemon: SupervisedProcess | undefined

  constructor(demo: Sandbox, options: ClusterHostOptions) {
    this.#demo = demo
    this.#options = options
    this.#dataplane = options.dataplane
    this.sandbox = demo.host(`h${options.number}`)
    this.addresses = hostAddresses(options.number)
    this.overlay = new HostOverlay(demo, this.sandbox, (task) => this.launch(task))
  }

  get name(): string {
    return this.sandbox.name
  }

  get number(): number {
    return this.#options.number
  }

  get ip(): string {
    return this.addresses.ip
  }

  /** Whether the host is configured to run a Mesos master, even if that is currently stopped. */
  get hasMaster(): boolean {
    return this.#options.hasMaster === true
  }

  get isPoweredOn(): boolean {
    return this.#isPoweredOn
  }

  /** The numbers of the containers that run a backend. */
  get backends(): readonly number[] {
    return [...this.#tasks.keys()]
  }

  /** The daemon's log file. */
  get logPath(): string {
    return join(this.#demo.stateDirectory, `${this.name}.log`)
  }

  /** The daemon's state directory, which survives restarts. */
  get statePath(): string {
    return join(this.#demo.stateDirectory, `${this.name}.state`)
  }

  /** The daemon's PID, or undefined if it is not running. */
  get daemonPid(): number | undefined {
    const child = this.#daemon?.child
    return isRunning(child) ? child.pid : undefined
  }

  /** Creates the namespaces, the cgroup and the script that runs a command on the host. */
  async create(): Promise<void> {
    const { number, containers } = this.#options
    await addHost(this.#demo, this.sandbox, { number, containers })
    await mkdir(this.sandbox.cgroup, { recursive: true })
    const { cgroup, namespace, script } = this.sandbox
    const enter = `echo $$ > ${cgroup}/cgroup.procs\nexec ip netns exec "\${NETNS:-${namespace}}" "$@"\n`
    await writeFile(script, `#!/bin/sh\n# Runs a command as a process of this host.\n${enter}`, {
      mode: 0o755,
    })
  }

  /** Starts the simulated agent, and the master if there is one. */
  async startAgent(): Promise<void> {
    const { ip, hasMaster } = this
    const { namespacePath } = this.sandbox
    const workDirectory = join(this.#demo.stateDirectory, `${this.name}.mesos`)
    await this.#options.mesos.addHost({ ip, namespacePath, hasMaster, workDirectory })
  }

  /** Launches a Mesos task without starting a process for it. Resolves once the task is running. */
  launch(task: SimulatedTask): Promise<StartedTask> {
    return this.#options.mesos.launch(this.ip, task)
  }

  /**
   * Starts a backend in a container and launches its task. The backend responds with a name of the
   * form host-task-container, such as `h1-web-2`.
   *
   * @returns the task id
   */
  async startBackend(index: number, task: SimulatedTask): Promise<string> {
    const port = task.ports?.[0]?.port ?? 8080
    const name = `${this.name}-${task.name}-${index}`
    await startBackendProcess(this.sandbox, this.sandbox.container(index), { name, port })
    this.#tasks.set(index, task)
    const { ip, ip6 } = this.addresses.container(index)
    const { taskId } = await this.launch({ ...task, network: 'container', addresses: [ip, ip6] })
    return taskId
  }

  /** Starts the daemon and waits until it runs. */
  async startDaemon(...flags: string[]): Promise<void> {
    this.#daemonFlags = flags
    const log = openSync(this.logPath, 'a')
    const { size } = fstatSync(log)
    const options = [
      ...['--config', '/dev/null'], // Ignore the real machine's configuration.
      ...['--mesos', 'http://127.0.0.1:5051', '--docker-host', 'none', '--services-file', 'none'],
      ...['--dataplane', this.#dataplane, '--cgroup', this.sandbox.cgroup],
      ...['--bpf-pin-directory', this.sandbox.pinDirectory],
      ...['--state-directory', this.statePath],
    ]
    const command = navstarCommand('agent', ...options, ...flags)
    const child = spawnOnHost(this.sandbox, command, { stdio: 'ignore', stderrFd: log })
    closeSync(log)
    const { logPath, sandbox } = this
    const name = `the daemon of ${this.name}`
    const daemon = new SupervisedProcess(name, child, { logPath, cgroup: sandbox.cgroup })
    this.#daemon = daemon
    const readLog = async () => (await readFile(logPath)).subarray(size).toString()
    if (await daemon.until(isStarted(child, readLog)).catch(() => false)) return
    daemon.expectExit()
    child.kill('SIGKILL')
    throw new Error(`${name} did not start: ${await readLog()}`)
  }

  /**
   * Changes the option `dataplane`. A running daemon is restarted, and the call waits until only the new
   * dataplane takes connections.
   */
  async setDataplane(dataplane: ClusterHostOptions['dataplane']): Promise<void> {
    this.#dataplane = dataplane
    if (this.daemonPid === undefined) return
    await this.killDaemon('SIGTERM')
    await this.startDaemon(...this.#daemonFlags)
    const needsHooks = dataplane === 'auto' || dataplane === 'ebpf'
    const pins = join(this.sandbox.pinDirectory, LAYOUT_VERSION)
    await this.waitFor('/v1/navstar/ready', () => needsHooks || !existsSync(pins))
  }

  /** Sends a signal that ends the daemon, and waits for it to exit. */
  async killDaemon(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    await this.#daemon?.stop(signal)
  }

  /** Freezes or resumes the daemon. */
  signalDaemon(signal: 'SIGSTOP' | 'SIGCONT'): void {
    this.#daemon?.child.kill(signal)
  }

  /** Makes the daemon reload its configuration, and waits until it runs again. */
  async reloadDaemon(): Promise<void> {
    const child = this.#daemon?.child
    const { length } = await readFile(this.logPath)
    const readLog = async () => (await readFile(this.logPath)).subarray(length).toString()
    if (child?.kill('SIGHUP') && (await isStarted(child, readLog))) return
    throw new Error(`the daemon of ${this.name} did not reload: ${await readLog()}`)
  }

  /**
   * Simulates a power failure. The link goes down first, so that peers receive no FIN or RST when
   * the processes are killed. BPF pins, the nftables table and the objects of ingress are then
   * removed, because they would not survive a reboot. Files remain.
   */
  async powerOff(): Promise<void> {
    const { name, cgroup, pinDirectory, namespacePath } = this.sandbox
    this.#isPoweredOn = false
    await setPortState(this.#demo, name, 'down')
    await killProcesses(cgroup)
    await rm(pinDirectory, { recursive: true, force: true })
    const namespace = await openNamespace(namespacePath)
    // The table may not exist.
    await namespace.nftables.transaction([{ kind: 'deleteTable', table: 'navstar' }])
    for await (const object of findIngressObjects(namespace)) await object.remove()
    namespace.close()
    await this.#options.mesos.power(this.ip, 'off')
    this.#daemon = undefined
  }

  /** Brings the link up and restarts agent, master and backends. The caller starts the daemon. */
  async powerOn(): Promise<void> {
    await setPortState(this.#demo, this.name, 'up')
    this.#isPoweredOn = true
    await this.#options.mesos.power(this.ip, 'on')
    for (const [index, task] of this.#tasks) await this.startBackend(index, task)
    await this.overlay.restart()
  }

  /** Polls the daemon's API until `isWanted` accepts the response body, and returns that body. */
  async waitFor(
    path: string,
    isWanted: (text: string) => boolean = () => true,
    withinMs = 30_000,
  ): Promise<string> {
    const deadlineMs = monotonicMs() + withinMs
    let text: string | undefined
    while (monotonicMs() < deadlineMs) {
      text = await this.ask(path)
      if (text !== undefined && isWanted(text)) return text
      await sleep(POLL_MS)
    }
    const log = await readFile(this.logPath, 'utf8').catch(() => '')
    throw new Error(
      `${this.name}: ${path} did not become as wanted. ` +
        `The last response was ${text?.slice(0, QUOTED_CHARACTERS) ?? 'an error'}\n` +
        `${this.logPath} ends with:\n${log.slice(-QUOTED_CHARACTERS)}`,
    )
  }

  /**
   * Sends one request to the daemon's API.
   *
   * @returns the response body, or undefined if the request failed
   * @throws Error with the daemon's log if the daemon has crashed
   */
  async ask(path: string): Promise<string | undefined> {
    if (this.#daemon?.crash !== undefined) throw this.#daemon.crash
    const url = `http://127.0.0.1:62080${path}`
    const curl = spawnOnHost(this.sandbox, [
      'curl',
      '-qsf',
      '--noproxy',
      '*',
      '--max-time',
      '5',
      url,
    ])
    return collectOutput(curl).catch(() => undefined)
  }

  /**
   * Runs a `navstar` command against this host's daemon, and returns its output.
   *
   * @throws Error with the command's error output if it fails
   */
  navstar(...args: string[]): Promise<string> {
    const env = ['env', 'NAVSTAR_CONFIG=/dev/null', `NAVSTAR_STATE_DIRECTORY=${this.statePath}`]
    const enter = [`--net=${this.sandbox.namespacePath}`, ...env]
    return execCommand('nsenter', [...enter, ...navstarCommand(...args)])
  }

  /** Runs a client command on the host or in one of its containers, and returns its output. */
  run(command: readonly string[], container?: number): Promise<string> {
    const namespace = container === undefined ? undefined : this.sandbox.container(container)
    const options = { isClient: true, ...(namespace !== undefined && { namespace }) }
    return collectOutput(spawnOnHost(this.sandbox, command, options))
  }

  /** Sends requests round-robin to the URLs, from the host or one of its containers. */
  sendRequests(count: number, urls: readonly string[], container?: number): Promise<LoadReport> {
    const { sandbox } = this
    const namespace = container === undefined ? sandbox.namespace : sandbox.container(container)
    return sendRequests(sandbox, namespace, { count, urls })
  }
}

/** Each request costs about 20 ms of CPU time, so faster polling would starve the daemons. */
const POLL_MS = 50
/** How much of a response and of the daemon's log an error message quotes. */
const QUOTED_CHARACTERS = 3000
/** Start-up can take a minute in a guest kernel on a busy machine. */
const START_TIMEOUT_MS = 180_000

/** Polls the daemon's log, which is cheaper than its API. Returns false on exit or timeout. */
async function isStarted(daemon: ChildProcess, readLog: () => Promise<string>): Promise<boolean> {
  const deadlineMs = monotonicMs() + START_TIMEOUT_MS
  while (monotonicMs() < deadlineMs && isRunning(daemon)) {
    if ((await readLog()).includes('"msg":"navstar is running"')) return true
    await sleep(POLL_MS)
  }
  return false
}

function isRunning(child: ChildProcess | undefined): child is ChildProcess {
  return child !== undefined && child.exitCode === null && child.signalCode === null
}
