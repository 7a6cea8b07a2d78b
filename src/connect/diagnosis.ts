/**
 * Turns the observations about a backend that cannot be reached into one cause and its fix. The
 * tests go from the most certain evidence to the least: navstar's own rules, the task's sockets, and
 * then where on the path a connection still succeeds. This file performs no I/O.
 */
import { formatCount, formatList } from '../base/text.ts'
import type { NodeRow } from '../model/cluster-view.ts'
import { familyOf, type Ip, isLoopback } from '../model/ip.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { Destination, PolicyVerdict } from './inputs.ts'
import type { Inspection } from './inspection.ts'
import type { Finding } from './report.ts'

/** Everything that is known about a failed connection to one backend. */
export interface BackendEvidence {
  readonly destination: Destination
  /** The task's id, if the destination is a backend of a service. */
  readonly task: string | undefined
  /** The node that runs the backend. Undefined for a machine outside the cluster. */
  readonly node: Pick<NodeRow, 'host' | 'state' | 'isSelf'> | undefined
  /** The errno of the client's attempt. */
  readonly error: string
  /** False if the client's own routing table has no route to the destination. */
  readonly hasRoute: boolean
  readonly policy: PolicyVerdict | undefined
  /** `silent` if the backend's node did not answer, and undefined if it cannot examine the backend. */
  readonly inspection: Inspection | 'silent' | undefined
  /** The address of the client's host. */
  readonly clientHost: string
  /** Whether the client's host reaches the backend. Undefined if the client is that host. */
  readonly isReachableFromHost: boolean | undefined
  /** Whether the tunnel to the backend's node works. Undefined if the path does not use it. */
  readonly isTunnelUp: boolean | undefined
}

/** The errors that the client's own kernel returns before it sends a packet. */
const CLIENT_ERRORS: Readonly<Record<string, readonly [problem: string, fix: string]>> = {
  EADDRNOTAVAIL: [
    'The client has no free source port',
    'Reuse connections, or widen net.ipv4.ip_local_port_range in the client.',
  ],
  EMFILE: ['The daemon has run out of file descriptors', 'Look at its log: journalctl -u navstar'],
}

const ERROR_PHRASES: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'refused',
  ECONNRESET: 'accepted, then closed',
  ETIMEDOUT: 'timed out',
  EHOSTUNREACH: 'host unreachable',
  ENETUNREACH: 'no route',
  EPERM: 'not permitted',
  EACCES: 'administratively prohibited',
}

/** Returns a short phrase for an errno, such as `timed out`. */
export function describeError(error: string): string {
  return ERROR_PHRASES[error] ?? error
}

export function diagnoseBackend(evidence: BackendEvidence): Finding {
  const [problem, fix] = CLIENT_ERRORS[evidence.error] ?? []
  if (problem && fix) return { code: 'client', message: `${problem}.`, fix }
  if (!evidence.hasRoute) return diagnoseMissingRoute(evidence.destination.address)
  return (
    diagnosePolicy(evidence.policy) ??
    diagnoseListeners(evidence) ??
    diagnoseClosing(evidence) ??
    diagnoseHost(evidence) ??
    diagnosePath(evidence) ??
    diagnoseDetachment(evidence) ??
    diagnoseByError(evidence)
  )
}

/** Explains that the client's routing table has no route to an address. */
export function diagnoseMissingRoute(address: Ip): Finding {
  return {
    code: 'no-route',
    message: `The client has no route to ${address}.`,
    fix: `Give the client an IPv${familyOf(address)} default route, or attach it to a network that has one.`,
  }
}

function nameBackend({ task, destination, node }: BackendEvidence): string {
  const endpoint = formatEndpoint(destination)
  const host = node && node.host !== destination.address ? ` on host ${node.host}` : ''
  return task === undefined ? `${endpoint}${host}` : `Task ${task} (${endpoint}${host})`
}

function diagnosePolicy(policy: PolicyVerdict | undefined): Finding | undefined {
  if (policy === undefined || policy.passes) return undefined
  const { reason, fromNetwork, toNetwork } = policy
  return {
    code: 'isolation',
    message: `Network isolation blocks traffic from ${fromNetwork} to ${toNetwork}: ${reason}.`,
    fix:
      `Run the client in network ${toNetwork}, or allow the pair: ` +
      `navstar networks set ${toNetwork} --allow ${fromNetwork}`,
  }
}

/** Returns undefined if the task listens where the backend is expected, or if that is unknown. */
export function diagnoseListeners(evidence: BackendEvidence): Finding | undefined {
  const { inspection, destination, task } = evidence
  if (inspection === 'silent' || inspection?.listeners === undefined) return undefined
  const { port, listeners, addresses } = inspection
  const name = nameBackend(evidence)
  const onPort = listeners.filter((each) => each.port === port)
  const isReachable = ({ address }: (typeof onPort)[number]) =>
    address === '::' ||
    (address === '0.0.0.0' && familyOf(destination.address) === 4) ||
    addresses.includes(address)
  if (onPort.some(isReachable)) return undefined
  const wildcard = familyOf(destination.address) === 4 ? '0.0.0.0' : '[::]'
  const bound = formatList(onPort.map(formatEndpoint))
  const fix = `Make the program listen on ${wildcard}:${port}.`
  if (onPort.length > 0) {
    return onPort.every(({ address }) => isLoopback(address))
      ? { code: 'loopback', message: `${name} listens only on loopback (${bound}).`, fix }
      : { code: 'bind-address', message: `${name} listens only on ${bound}.`, fix }
  }
  // An unconnected UDP socket on an ephemeral port is more likely a client's than a server's.
  const isServer = (each: (typeof listeners)[number]) =>
    !isLoopback(each.address) && (destination.protocol === 'tcp' || each.port < 32_768)
  const others = [...new Set(listeners.filter(isServer).map((each) => String(each.port)))]
  if (others.length > 0) {
    return {
      code: 'backend-port',
      message: `${name} listens on port ${formatList(others)}, not on ${port}.`,
      fix:
        task === undefined
          ? `Connect to port ${others[0]}.`
          : `Declare port ${others[0]} for the VIP (with Docker: the label VIP_0_PORT=${others[0]}), or make the program listen on ${port}.`,
    }
  }
  return {
    code: 'refused',
    message: `${name} has no program that listens on ${destination.protocol.toUpperCase()} port ${port}.`,
    fix: task === undefined ? 'Start the server, or check the port.' : suggestHealthCheck(task),
  }
}

function suggestHealthCheck(task: string): string {
  return `Read the log of ${task}: its server has crashed, is still starting, or uses another port. A health check keeps such a task out of the service.`
}

/** The handshake has succeeded, so neither the path nor a firewall is at fault. */
function diagnoseClosing(evidence: BackendEvidence): Finding | undefined {
  if (evidence.error !== 'ECONNRESET') return undefined
  return {
    code: 'closed',
    message: `${nameBackend(evidence)} accepts connections, but closes them at once.`,
    fix: `Read the log of ${evidence.task ?? 'the server'}: it turns this client away, is at its connection limit, or is a proxy whose own server is down.`,
  }
}

function diagnoseHost(evidence: BackendEvidence): Finding | undefined {
  const { node, error, inspection } = evidence
  if (node === undefined || inspection !== 'silent' || error === 'ECONNREFUSED') return undefined
  if (node.state === 'unmanaged') return undefined
  const state = node.state === 'alive' ? 'its daemon does not answer either' : `it is ${node.state}`
  return {
    code: 'host-down',
    message: `Host ${node.host} is down or cut off from host ${evidence.clientHost}: ${state}.`,
    fix: `Check the power and the network of that host (navstar nodes show ${node.host}), and there its firewall: navstar doctor`,
  }
}

/** Locates the filter between a client and a backend that is known to listen. */
function diagnosePath(evidence: BackendEvidence): Finding | undefined {
  const { inspection, node, error, destination, clientHost } = evidence
  if (typeof inspection !== 'object' || node === undefined) return undefined
  const name = nameBackend(evidence)
  const listeners = inspection.listeners?.filter(({ port }) => port === inspection.port)
  const pending = Math.max(0, ...(listeners ?? []).map((each) => each.pendingConnections))
  if (pending > 0 && error === 'ETIMEDOUT' && !inspection.isReachableLocally) {
    return {
      code: 'overloaded',
      message: `${name} does not accept connections; its queue is full with ${formatCount(pending, 'connection')}.`,
      fix: 'The program hangs, is paused or is overloaded. Restart it, or add instances.',
    }
  }
  if (listeners === undefined && !inspection.isReachableLocally) return undefined
  const verb = error === 'ETIMEDOUT' ? 'drops' : 'rejects'
  const port = `${destination.protocol.toUpperCase()} port ${destination.port}`
  const firewall = (message: string, fix: string) => ({
    code: 'firewall',
    message,
    fix: `${fix} To see a host's rules: nft list ruleset`,
  })
  if (evidence.isTunnelUp === false) {
    return firewall(
      `The tunnel between hosts ${clientHost} and ${node.host} is blocked, although the hosts reach each other.`,
      'Open UDP port 64000 between the two hosts, in both directions, or 64001 if the cluster is encrypted.',
    )
  }
  if (inspection.isReachableLocally === false) {
    const mapping = inspection.port === destination.port ? '' : ', or its port mapping is missing'
    return firewall(
      `${name} listens, but a firewall on that host or in the container ${verb} even the host's own connections${mapping}.`,
      `Allow ${port} on host ${node.host} and in the container.`,
    )
  }
  const where = evidence.isReachableFromHost
    ? `in the client's container, or on forwarded traffic of host ${clientHost},`
    : `on host ${node.host}, on host ${clientHost} or between them`
  return firewall(
    `${name} listens, but a firewall ${node.isSelf ? `on host ${node.host} or in a container` : where} ${verb} the connection.`,
    `Allow ${port} to ${destination.address} for the client.`,
  )
}

/** The backend's node knows the container's address, but finds it in no network namespace. */
function diagnoseDetachment(evidence: BackendEvidence): Finding | undefined {
  const { inspection, destination, node, error } = evidence
  if (typeof inspection !== 'object' || inspection.hasNamespace) return undefined
  if (node === undefined || node.host === destination.address || error === 'ECONNREFUSED')
    return undefined
  return {
    code: 'detached',
    message: `${nameBackend(evidence)} has lost its network: no container on that host has the address.`,
    fix: 'Start the task again. After a restart of Docker, Nomad needs: nomad job restart -reschedule JOB',
  }
}

/** The last resort, for a backend whose machine cannot be examined. */
function diagnoseByError(evidence: BackendEvidence): Finding {
  const { error, destination, task, node } = evidence
  const name = nameBackend(evidence)
  const check = `On ${node?.host ?? destination.address}, see what listens: ss --listening --numeric --tcp --udp`
  if (node === undefined && isLoopback(destination.address)) {
    return {
      code: 'refused',
      message: `${destination.address} is the client's own container, not its host, and nothing answers there on port ${destination.port}.`,
      fix: 'Connect to the name of the service instead. See the names: navstar services list',
    }
  }
  if (error === 'ECONNREFUSED') {
    return {
      code: 'refused',
      message: `${name} refuses connections: no program listens there, or a firewall rejects them.`,
      fix: task === undefined || node === undefined ? check : suggestHealthCheck(task),
    }
  }
  if (error === 'ENETUNREACH') return diagnoseMissingRoute(destination.address)
  return {
    code: 'timeout',
    message: `${name} does not answer (${describeError(error)}): its machine is down, or a firewall blocks the port.`,
    fix: check,
  }
}
