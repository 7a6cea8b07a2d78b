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
  { name, isVerbose }: { readonly name: string; readonly isVerbose: boolean },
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
  const navstar = `./${first} ${process.cwd()}/navstar`
  const details = [
    `  ./${first} dig ${name}`,
    `  ${navstar} nodes list`,
    `  ${navstar} networks show dcos`,
  ]
  return [
    '',
    'All hosts run again, until you press Ctrl-C. Try, in another terminal:',
    `  cd ${stateDirectory}`,
    `  ./${first} curl http://${name}/`,
    `  ${navstar} services list`,
    ...(isVerbose
      ? [...details, ...hosts.slice(0, 1).map(fromIsolated), ...commands]
      : commands.slice(0, 2)),
    '',
    'Add -- --verbose for measurements and more failures, or -- --migration for a move from DC/OS.',
  ].join('\n')
}
