/**
 * Replaces Mesos' command, default (pod) and Docker executors, which the package lacks. It runs one
 * task, sends the status updates that its framework requests by message, and survives an agent restart.
 *
 * **Source:** Apache Mesos `docs/executor-http-api.md`
 */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { RecordioDecoder } from '../../../src/discovery/mesos/master/events.ts'
import { type DockerContainerInfo, type RunningTask, runInDocker } from './docker-task.ts'

interface Event {
  readonly type: string
  readonly launch?: { readonly task: Task }
  readonly launch_group?: { readonly task_group: { readonly tasks: readonly Task[] } }
  readonly acknowledged?: { readonly uuid: string }
  readonly message?: { readonly data: string }
}

interface Task {
  readonly task_id: { readonly value: string }
  readonly command: {
    readonly value: string
    readonly environment?: { readonly variables?: readonly { name: string; value: string }[] }
  }
  readonly container?: DockerContainerInfo
}

const { MESOS_AGENT_ENDPOINT, MESOS_FRAMEWORK_ID, MESOS_EXECUTOR_ID } = process.env
const API = `http://${MESOS_AGENT_ENDPOINT}/slave(1)/api/v1/executor`
const IDS = {
  framework_id: { value: MESOS_FRAMEWORK_ID },
  executor_id: { value: MESOS_EXECUTOR_ID },
}
const RETRY_MS = 100

let task: Task | undefined
/** Unacknowledged status updates, by UUID. */
const updates = new Map<string, object>()

async function call(body: object): Promise<Response> {
  const headers = { 'content-type': 'application/json', accept: 'application/json' }
  return await fetch(API, { method: 'POST', headers, body: JSON.stringify({ ...IDS, ...body }) })
}

async function report(status: object): Promise<void> {
  const uuid = Buffer.from(randomUUID().replaceAll('-', ''), 'hex').toString('base64')
  const source = 'SOURCE_EXECUTOR'
  const timestamp = (performance.timeOrigin + performance.now()) / 1000
  const ids = { task_id: task?.task_id, executor_id: IDS.executor_id }
  const update = { status: { ...ids, source, uuid, timestamp, ...status } }
  updates.set(uuid, update)
  // If the agent is down, the update is resent when it returns.
  await call({ type: 'UPDATE', update }).catch(() => undefined)
}

async function launch(launched: Task): Promise<void> {
  task = launched
  const { command, container } = launched
  await report({ state: 'TASK_STARTING' })
  const running = container?.docker ? await runInDocker(container, command.value) : run(command)
  const end = async (): Promise<void> => {
    await running.kill()
    await report({ state: 'TASK_KILLED' })
    while (updates.size > 0) await sleep(RETRY_MS)
    process.exit()
  }
  process.once('SIGTERM', () => void end())
  await report({ state: 'TASK_RUNNING', ...running.status })
}

function run({ value, environment }: Task['command']): RunningTask {
  const own = Object.fromEntries(
    environment?.variables?.map((each) => [each.name, each.value]) ?? [],
  )
  const child = spawn('sh', ['-c', value], { stdio: 'inherit', env: { ...process.env, ...own } })
  return { status: {}, kill: async () => void child.kill('SIGKILL') }
}

async function follow(): Promise<void> {
  const known = {
    unacknowledged_tasks: task !== undefined && updates.size > 0 ? [task] : [],
    unacknowledged_updates: [...updates.values()],
  }
  const answer = await call({ type: 'SUBSCRIBE', subscribe: known })
  const decoder = new RecordioDecoder(1_000_000)
  for await (const chunk of answer.body ?? []) {
    for (const record of decoder.push(chunk)) hear(JSON.parse(String(record)) as Event)
  }
}

function hear({ type, launch: single, launch_group, acknowledged, message }: Event): void {
  const launched = single?.task ?? launch_group?.task_group.tasks[0]
  if (launched !== undefined) void launch(launched)
  if (acknowledged !== undefined) updates.delete(acknowledged.uuid)
  if (message !== undefined) {
    void report(JSON.parse(Buffer.from(message.data, 'base64').toString()) as object)
  }
  if (type === 'KILL' || type === 'SHUTDOWN') process.emit('SIGTERM')
}

for (;;) {
  await follow().catch(() => undefined)
  await sleep(RETRY_MS)
}
