/**
 * `navstar tasks` lists the tasks of all nodes, and shows why each port of a task is or is not a VIP
 * backend. Only the node that runs a task knows that, so `show` finds the node and asks it.
 */

import type {
  ExplainTaskResponse,
  KnownBackend,
  LocalTaskView,
  TaskExplanation,
} from '../../api/routes/explain-task.ts'
import { errorMessageOf } from '../../base/errors.ts'
import { suggestName } from '../../base/suggest.ts'
import type { MissingNode, TaskList, TaskRow } from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseTaskKey } from '../../model/task.ts'
import { type CliCommand, type CliGroup, callDaemonApi, type ParsedArgs } from '../command.ts'
import { formatListedCount, formatMissing, formatTable } from '../format.ts'
import { fetchNetworkName } from '../names.ts'
import { NODE_FLAG, runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'

const showTaskCommand: CliCommand = {
  name: 'tasks show',
  summary: 'Show a task’s state, and why its ports are or are not backends',
  description: [
    'TASK is the id, the name or an address of a task or container, a backend’s address and port, or a',
    'prefix of an id or name. Backends in the services file are tasks too. Exits with 1 if it is unknown.',
  ].join('\n'),
  operands: ['TASK'],
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => fetchDetails(args),
      format: (view) => detailsText(args.operands[0] ?? '', view),
      isHealthy: ({ tasks, rows }) => tasks.length + rows.length > 0,
    }),
}

const listTasksCommand: CliCommand = {
  name: 'tasks list',
  summary: 'List the tasks and containers of all nodes',
  description: 'WORD is part of an id, a name or an address.',
  operands: ['', 'WORD'],
  flags: [
    { ...NODE_FLAG, help: 'Only those on this node' },
    { name: 'network', placeholder: 'NETWORK', help: 'Only those in this overlay network' },
    ...VIEW_FLAGS,
  ],
  run: (args) =>
    runViewCommand(args, {
      fetch: async () => {
        const { node: host, network: text } = args.values
        const network = text && (await fetchNetworkName(args, text))
        return fetchTasks(args, { q: args.operands[0], host, network })
      },
      format: ({ total, tasks, missing }) =>
        [
          formatListedCount(total, tasks.length, 'task'),
          ...missingLines(missing),
          ...tableLines(tasks),
        ].join('\n'),
    }),
}

export const tasksGroup: CliGroup = {
  name: 'tasks',
  summary: 'List or show the tasks and containers of all nodes',
  defaultCommand: listTasksCommand,
  commands: [listTasksCommand, showTaskCommand],
}

/** Each explanation is a request to a node, and a name can denote thousands of tasks. */
const MAX_EXPLAINED = 10

interface TaskDetails extends ExplainTaskResponse {
  /** The tasks that the argument denotes. */
  readonly rows: readonly TaskRow[]
  /** The explanations by the tasks' own nodes, each with the state of that node's sources. */
  readonly answers: readonly ExplainTaskResponse[]
  readonly missing: readonly MissingNode[]
  readonly suggestion?: string | undefined
}

function fetchTasks(
  args: ParsedArgs,
  filter: Record<string, string | undefined>,
): Promise<TaskList> {
  return callDaemonApi(args, withQuery('cluster/tasks', filter))
}

/** Finds the tasks that `text` names exactly, or else by a prefix. */
function selectTasks(tasks: readonly TaskRow[], text: string): TaskRow[] {
  const address = parseEndpoint(text, 0)?.address ?? ''
  const exact = tasks.filter(
    ({ id, name, framework, addresses }) =>
      [id, name, `${name}.${framework}`].includes(text) || addresses.includes(address),
  )
  return exact.length > 0
    ? exact
    : tasks.filter(({ id, name }) => id.startsWith(text) || name.startsWith(text))
}

async function fetchDetails(args: ParsedArgs): Promise<TaskDetails> {
  const [text = ''] = args.operands
  const explain = (task: string, node?: string) =>
    callDaemonApi<ExplainTaskResponse>(args, withQuery('mesos/tasks', { task, node }))
  // This node knows the keys and addresses of all backends, and the entries of its services file.
  const local = await explain(text)
  const key = local.tasks.length === 1 && /[/:]/.test(text) ? local.tasks[0]?.key : undefined
  const name = key === undefined ? text : parseTaskKey(key).id
  const list = await fetchTasks(args, { q: parseEndpoint(name, 0)?.address ?? name })
  const rows = selectTasks(list.tasks, name)
  const missing = [...list.missing]
  const owners =
    rows.length > 0
      ? rows.map(({ id, host }) => ({ task: id, host }))
      : local.tasks.flatMap(({ key, agent, published: [first] }) =>
          agent === undefined && first?.address ? [{ task: key, host: first.address }] : [],
        )
  const asked = [...new Map(owners.map((each) => [`${each.host} ${each.task}`, each])).values()]
  const replies = await Promise.all(
    asked
      .slice(0, MAX_EXPLAINED)
      .map(({ task, host }) =>
        explain(task, host).catch(
          (error: unknown) => void missing.push({ host, reason: errorMessageOf(error) }),
        ),
      ),
  )
  const remote = replies.flatMap((each) => (each?.tasks.length ? [each] : []))
  const answers = remote.length > 0 || rows.length > 0 ? remote : [local]
  const tasks = answers.flatMap((each) => each.tasks)
  const known = tasks.length + rows.length > 0 ? [] : (await fetchTasks(args, {})).tasks
  const suggestion = suggestName(
    text,
    known.flatMap(({ id, name }) => [name, id]),
  )
  return { ...local, tasks, rows, answers, missing, suggestion }
}

function detailsText(query: string, { rows, answers, missing, suggestion }: TaskDetails): string {
  return [
    ...tableLines(rows),
    ...missingLines(missing),
    ...answers.map((each) => `${rows.length > 0 ? '\n' : ''}${formatTasks(query, each)}`),
    ...(rows.length > MAX_EXPLAINED
      ? [`Only the first ${MAX_EXPLAINED} are explained; give an id.`]
      : []),
    ...(suggestion === undefined ? [] : [`Did you mean ${suggestion}?`]),
  ].join('\n')
}

function tableLines(tasks: readonly TaskRow[]): string[] {
  const rows = tasks.map(({ name, id, host, phase, health, addresses, networks, services }) => [
    name,
    id,
    host,
    phase === 'other' ? PHASES.other : `${PHASES[phase]}, ${health}`,
    ...[addresses, networks, services].map((each) => each.join(' ') || '-'),
  ])
  return formatTable(['name', 'id', 'node', 'state', 'addresses', 'networks', 'services'], rows)
}

function missingLines(missing: readonly MissingNode[]): string[] {
  return formatMissing(missing, 'no answer')
}

/**
 * Formats the output of `navstar tasks show`. If no task matches `query` exactly, it lists the
 * tasks that start with `query`, or states that it is unknown.
 */
export function formatTasks(query: string, view: ExplainTaskResponse): string {
  const { tasks, candidates } = view
  if (tasks.length > 0) return tasks.flatMap((task) => formatTask(task, view)).join('\n')
  if (candidates.length > 0) {
    return [
      `no task is called ${query}; these have that prefix:`,
      ...candidates.map((key) => `  ${key}`),
    ].join('\n')
  }
  return [`unknown task ${query}; see navstar tasks list`, ...staleLines(view)].join('\n')
}

function sourceLines({ agent, published }: TaskExplanation, view: ExplainTaskResponse): string[] {
  if (agent !== undefined) return [headLine(agent, view), ...portLines(agent)]
  if (published.some(({ node }) => node))
    return ['  it runs on another node, which gave no details']
  return ['  no source on this node reports it', ...staleLines(view)]
}

function formatTask(task: TaskExplanation, view: ExplainTaskResponse): string[] {
  const { key, skipped, published } = task
  return [
    `task ${key}`,
    ...sourceLines(task, view),
    ...skipped.map((detail) => `  ignored: ${detail}`),
    ...(published.length === 0 ? ['  no node publishes a backend'] : published.map(publishedLine)),
  ]
}

/** Warns of each source that is not current, because a task that is not listed may still run there. */
function staleLines({ sources }: ExplainTaskResponse): string[] {
  return sources.flatMap(({ source, state, since }) => {
    if (state === 'current' || state === 'absent') return []
    const when =
      since === undefined ? 'has not responded yet' : `has been unreadable since ${since}`
    return `  ${source} ${when}: it may run tasks that are not known here; see navstar status`
  })
}

/** The display text for each lifecycle phase of a task. */
const PHASES = { running: 'running', killing: 'being killed', other: 'not running' } as const

function headLine(task: LocalTaskView, { sources }: ExplainTaskResponse): string {
  const { source, name, framework, phase, health, nodeIp, addresses } = task
  const { from, since } = sources.find((each) => each.source === source) ?? {}
  const own = addresses.length === 0 ? 'no address' : addresses.join(', ')
  // Omit the health of a task that is not running. Without health checks it would read `healthy`.
  const how = phase === 'other' ? PHASES.other : `${PHASES[phase]}, ${health}`
  const age = since === undefined ? '' : ` (as it was before ${since}: ${from} is not read)`
  return `  ${source} on ${nodeIp}: ${name} of ${framework}, ${how}, ${own}${age}`
}

function portLines({ ports }: LocalTaskView): string[] {
  if (ports.length === 0) return ['    no ports or VIP labels']
  return ports.map(({ port, vip, verdict, reason, endpoints }) => {
    const label = vip === undefined ? '' : ` for VIP ${vip}`
    const where = endpoints.length === 0 ? '' : ` at ${endpoints.join(', ')}`
    const what = { backend: 'a backend', draining: 'drains', none: 'no backend' }[verdict]
    return `    port ${port}${label}: ${what}${where}: ${reason}`
  })
}

function publishedLine({ node, vip, endpoint, weight }: KnownBackend): string {
  const publisher = node === undefined ? 'its node' : `node ${node.slice(0, 8)}`
  return `  ${publisher} publishes: ${endpoint} for ${vip}, weight ${weight}`
}
