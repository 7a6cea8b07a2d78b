/**
 * The systemd unit of this host's Mesos agent. Root writes into the folders that its flags name, so the agent's API is
 * not asked for them: any user can listen on its port.
 */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { parseEnv } from 'node:util'
import { run } from '../base/run.ts'

/** **Source:** mesos-deb-packaging; DC/OS `packages/mesos` */
export const AGENT_UNITS: readonly string[] = [
  'mesos-agent.service',
  'mesos-slave.service',
  'dcos-mesos-slave.service',
  'dcos-mesos-slave-public.service',
]

/** The unit of an agent. */
export interface AgentUnit {
  readonly name: string
  /** Its environment, and its flags as variables, e.g. `MESOS_WORK_DIR`. Those of a running process count. */
  readonly settings: NodeJS.Dict<string>
}

/** Finds the unit, a running one first. @throws Error when systemd or a file of the unit cannot be read */
export async function findAgentUnit(): Promise<AgentUnit | undefined> {
  if (!existsSync('/run/systemd/system')) return undefined
  const units = (await run('systemctl', ['show', ...AGENT_UNITS]))
    .split('\n\n')
    .filter((text) => /^LoadState=loaded$/m.test(text))
  const unit = units.find((text) => !/^MainPID=0$/m.test(text)) ?? units[0]
  if (unit === undefined) return undefined
  const words = (property: string) =>
    (unit.match(new RegExp(`(?<=^${property}=).*`, 'gm')) ?? []).flatMap((line) => line.split(' '))
  const settings = settingsIn(words('Environment'))
  for (const path of words('EnvironmentFiles').filter((word) => existsSync(word)))
    Object.assign(settings, parseEnv(await readFile(path, 'utf8')))
  Object.assign(settings, settingsIn(words('ExecStart')))
  const [pid] = words('MainPID')
  for (const file of pid === '0' ? [] : ['environ', 'cmdline']) {
    const text = await readFile(`/proc/${pid}/${file}`, 'utf8')
    Object.assign(settings, settingsIn(text.split('\0')))
  }
  return { name: words('Id').join(), settings }
}

/** Reads words such as `MESOS_PORT=5051` and `--port=5051`; not those with a variable that is yet to be expanded. */
function settingsIn(words: readonly string[]): NodeJS.Dict<string> {
  const pairs = words.flatMap((word) => {
    const [, name, value] = /^(?:--|MESOS_)(\w+)=([^$]*)$/.exec(word) ?? []
    return name === undefined ? [] : [[`MESOS_${name.toUpperCase()}`, value]]
  })
  return Object.fromEntries(pairs)
}
