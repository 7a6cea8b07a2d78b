/**
 * Locates the local Mesos agent for `--mesos auto`, and determines the agent's id and IP address
 * from GET_AGENT. The search reads the agent's configuration files and probes only local addresses.
 */

import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { parseEnv } from 'node:util'
import { NavstarError } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import { probeTcpPort, readOwnAddresses } from '../../../base/net.ts'
import { connectTrusted, UntrustedListenerError } from '../../../kernel/listeners.ts'
import { isHostDependentAddress } from '../../../model/cidr.ts'
import { parseUrlAddress } from '../../../model/endpoint.ts'
import { type Ip, isIpv4, isLoopback, parseIp } from '../../../model/ip.ts'
import { parsePort } from '../../../model/port.ts'
import { formatEndpoint } from '../../../model/vip.ts'
import { AGENT_PORT, type MesosOptions } from '../../config.ts'
import { UNTRUSTED_AGENT_HINT } from '../client.ts'
import { FieldError, getStringAt, requireString } from '../json.ts'
import { parseResponse } from './state.ts'

/**
 * The files that set the Mesos agent's environment variables. Later files override earlier ones.
 *
 * **Source:** mesos-deb-packaging `mesos-init-wrapper`; DC/OS `dcos-mesos-slave.service`
 */
const ENVIRONMENT_FILES = [
  ...['etc/default/mesos', 'etc/default/mesos-slave', 'etc/default/mesos-agent'],
  ...['opt/mesosphere/etc/mesos-slave-common', 'var/lib/dcos/mesos-slave-common'],
]
/** The Mesos agent's configuration directories, which contain one file per command-line flag. */
const FLAG_FOLDERS = ['etc/mesos-slave', 'etc/mesos-agent']
const CONNECT_MS = 500

/**
 * Probes local addresses for a Mesos agent, and returns the URL of the first that accepts a
 * connection, e.g. `http://10.0.0.7:5051`. It uses `https` if CA certificates are configured.
 * A listener counts only if it belongs to root or to one of `agentUids`.
 *
 * @param root the file system root under which the agent's configuration files are read
 * @param onUntrusted receives a `MESOS_UNREACHABLE` error for each listener that is ignored
 */
export async function findAgentUrl(
  { agentIp, caPem, agentUids }: Pick<MesosOptions, 'agentIp' | 'caPem' | 'agentUids'>,
  log: Log,
  root = '/',
  onUntrusted?: (error: NavstarError) => void,
): Promise<string | undefined> {
  const settings = await readAgentFiles(root, log)
  const port = parsePort(settings['MESOS_PORT'] ?? '') ?? AGENT_PORT
  const own = readOwnAddresses()
  const isOwn = (ip: Ip) => isLoopback(ip) || own.has(ip)
  const localIps = [...own].filter(isIpv4)
  const texts = new Set([settings['MESOS_IP'], '127.0.0.1', agentIp, ...localIps])
  const candidates = [...texts]
    .flatMap((text) => parseIp(text ?? '') ?? [])
    .filter(isOwn)
    .map((address) => ({ address, port }))
  const isAgent = async (candidate: (typeof candidates)[number]): Promise<boolean> => {
    // A refused connection costs far less than reading the kernel's list of listeners.
    if ((await probeTcpPort(candidate, CONNECT_MS)) !== 'connected') return false
    const server = { host: candidate.address, port, connectTimeoutMs: CONNECT_MS }
    try {
      const socket = await connectTrusted(server, agentUids)
      socket.destroy()
      return true
    } catch (cause) {
      if (!(cause instanceof UntrustedListenerError)) return false
      const attempt = `use ${formatEndpoint(candidate)} as the Mesos agent`
      onUntrusted?.(
        new NavstarError('MESOS_UNREACHABLE', { attempt, cause, hint: UNTRUSTED_AGENT_HINT }),
      )
      return false
    }
  }
  const endpoint = candidates[(await Promise.all(candidates.map(isAgent))).indexOf(true)]
  return endpoint && `${caPem === undefined ? 'http' : 'https'}://${formatEndpoint(endpoint)}`
}

/** Reads the agent's standard configuration files into variables such as `MESOS_PORT`. */
export async function readAgentFiles(root: string, log: Log): Promise<NodeJS.Dict<string>> {
  const read = async (path: string) => {
    if (!existsSync(path)) return ''
    return readFile(path, 'utf8').catch((error: unknown) => {
      log.debug('failed to read mesos agent configuration file', { path, error })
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

/** The fields of a GET_AGENT response that identify the agent. */
export interface AgentIdentity {
  /** The Mesos agent id. Undefined until the agent has registered with a master. */
  readonly id: string | undefined
  readonly hostname: string
}

/**
 * Returns the address to which the Mesos agent is bound, or else the local address that it gives as
 * its host name, as on DC/OS. A host name is never resolved: Debian maps it to 127.0.1.1, and a cloud
 * to an address that the host lacks.
 *
 * @param url the URL at which the agent has answered
 */
export function findAgentIp(
  url: string | undefined,
  { hostname }: AgentIdentity,
  ownAddresses: ReadonlySet<Ip>,
): Ip | undefined {
  const candidates = [url === undefined ? undefined : parseUrlAddress(url), parseIp(hostname)]
  return candidates.find((each) => each && ownAddresses.has(each) && !isHostDependentAddress(each))
}

/** Parses a GET_AGENT response. @throws NavstarError MESOS_RESPONSE_INVALID */
export function parseAgentIdentity(text: string): AgentIdentity {
  const agent = parseResponse(text, 'GET_AGENT', 'get_agent')
  try {
    return {
      id: getStringAt(agent, ['agent_info', 'id', 'value']),
      hostname: requireString(agent, ['agent_info', 'hostname']),
    }
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt: 'read GET_AGENT', cause: error })
  }
}
