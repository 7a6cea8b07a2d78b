/** Demo scenario: `navstar connect` tests a connection from another host. */
import type { CheckFailure, ScenarioContext } from './scenario.ts'

const NAME = 'web.marathon.l4lb.thisdcos.directory'

/** Connects from the last host, on the first host's request. */
export async function showConnect({
  cluster,
  first,
  print,
}: ScenarioContext): Promise<CheckFailure> {
  const from = (cluster.running.at(-1) ?? first).ip
  const output = await first.navstar('connect', `${NAME}:80`, '--from', from).catch(String)
  const lines = output.trim().split('\n')
  const firstOfEachStep = Map.groupBy(lines, (line) => line.split(/ +/)[1]).values()
  print(`navstar connect ${NAME}:80 --from ${from}, with the first line of each step:`)
  for (const [line] of firstOfEachStep) if (line) print(`  ${line}`)
  return output.includes('The connection works')
    ? undefined
    : 'MISSED: navstar connect reports a fault'
}
