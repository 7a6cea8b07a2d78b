/**
 * The framework `marathon` of a real Mesos: subscribes to the master, takes its offers and launches tasks.
 *
 * **Source:** Apache Mesos `docs/scheduler-http-api.md`
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { RecordioDecoder } from '../../../src/discovery/mesos/master/events.ts'
import type { StatusUpdate } from '../../../testbed/mesos/task.ts'

/** The JSON form of Mesos' id messages. */
export interface Id {
  readonly value: string
}

interface Offer {
  readonly id: Id
  readonly agent_id: Id
  readonly url: { readonly address: { readonly ip: string } }
}

interface Status {
  readonly task_id: Id
  readonly agent_id: Id
  readonly state: string
  readonly healthy?: boolean
  readonly message?: string
  readonly uuid?: string
}

interface Event {
  readonly subscribed?: { readonly framework_id: Id }
  readonly offers?: { readonly offers: readonly Offer[] }
  readonly rescind?: { readonly offer_id: Id }
  readonly update?: { readonly status: Status }
}

const RETRY_MS = 100
const INFO = {
  user: 'root',
  name: 'marathon',
  roles: ['*'],
  checkpoint: true,
  failover_timeout: 600,
  capabilities: [
    { type: 'MULTI_ROLE' },
    { type: 'PARTITION_AWARE' },
    { type: 'TASK_KILLING_STATE' },
  ],
}

/** A scheduler that resubscribes whenever its connection is lost. */
export class Framework {
  readonly #masters: readonly string[]
  readonly #hostname: string | undefined
  #attempts = 0
  #id: Id | undefined
  #stream = ''
  #offers: Offer[] = []
  readonly #statuses = new Map<string, Status>()
  #isHeard = Promise.withResolvers<void>()

  /**
   * @param masters e.g. `10.99.0.1:5050`; they are tried in turn
   * @param hostname the name with which the scheduler registers
   */
  constructor(masters: readonly string[], hostname?: string) {
    this.#masters = masters
    this.#hostname = hostname
    void this.#stay()
  }

  /**
   * Launches a task, given its TaskInfo without the agent, as soon as there is an offer.
   *
   * @param executor if given, the task is launched as a task group (a pod) with this ExecutorInfo
   */
  async launch(agentIp: string, task: object, executor?: object): Promise<void> {
    const isOfAgent = ({ url }: Offer) => url.address.ip === agentIp
    await this.#until(() => this.#offers.some(isOfAgent))
    const offers = this.#offers.filter(isOfAgent)
    this.#offers = this.#offers.filter((offer) => !isOfAgent(offer))
    const task_infos = [{ ...task, agent_id: offers[0]?.agent_id }]
    const launch_group = {
      executor: { ...executor, framework_id: this.#id },
      task_group: { tasks: task_infos },
    }
    const operations = [
      executor
        ? { type: 'LAUNCH_GROUP', launch_group }
        : { type: 'LAUNCH', launch: { task_infos } },
    ]
    const filters = { refuse_seconds: 0 }
    const accept = { offer_ids: offers.map(({ id }) => id), operations, filters }
    await this.#call('ACCEPT', { accept })
  }

  /** Waits for a matching status update of the task. */
  async reported(taskId: string, { state, isHealthy }: StatusUpdate): Promise<void> {
    await this.#until(() => {
      const status = this.#statuses.get(taskId)
      return status?.state === state && status.healthy === isHealthy
    })
  }

  /** Waits until a task has started or failed. Returns its current state, with any error message. */
  async outcomeOf(taskId: string): Promise<string> {
    await this.#until(
      () => (this.#statuses.get(taskId)?.state ?? 'TASK_STARTING') !== 'TASK_STARTING',
    )
    const { state, message } = this.#statusOf(taskId)
    return state === 'TASK_RUNNING' ? state : `${state}: ${message}`
  }

  /** Makes the task's executor send a status update. */
  async report(taskId: string, { state, isHealthy }: StatusUpdate): Promise<void> {
    const { agent_id } = this.#statusOf(taskId)
    // Without this reason, the master does not send a new health result to its subscribers.
    const reason = isHealthy === undefined ? undefined : 'REASON_TASK_HEALTH_CHECK_STATUS_UPDATED'
    const status = JSON.stringify({ state, healthy: isHealthy, reason })
    const data = Buffer.from(status).toString('base64')
    const message = { agent_id, executor_id: { value: taskId }, data }
    await this.#call('MESSAGE', { message })
    await this.reported(taskId, { state, ...(isHealthy !== undefined && { isHealthy }) })
  }

  /** Kills the task. A master drops the request if the task's agent has not yet reregistered. */
  async kill(taskId: string): Promise<void> {
    const { agent_id, task_id } = this.#statusOf(taskId)
    while (this.#statusOf(taskId).state !== 'TASK_KILLED') {
      await this.#call('KILL', { kill: { task_id, agent_id } })
      await sleep(RETRY_MS)
    }
  }

  #statusOf(taskId: string): Status {
    const status = this.#statuses.get(taskId)
    if (status === undefined) throw new Error(`there is no task ${taskId}`)
    return status
  }

  async #until(holds: () => boolean): Promise<void> {
    while (!holds()) await this.#isHeard.promise
  }

  async #stay(): Promise<never> {
    for (;;) {
      await this.#follow().catch(() => undefined) // The master is not running.
      this.#offers = []
      this.#attempts++
      await sleep(RETRY_MS)
    }
  }

  async #follow(): Promise<void> {
    const framework_info = { ...INFO, hostname: this.#hostname, ...(this.#id && { id: this.#id }) }
    const answer = await this.#call('SUBSCRIBE', { subscribe: { framework_info } })
    this.#stream = answer.headers.get('mesos-stream-id') ?? ''
    const decoder = new RecordioDecoder(10_000_000)
    for await (const chunk of answer.body ?? []) {
      for (const record of decoder.push(chunk)) this.#hear(JSON.parse(String(record)) as Event)
    }
  }

  #hear({ subscribed, offers, rescind, update }: Event): void {
    this.#id = subscribed?.framework_id ?? this.#id
    this.#offers = this.#offers.filter(({ id }) => id.value !== rescind?.offer_id.value)
    this.#offers.push(...(offers?.offers ?? []))
    if (update !== undefined) {
      const { task_id, agent_id, uuid } = update.status
      this.#statuses.set(task_id.value, update.status)
      const acknowledge = { agent_id, task_id, uuid }
      // Mesos resends unacknowledged updates, so a failure here is harmless.
      if (uuid !== undefined) this.#call('ACKNOWLEDGE', { acknowledge }).catch(() => undefined)
    }
    this.#isHeard.resolve()
    this.#isHeard = Promise.withResolvers()
  }

  async #call(type: string, body: object): Promise<Response> {
    const headers = {
      'content-type': 'application/json',
      accept: 'application/json',
      ...(type !== 'SUBSCRIBE' && { 'mesos-stream-id': this.#stream }),
    }
    const ids = this.#id && { framework_id: this.#id }
    const master = this.#masters[this.#attempts % this.#masters.length]
    const answer = await fetch(`http://${master}/api/v1/scheduler`, {
      redirect: 'error',
      method: 'POST',
      headers,
      body: JSON.stringify({ type, ...ids, ...body }),
    })
    if (answer.ok) return answer
    throw new Error(`Mesos refuses ${type}: ${answer.status} ${await answer.text()}`)
  }
}
