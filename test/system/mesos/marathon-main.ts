/**
 * Stands in for Marathon on port 8080: `marathon-main.ts HOSTNAME MASTER…`.
 *
 * - `POST /v2/apps` spreads the instances of an app over both agents. The app must have one port, on
 *   the host's network or on `dcos`.
 * - `POST /tasks/ID/AGENT_IP` launches a TaskInfo, and `GET /tasks/ID` returns that task's state.
 */
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import * as v from 'valibot'
import { taskInfo } from '../../../testbed/mesos/task.ts'
import { Framework } from './framework.ts'

const labels = v.record(v.string(), v.string())
const common = { id: v.string(), instances: v.number(), cmd: v.string() }
const appSchema = v.union([
  v.strictObject({
    ...common,
    portDefinitions: v.strictTuple([v.object({ port: v.literal(0), labels })]),
  }),
  v.strictObject({
    ...common,
    networks: v.strictTuple([v.object({ mode: v.literal('container'), name: v.literal('dcos') })]),
    container: v.strictObject({
      type: v.literal('MESOS'),
      portMappings: v.strictTuple([v.strictObject({ containerPort: v.number(), labels })]),
    }),
  }),
])

const [hostname, ...masters] = process.argv.slice(2)
const framework = new Framework(masters, hostname)
let hostPort = 31_000

async function launch(app: v.InferOutput<typeof appSchema>, instance: number): Promise<void> {
  const name = app.id.slice(1)
  const [network, { containerPort: port, labels }] =
    'container' in app
      ? (['container', app.container.portMappings[0]] as const)
      : (['host', { ...app.portDefinitions[0], containerPort: hostPort++ }] as const)
  await framework.launch(`10.99.0.${2 - (instance % 2)}`, {
    ...taskInfo({ name, network, ports: [{ port, labels }] }),
    task_id: { value: `${name}.${instance}` },
    command: { value: `export PORT0=${port}; ${app.cmd}` },
  })
}

createServer(async (request, response) => {
  const [, resource, taskId = '', agentIp] = request.url?.split('/') ?? []
  if (resource === 'tasks') {
    if (agentIp)
      await framework.launch(agentIp, {
        ...((await json(request)) as object),
        task_id: { value: taskId },
      })
    return void response.end(await framework.outcomeOf(taskId))
  }
  const app = v.parse(appSchema, await json(request))
  for (let instance = 1; instance <= app.instances; instance++) await launch(app, instance)
  response.writeHead(201).end()
}).listen(8080)
