/** Reads the systemd units of Mesos, for `navstar init` and `navstar setup`. */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { parseEnv } from 'node:util'
import { execCommand } from '../../base/exec.ts'

/**
 * The names that the Mesos agent's systemd unit has in known distributions.
 *
 * **Source:** mesos-deb-packaging; DC/OS `packages/mesos`
 */
export const AGENT_UNITS: readonly string[] = [
  'mesos-agent.service',
  'mesos-slave.service',
  'dcos-mesos-slave.service',
  'dcos-mesos-slave-public.service',
]

const MASTER_UNITS = ['mesos-master.service', 'dcos-mesos-master.service']

/** Returns true if this host has the unit of an agent or of a master. */
export async function isMesosInstalled(): Promise<boolean> {
  return (await showUnits([...AGENT_UNITS, ...MASTER_UNITS])).length > 0
}

/** Returns the properties of each of these units that exists, as `systemctl show` prints them. */
async function showUnits(names: readonly string[]): Promise<readonly string[]> {
  if (!existsSync('/run/systemd/system')) return []
  const units = (await execCommand('systemctl', ['show', ...names])).split('\n\n')
  return units.filter((text) => /^LoadState=loaded$/m.test(text))
}

/** The drop-in in which `navstar setup` gives CNI directories to the agent's unit. */
export function cniDropInPath(unit: string): string {
  return `/etc/systemd/system/${unit}.d/navstar-cni.conf`
}

/** The systemd unit of the local Mesos agent. */
export interface AgentUnit {
  readonly name: string
  /**
   * The Mesos agent's environment variables and command-line flags. Flags are stored as variables,
   * e.g. `--work_dir` as `MESOS_WORK_DIR`. If the agent is running, the values of its process
   * override those in the systemd unit.
   */
  readonly settings: NodeJS.Dict<string>
}

/**
 * Finds the Mesos agent's systemd unit and reads the agent's flags from it. A running unit is
 * preferred. The agent's HTTP API is not a safe source for these flags: any local user could bind
 * its port and choose the directories into which root then writes.
 *
 * @throws Error if systemd or one of the unit's files cannot be read
 */
export async function findAgentUnit(): Promise<AgentUnit | undefined> {
  const units = await showUnits(AGENT_UNITS)
  const unit = units.find((text) => !/^MainPID=0$/m.test(text)) ?? units[0]
  if (unit === undefined) return undefined
  const words = (property: string) =>
    (unit.match(new RegExp(`(?<=^${property}=).*`, 'gm')) ?? []).flatMap((line) => line.split(' '))
  const settings = parseSettings(words('Environment'))
  for (const path of words('EnvironmentFiles').filter((word) => existsSync(word)))
    Object.assign(settings, parseEnv(await readFile(path, 'utf8')))
  Object.assign(settings, parseSettings(words('ExecStart')))
  const [pid] = words('MainPID')
  for (const file of pid === '0' ? [] : ['environ', 'cmdline']) {
    const text = await readFile(`/proc/${pid}/${file}`, 'utf8')
    Object.assign(settings, parseSettings(text.split('\0')))
  }
  return { name: words('Id').join(), settings }
}

/**
 * Parses environment variables (`MESOS_PORT=5051`) and flags (`--port=5051`). Those that contain an
 * unexpanded `$` are skipped.
 */
function parseSettings(words: readonly string[]): NodeJS.Dict<string> {
  const pairs = words.flatMap((word) => {
    const [, name, value] = /^(?:--|MESOS_)(\w+)=([^$]*)$/.exec(word) ?? []
    return name === undefined ? [] : [[`MESOS_${name.toUpperCase()}`, value]]
  })
  return Object.fromEntries(pairs)
}
