/** Formats the example commands that the demo prints when it leaves the cluster up. */
import type { Cluster } from '../cluster/cluster.ts'
import { COMMANDS } from '../control/commands.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { OVERLAY_PORT } from '../host/host-overlay.ts'
import type { Sandbox } from '../sandbox/layout.ts'

/** Returns a request from a container in the isolated network, which the network policy rejects. */
function fromIsolated({ overlay, sandbox }: ClusterHost): string {
  const { namespace } = overlay.containerIn('blue')
  const url = `http://${overlay.containerIn('dcos').address}:${OVERLAY_PORT}/`
  return `  NETNS=${namespace} ./${sandbox.name} curl ${url}   # refused: blue is isolated`
}

export function formatInstructions(
  { hosts }: Cluster,
  { stateDirectory }: Sandbox,
  name: string,
): string {
  const names = hosts.map((host) => host.name)
  const [first = 'h1'] = names
  const joined = [...names, `h${names.length + 1}`]
  const rows = COMMANDS.map(({ name: command, usage, summary }) => {
    const isAfterJoin = command === 'cut'
    return [`./${command} ${usage(isAfterJoin ? joined : names)}`, summary] as const
  })
  const width = Math.max(...rows.map(([typed]) => typed.length))
  const commands = rows.map(([typed, summary]) => `  ${typed.padEnd(width)}  ${summary}`)
  return [
    '',
    'The cluster stays up. Try, in another terminal:',
    `  cd ${stateDirectory}`,
    `  ./${first} curl http://${name}/`,
    `  ./${first} dig ${name}`,
    `  ./${first} ${process.cwd()}/navstar services list`,
    `  ./${first} ${process.cwd()}/navstar nodes list`,
    `  ./${first} ${process.cwd()}/navstar status`,
    `  ./${first} ${process.cwd()}/navstar networks show dcos`,
    ...hosts.slice(0, 1).map(fromIsolated),
    ...commands,
    'For a migration from DC/OS, run: npm run demo -- --migration',
    'Ctrl-C ends it and removes everything.',
  ].join('\n')
}
