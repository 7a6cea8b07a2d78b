/**
 * Stands in for Marathon's `POST /v2/apps` on port 8080: `marathon-main.ts MASTER`. It launches the
 * instances of an app that has one port, on the host's network or on `dcos`, and refuses other apps.
 */
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import * as v from 'valibot'
import { taskInfo } from '../../../../testbed/mesos/task.ts'
import { Framework } from '../../mesos/framework.ts'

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

const framework = new Framework(process.argv[2] ?? '')
let hostPort = 31_000

async function launch(app: v.InferOutput<typeof appSchema>, instance: number): Promise<void> {
  const name = app.id.slice(1)
  const [network, { containerPort: port, labels }] =
    'container' in app
      ? (['container', app.container.portMappings[0]] as const)
      : (['host', { ...app.portDefinitions[0], containerPort: hostPort++ }] as const)
  await framework.launch({
    ...taskInfo({ name, network, ports: [{ port, labels }] }),
    task_id: { value: `${name}.${instance}` },
    command: { value: `export PORT0=${port}; ${app.cmd}` },
  })
}

createServer(async (request, response) => {
  const app = v.parse(appSchema, await json(request))
  for (let instance = 1; instance <= app.instances; instance++) await launch(app, instance)
  response.writeHead(201).end()
}).listen(8080)
