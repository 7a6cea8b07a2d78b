/**
 * A small Mesos simulator: an agent on each host, masters on some, and the framework `marathon`.
 *
 * It reproduces behaviour observed in real Mesos. `test/system/mesos/mesos.test.ts` compares the
 * two; if they differ, the simulator is wrong.
 */
import type { Server, ServerResponse } from 'node:http'
import type { Server as Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { monotonicMs } from '../load/monotonic.ts'
import { addressOf, closeApi, encodeRecord, send, serveApi } from './api.ts'
import { findOverlayDocument } from './overlay-modules.ts'
import {
  applyStatusUpdate,
  launchedTask,
  type SimulatedTask,
  type StatusUpdate,
  type TaskMessage,
} from './task.ts'
import { WorkDirectory } from './work-directory.ts'

export interface MesosHostOptions {
  readonly ip: string
  /** The network namespace in which the agent and the master listen. */
  readonly namespacePath: string
  readonly hasMaster: boolean
  /** The agent's `work_dir`. */
  readonly workDirectory: string
}

export interface StartedTask {
  readonly taskId: string
  /** The monotonic time at which the task reached `TASK_RUNNING`. */
  readonly runningMs: number
}

/** Opens listening sockets on the addresses, e.g. `127.0.0.1:5051`, in a network namespace. */
export type OpenSockets = (
  namespacePath: string,
  addresses: readonly string[],
) => Promise<readonly Socket[]>

export const MASTER_PORT = 5050
const AGENT_PORT = 5051
const CLUSTER_ID = '5f3d1f0e-0000-4000-8000-000000000000'
const FRAMEWORK_ID = `${CLUSTER_ID}-0001`
/** The time from launch to `TASK_RUNNING` for an executor that has nothing to fetch. */
const START_MS = 45
/** The latency of an event from the agent via the master to its subscribers. */
const EVENT_MS = 5
/**
 * The time without a leader. Real masters wait for a ZooKeeper session to expire, 10 s by default.
 */
const ELECTION_MS = 500
const HEARTBEAT_SECONDS = 15
const LAUNCH_TIMEOUT_MS = 30_000

interface Host {
  readonly options: MesosHostOptions
  readonly agentId: string
  readonly files: WorkDirectory
  readonly tasks: Map<string, { readonly task: SimulatedTask; message: TaskMessage }>
  /** Undefined while the agent is stopped. */
  agent: Server | undefined
  master: Server | undefined
}

/** Simulates all masters, agents and tasks in one process. */
export class SimulatedMesos {
  readonly #openSockets: OpenSockets
  readonly #hosts: Host[] = []
  /** The open event streams of the leading master. */
  readonly #subscribers = new Set<ServerResponse>()
  #leader: Host | undefined
  #lastElection = 0
  #sides: readonly (readonly string[])[] = []
  #lastTask = 0

  constructor(openSockets: OpenSockets) {
    this.#openSockets = openSockets
  }

  /** Adds a host and returns the addresses of its agent and, if it has one, its master. */
  async addHost(options: MesosHostOptions): Promise<readonly string[]> {
    const agentId = `${CLUSTER_ID}-S${this.#hosts.length}`
    const files = new WorkDirectory(options.workDirectory, agentId, FRAMEWORK_ID)
    const host = { options, agentId, files, tasks: new Map(), agent: undefined, master: undefined }
    this.#hosts.push(host)
    await this.power(options.ip, 'on')
    this.#publish(host, { type: 'AGENT_ADDED', agent_added: { agent: agentMessage(host) } })
    return [host.agent, host.master].flatMap((server) => (server ? [addressOf(server)] : []))
  }

  /** Powering off stops the agent and master and loses all tasks. Powering on restarts both. */
  async power(ip: string, state: 'on' | 'off'): Promise<void> {
    const host = this.#host(ip)
    if (state === 'on') {
      host.files.start()
      const [socket] = await this.#openSockets(host.options.namespacePath, [
        `127.0.0.1:${AGENT_PORT}`,
      ])
      host.agent =
        socket &&
        (await serveApi(
          socket,
          (...call) => handleAgentCall(host, ...call),
          this.#overlayModule(ip),
        ))
      if (host.options.hasMaster) await this.startMaster(ip)
      return
    }
    host.tasks.clear()
    await Promise.all([closeApi(host.agent), this.endMaster(ip)])
    host.agent = undefined
  }

  /** Starts the host's master unless it is already running. */
  async startMaster(ip: string): Promise<void> {
    const host = this.#host(ip)
    if (host.master !== undefined) return
    const addresses = [`${ip}:${MASTER_PORT}`]
    const [socket] = await this.#openSockets(host.options.namespacePath, addresses)
    host.master =
      socket &&
      (await serveApi(
        socket,
        (...call) => this.#handleMasterCall(host, ...call),
        this.#overlayModule(ip),
      ))
    this.#elect()
  }

  async endMaster(ip: string): Promise<void> {
    const host = this.#host(ip)
    const { master } = host
    host.master = undefined
    this.#elect()
    await closeApi(master)
  }

  /** Partitions the hosts, given by IP address, into sides. An empty list heals the partition. */
  async cut(sides: readonly (readonly string[])[]): Promise<void> {
    this.#sides = sides
    this.#elect()
  }

  /** Returns the IP address of the leading master, or undefined if there is no leader. */
  async leader(): Promise<string | undefined> {
    return this.#leader?.options.ip
  }

  /** Launches a task as soon as a leader can reach the agent. Resolves once the task is running. */
  async launch(ip: string, task: SimulatedTask): Promise<StartedTask> {
    const host = this.#host(ip)
    const deadlineMs = monotonicMs() + LAUNCH_TIMEOUT_MS
    while (!this.#canReachLeader(host)) {
      if (monotonicMs() > deadlineMs) throw new Error(`no master can launch ${task.name} on ${ip}`)
      await sleep(10)
    }
    const taskId = `${task.name}.${++this.#lastTask}`
    const ids = { taskId, frameworkId: FRAMEWORK_ID, agentId: host.agentId }
    const message = launchedTask(task, ids)
    host.tasks.set(taskId, { task, message })
    host.files.launch(taskId)
    this.#publish(host, { type: 'TASK_ADDED', task_added: { task: message } })
    await sleep(START_MS)
    await this.report(taskId, { state: 'TASK_RUNNING' })
    return { taskId, runningMs: monotonicMs() }
  }

  /** Simulates a status update from the task's executor, which the agent forwards to the master. */
  async report(taskId: string, report: StatusUpdate): Promise<void> {
    const host = this.#hosts.find(({ tasks }) => tasks.has(taskId))
    const entry = host?.tasks.get(taskId)
    if (host === undefined || entry === undefined)
      throw new Error(`no agent has the task ${taskId}`)
    const { message, task } = entry
    entry.message = applyStatusUpdate(message, report, { task, agentIp: host.options.ip })
    host.files.update(taskId)
    const { framework_id, statuses } = entry.message
    const update = { framework_id, status: statuses.at(-1), state: report.state }
    this.#publish(host, { type: 'TASK_UPDATED', task_updated: update })
  }

  /** Kills a task and removes it from its agent. */
  async kill(taskId: string): Promise<void> {
    await this.report(taskId, { state: 'TASK_KILLED' })
    for (const { tasks, files } of this.#hosts) if (tasks.delete(taskId)) files.remove(taskId)
  }

  #overlayModule(ip: string): (path: string) => object | undefined {
    return (path) =>
      findOverlayDocument(
        path,
        ip,
        this.#hosts.map(({ options }) => options.ip),
      )
  }

  #host(ip: string): Host {
    const host = this.#hosts.find(({ options }) => options.ip === ip)
    if (host === undefined) throw new Error(`there is no host ${ip}`)
    return host
  }

  /**
   * The leader remains while it can reach a quorum of masters. Otherwise its event streams are
   * closed, as if its process had exited, and a new election starts.
   */
  #elect(): void {
    const masters = this.#hosts.filter(({ options }) => options.hasMaster)
    const canLead = (host: Host): boolean => {
      const voters = masters.filter((other) => other.master && this.#isSameSide(host, other))
      return host.master !== undefined && voters.length * 2 > masters.length
    }
    if (this.#leader !== undefined && canLead(this.#leader)) return
    const wait = this.#leader === undefined ? 0 : ELECTION_MS
    this.#leader = undefined
    for (const subscriber of this.#subscribers) subscriber.destroy()
    const election = ++this.#lastElection
    void sleep(wait).then(() => {
      if (election === this.#lastElection) this.#leader = masters.find(canLead)
    })
  }

  #canReachLeader(host: Host): boolean {
    return this.#leader !== undefined && this.#isSameSide(host, this.#leader)
  }

  #isSameSide(one: Host, other: Host): boolean {
    const sideOf = ({ options }: Host) => this.#sides.findIndex((side) => side.includes(options.ip))
    return sideOf(one) === sideOf(other)
  }

  /**
   * Sends an agent's event to the leader's subscribers, unless the agent cannot reach the leader.
   */
  #publish(host: Host, event: object): void {
    if (!this.#canReachLeader(host)) return
    const record = encodeRecord(event)
    void sleep(EVENT_MS).then(() => {
      for (const subscriber of this.#subscribers) subscriber.write(record)
    })
  }

  /** Only the leader serves calls. Other masters redirect to it with a scheme-relative URL. */
  #handleMasterCall(host: Host, call: string, response: ServerResponse): void {
    const leader = this.#leader
    if (leader?.master === undefined || !this.#canReachLeader(host)) {
      response.writeHead(503).end('No leader elected')
    } else if (leader !== host) {
      response.writeHead(307, { location: `//${addressOf(leader.master)}/api/v1` }).end()
    } else if (call === 'SUBSCRIBE') {
      void this.#subscribe(response)
    } else if (call === 'GET_FRAMEWORKS') {
      const framework_info = { name: 'marathon', id: { value: FRAMEWORK_ID } }
      send(response, {
        type: call,
        get_frameworks: { frameworks: [{ framework_info, connected: true }] },
      })
    } else {
      send(response, { type: call, get_version: { version_info: { version: '1.11.0' } } })
    }
  }

  async #subscribe(response: ServerResponse): Promise<void> {
    const tasks = this.#hosts.flatMap((host) => messagesOf(host))
    const agents = this.#hosts.map(agentMessage)
    const subscribed = {
      get_state: { get_tasks: { tasks }, get_agents: { agents } },
      heartbeat_interval_seconds: HEARTBEAT_SECONDS,
    }
    response.writeHead(200, { 'content-type': 'application/json' })
    response.write(encodeRecord({ type: 'SUBSCRIBED', subscribed }))
    this.#subscribers.add(response)
    response.once('close', () => this.#subscribers.delete(response))
    while (this.#subscribers.has(response)) {
      response.write(encodeRecord({ type: 'HEARTBEAT' }))
      await sleep(HEARTBEAT_SECONDS * 1000, undefined, { ref: false })
    }
  }
}

function handleAgentCall(host: Host, call: string, response: ServerResponse): void {
  if (call === 'GET_AGENT') {
    send(response, { type: call, get_agent: agentMessage(host) })
    return
  }
  if (call === 'GET_FLAGS') {
    const flags = [{ name: 'work_dir', value: host.files.path }]
    send(response, { type: call, get_flags: { flags } })
    return
  }
  const executors = [...host.tasks.keys()].map((value) => ({
    executor_info: { executor_id: { value }, framework_id: { value: FRAMEWORK_ID } },
  }))
  const framework_info = { name: 'marathon', id: { value: FRAMEWORK_ID } }
  const get_state = {
    get_tasks: { launched_tasks: messagesOf(host) },
    get_executors: { executors },
    get_frameworks: { frameworks: [{ framework_info }] },
  }
  send(response, { type: call, get_state })
}

function messagesOf({ tasks }: Host): readonly TaskMessage[] {
  return [...tasks.values()].map(({ message }) => message)
}

function agentMessage({ agentId, options }: Host): object {
  const port = AGENT_PORT
  return { agent_info: { id: { value: agentId }, hostname: options.ip, port } }
}
