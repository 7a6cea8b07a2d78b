/** Finds the Mesos agent of this host for `--mesos auto`. Only addresses of this host are tried. */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { parseEnv } from 'node:util'
import { tryConnect } from '../base/connect.ts'
import type { Log } from '../base/log.ts'
import { type Ip, isLoopback, parseIp } from '../model/ip.ts'
import { parsePort } from '../model/port.ts'
import { formatEndpoint } from '../model/vip.ts'
import { AGENT_PORT, type MesosOptions } from './config.ts'

/** Later ones count. **Source:** mesos-deb-packaging `mesos-init-wrapper`; DC/OS `dcos-mesos-slave.service` */
const ENVIRONMENT_FILES = [
  ...['etc/default/mesos', 'etc/default/mesos-slave', 'etc/default/mesos-agent'],
  ...['opt/mesosphere/etc/mesos-slave-common', 'var/lib/dcos/mesos-slave-common'],
]
/** These have a file per flag. */
const FLAG_FOLDERS = ['etc/mesos-slave', 'etc/mesos-agent']
const CONNECT_MS = 500

/**
 * The URL at which an agent listens now, e.g. `http://10.0.0.7:5051`; https when certificates are given.
 *
 * @param root where the agent's files are looked for
 */
export async function findAgent(
  { agentIp, caPem }: Pick<MesosOptions, 'agentIp' | 'caPem'>,
  log: Log,
  root = '/',
): Promise<string | undefined> {
  const settings = await agentSettings(root, log)
  const port = parsePort(settings['MESOS_PORT'] ?? '') ?? AGENT_PORT
  const links = Object.values(networkInterfaces()).flatMap((each) => each ?? [])
  const isOwn = (ip: Ip) => isLoopback(ip) || links.some(({ address }) => address === ip)
  const others = links.filter(({ family }) => family === 'IPv4').map(({ address }) => address)
  const texts = new Set([settings['MESOS_IP'], '127.0.0.1', agentIp, ...others])
  const places = [...texts]
    .flatMap((text) => parseIp(text ?? '') ?? [])
    .filter(isOwn)
    .map((address) => ({ address, port }))
  const results = await Promise.all(places.map((place) => tryConnect(place, CONNECT_MS)))
  const place = places[results.indexOf('connected')]
  return place && `${caPem === undefined ? 'http' : 'https'}://${formatEndpoint(place)}`
}

/** What the usual files of an agent set, as variables, e.g. `MESOS_PORT`. */
export async function agentSettings(root: string, log: Log): Promise<NodeJS.Dict<string>> {
  const read = async (path: string) => {
    if (!existsSync(path)) return ''
    return readFile(path, 'utf8').catch((error: unknown) => {
      log.debug('a file of the Mesos agent cannot be read', { path, error })
      return ''
    })
  }
  const settings: NodeJS.Dict<string> = {}
  for (const file of ENVIRONMENT_FILES)
    Object.assign(settings, parseEnv(await read(join(root, file))))
  for (const folder of FLAG_FOLDERS) {
    for (const flag of ['ip', 'port', 'network_cni_config_dir', 'network_cni_plugins_dir']) {
      const value = (await read(join(root, folder, flag))).trim()
      if (value !== '') settings[`MESOS_${flag.toUpperCase()}`] = value
    }
  }
  return settings
}
