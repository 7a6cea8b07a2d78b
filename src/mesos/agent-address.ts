import { lookup } from 'node:dns/promises'
import { NavstarError } from '../base/error.ts'
import { type Ip, isIpv4, isLoopback, parseIp } from '../model/ip.ts'
import { FieldError, requiredTextAt, textAt } from './state/json-fields.ts'
import { bodyOf } from './state/state.ts'

/** The addresses of a host name, in any order, by the system's resolver. */
async function lookupHost(hostname: string): Promise<readonly string[]> {
  return (await lookup(hostname, { all: true })).map(({ address }) => address)
}

/** What an agent says of itself. */
export interface AgentIdentity {
  /** Mesos' id of it; undefined before it is registered. */
  readonly id: string | undefined
  /** E.g. `slave(1)@10.0.0.1:5051`; empty: it does not say. */
  readonly pid: string
  readonly hostname: string
}

/**
 * The agent's address: the one in its pid where it names one (`slave(1)@10.0.0.1:5051`), else its
 * registered host name, which may be an address itself.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (handle_agent) resolves the host name
 *
 * @param resolve another resolver than the system's, for tests
 * @throws NavstarError MESOS_UNREACHABLE when the name does not resolve
 */
export async function agentAddress(
  { pid, hostname }: AgentIdentity,
  resolve: typeof lookupHost = lookupHost,
): Promise<Ip> {
  const literal = addressOfPid(pid) ?? parseIp(hostname)
  if (literal !== undefined) return literal
  const attempt = `resolve the agent’s host name ${hostname}`
  const hint = 'Set --agent-ip, or make the agent’s registered host name resolve on this host.'
  let addresses: readonly string[]
  try {
    addresses = await resolve(hostname)
  } catch (cause) {
    throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause, hint })
  }
  const address = preferred(addresses.flatMap((entry) => parseIp(entry) ?? []))
  if (address !== undefined) return address
  throw new NavstarError('MESOS_UNREACHABLE', { attempt, cause: new Error('no address'), hint })
}

/** The address in a libprocess pid, unless it is the wildcard. */
function addressOfPid(pid: string): Ip | undefined {
  const address = parseIp(pid.slice(pid.lastIndexOf('@') + 1, pid.lastIndexOf(':')))
  return address === '0.0.0.0' ? undefined : address
}

/** Reads the answer to GET_AGENT. @throws NavstarError MESOS_RESPONSE_INVALID */
export function readAgentIdentity(text: string): AgentIdentity {
  const agent = bodyOf(text, 'GET_AGENT', 'get_agent')
  try {
    return {
      id: textAt(agent, ['agent_info', 'id', 'value']),
      pid: textAt(agent, ['pid']) ?? '',
      hostname: requiredTextAt(agent, ['agent_info', 'hostname']),
    }
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt: 'read GET_AGENT', cause: error })
  }
}

/**
 * Mapped ports are served on IPv4, so that comes first. Distributions map the host's own name to
 * 127.0.1.1: loopback is taken only when there is nothing else.
 */
function preferred(addresses: readonly Ip[]): Ip | undefined {
  const outside = addresses.filter((address) => !isLoopback(address))
  return outside.find(isIpv4) ?? outside[0] ?? addresses.find(isIpv4) ?? addresses[0]
}
