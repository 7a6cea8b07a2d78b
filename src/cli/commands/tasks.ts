/**
 * `navstar tasks show TASK` shows a task's state, why each of its ports is or is not a VIP
 * backend, and which nodes publish backends for it. It also covers tasks from Docker and from the
 * services file.
 */
import type { MesosConnectionStatus } from '../../api/routes/discovery.ts'
import type {
  ExplainTaskResponse,
  GossipedVipBackend,
  LocalTaskDescription,
  TaskExplanation,
} from '../../api/routes/explain-task.ts'
import { type CliCommand, type CliGroup, callDaemonApi, type ParsedArgs } from '../command.ts'
import { appendQueryString, READ_ONLY_COMMAND_FLAGS, runFetchAndPrintCommand } from '../watch.ts'

export const showTaskCommand: CliCommand = {
  name: 'tasks show',
  summary: 'Show a task’s state, and why its ports are or are not backends',
  operands: ['TASK'],
  flags: READ_ONLY_COMMAND_FLAGS,
  run,
}

export const tasksGroup: CliGroup = {
  name: 'tasks',
  summary: 'List or show the tasks and containers of all nodes',
  commands: [showTaskCommand],
}

async function run(args: ParsedArgs): Promise<number> {
  const [task = ''] = args.operands
  return runFetchAndPrintCommand(args, {
    fetch: () =>
      callDaemonApi<ExplainTaskResponse>(args, appendQueryString('mesos/tasks', { task })),
    format: (view) => formatTaskExplanations(task, view),
    isHealthy: ({ tasks }) => tasks.length > 0,
  })
}

/**
 * Formats the output of `navstar tasks show`. If no task matches `query` exactly, it lists the
 * tasks that start with `query`, or advises running the command on the task's own node.
 */
export function formatTaskExplanations(query: string, view: ExplainTaskResponse): string {
  const { tasks, candidates, agent } = view
  if (tasks.length > 0) return tasks.flatMap((task) => formatTask(task, view)).join('\n')
  if (candidates.length > 0) {
    return [
      `no task is called ${query}; these have that prefix:`,
      ...candidates.map((key) => `  ${key}`),
    ].join('\n')
  }
  return [
    `unknown task ${query}`,
    absentLine(agent),
    `  no node has a backend for it; if it is running, run this on its node: navstar tasks show ${query}`,
  ].join('\n')
}

function formatTask(task: TaskExplanation, view: ExplainTaskResponse): string[] {
  const { key, agent, skipped, published } = task
  return [
    `task ${key}`,
    ...(agent === undefined
      ? [absentLine(view.agent)]
      : [headLine(key, agent, view), ...portLines(agent)]),
    ...skipped.map((detail) => `  ignored: ${detail}`),
    ...(published.length === 0 ? ['  no node publishes a backend'] : published.map(publishedLine)),
    ...(agent === undefined ? remoteNodeLines(task) : []),
  ]
}

/** Explains why the local Mesos agent has no information about the task. */
function absentLine(source: MesosConnectionStatus): string {
  switch (source.state) {
    case 'absent':
      return '  no agent runs on this node, and it is not a labelled container or a listed service here'
    case 'stale':
    case 'searching':
      return staleAgentLine(source)
    default:
      return '  this node’s agent does not run it'
  }
}

/**
 * Returns a warning that the Mesos agent's data is stale, so a task that is not listed may still be
 * running on this node.
 */
function staleAgentLine({ state, since }: MesosConnectionStatus): string {
  const when = state === 'stale' ? 'has been unreadable since' : 'has not responded yet, since'
  return `  this node’s agent ${when} ${since}: it may run tasks that are not known here; see navstar status`
}

/** The display text for each lifecycle phase of a task. */
const PHASES = { running: 'running', killing: 'being killed', other: 'not running' } as const

function headLine(key: string, agent: LocalTaskDescription, view: ExplainTaskResponse): string {
  const { source, from, state, since } =
    view.sources.find((each) => key.startsWith(`${each.source}/`)) ?? view.agent
  const { name, framework, phase, health, runtime, agentIp, addresses } = agent
  const own = addresses.length === 0 ? 'no address' : addresses.join(', ')
  // Omit the health of a task that is not running. Without health checks it would read `healthy`.
  const how = phase === 'other' ? PHASES.other : `${PHASES[phase]}, ${health}`
  const what = source === 'agent' ? 'the agent' : from
  const age = state === 'current' ? '' : ` (as it was before ${since}: ${what} is not read)`
  if (source !== 'agent') return `  ${source} on ${agentIp}: ${name}, ${how}${age}`
  return `  agent ${agentIp}: ${name} of ${framework}, ${how}, ${runtime}, ${own}${age}`
}

function portLines({ ports }: LocalTaskDescription): string[] {
  if (ports.length === 0) return ['    no ports or VIP labels']
  return ports.map(({ port, vip, verdict, reason, endpoints }) => {
    const label = vip === undefined ? '' : ` for VIP ${vip}`
    const where = endpoints.length === 0 ? '' : ` at ${endpoints.join(', ')}`
    const what = { backend: 'a backend', draining: 'drains', none: 'no backend' }[verdict]
    return `    port ${port}${label}: ${what}${where}: ${reason}`
  })
}

/**
 * Directs the operator to the node that runs the task, because only that node can report why a port
 * is not a VIP backend.
 */
function remoteNodeLines({ key, published }: TaskExplanation): string[] {
  const addresses = new Set(published.flatMap(({ address }) => address ?? []))
  return [...addresses].map((at) => `  more on its node, ${at}: navstar tasks show ${key}`)
}

function publishedLine({ node, vip, endpoint, weight }: GossipedVipBackend): string {
  const publisher = node === undefined ? 'this node' : `node ${node.slice(0, 8)}`
  return `  ${publisher} publishes: ${endpoint} for ${vip}, weight ${weight}`
}
