/**
 * Locates the local Mesos agent for `--mesos auto`, and determines the agent's id and IP address
 * from GET_AGENT. The search reads the agent's configuration files and probes only local addresses.
 */

import { lookup } from 'node:dns/promises'
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { parseEnv } from 'node:util'
import { NavstarError } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import { probeTcpPort } from '../../../base/net.ts'
import { connectTrusted, UntrustedListenerError } from '../../../kernel/listeners.ts'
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
  const links = Object.values(networkInterfaces()).flatMap((each) => each ?? [])
  const isOwn = (ip: Ip) => isLoopback(ip) || links.some(({ address }) => address === ip)
  const localIps = links.filter(({ family }) => family === 'IPv4').map(({ address }) => address)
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

/** Resolves a host name with the system resolver. The order of the addresses is unspecified. */
async function lookupHost(hostname: string): Promise<readonly string[]> {
  return (await lookup(hostname, { all: true })).map(({ address }) => address)
}

/** The fields of a GET_AGENT response that identify the agent. */
export interface AgentIdentity {
  /** The Mesos agent id. Undefined until the agent has registered with a master. */
  readonly id: string | undefined
  /** The libprocess PID, e.g. `slave(1)@10.0.0.1:5051`. Empty if the agent does not report it. */
  readonly pid: string
  readonly hostname: string
}

/**
 * Returns the Mesos agent's IP address, taken from its libprocess PID (`slave(1)@10.0.0.1:5051`).
 * If the PID has no address, the agent's host name is resolved instead.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (handle_agent) resolves the host name
 *
 * @param resolve replaces the system resolver in tests
 * @throws NavstarError MESOS_UNREACHABLE when the name does not resolve
 */
export async function resolveAgentIp(
  { pid, hostname }: AgentIdentity,
  resolve: typeof lookupHost = lookupHost,
): Promise<Ip> {
  const literal = parsePidAddress(pid) ?? parseIp(hostname)
  if (literal !== undefined) return literal
  const attempt = `resolve the agent’s host name ${hostname}`
  const hint = 'Set --agent-ip, or make the agent’s registered host name resolve on this host.'
  let addresses: readonly string[]
  try {
    addresses = await resolve(hostname)
  } catch (cause) {
    throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause, hint })
  }
  const address = pickAddress(addresses.flatMap((entry) => parseIp(entry) ?? []))
  if (address !== undefined) return address
  throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause: new Error('no address'), hint })
}

/** Returns the address in a libprocess PID, unless it is the wildcard address. */
function parsePidAddress(pid: string): Ip | undefined {
  const address = parseIp(pid.slice(pid.lastIndexOf('@') + 1, pid.lastIndexOf(':')))
  return address === '0.0.0.0' ? undefined : address
}

/** Parses a GET_AGENT response. @throws NavstarError MESOS_RESPONSE_INVALID */
export function parseAgentIdentity(text: string): AgentIdentity {
  const agent = parseResponse(text, 'GET_AGENT', 'get_agent')
  try {
    return {
      id: getStringAt(agent, ['agent_info', 'id', 'value']),
      pid: getStringAt(agent, ['pid']) ?? '',
      hostname: requireString(agent, ['agent_info', 'hostname']),
    }
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt: 'read GET_AGENT', cause: error })
  }
}

/**
 * Picks one of the addresses to which the Mesos agent's host name resolves. IPv4 is preferred,
 * because port mappings use IPv4. Loopback comes last, because some distributions map the host name
 * to 127.0.1.1.
 */
function pickAddress(addresses: readonly Ip[]): Ip | undefined {
  const outside = addresses.filter((address) => !isLoopback(address))
  return outside.find(isIpv4) ?? outside[0] ?? addresses.find(isIpv4) ?? addresses[0]
}
