/** Converts the results of service discovery into the inputs for this node's DNS records. */
import { hostname } from 'node:os'
import type { LocalMesosAgent, MasterWatcher } from '../discovery/discovery.ts'
import type { LocalDnsRecordSources, MesosMasterAddressReport } from '../dns/dns.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { parsePort } from '../model/port.ts'

/**
 * Extracts the inputs for this node's DNS records (tasks, node address and Mesos masters) from
 * service discovery.
 */
export function toLocalDnsRecordSources({
  mesos,
  tasks,
  masters,
  nodeIp,
}: {
  readonly mesos: LocalMesosAgent
  readonly tasks: LocalDnsRecordSources['tasks']
  readonly masters: MasterWatcher | undefined
  readonly nodeIp: () => Ip | undefined
}): Omit<LocalDnsRecordSources, 'addressPolicy'> {
  return {
    tasks,
    nodeIp,
    hostName: hostname(),
    agentPort: () => parseUrlPort(mesos.url),
    masters: () => masters && getMesosMasterAddresses(masters),
  }
}

/**
 * Returns the Mesos masters' addresses, leader first, or undefined while leader detection is in
 * progress. A master that is known only by host name is left out, because a DNS record needs an
 * address.
 */
export function getMesosMasterAddresses(
  watcher: MasterWatcher,
): MesosMasterAddressReport | undefined {
  const { state, leader, masters, problem, leaderSinceWallMs } = watcher.status().leader
  if (state === 'searching' && (problem === undefined || masters.length === 0)) return undefined
  // DC/OS masters find ZooKeeper as `zk-1.zk`, so that name must resolve before any master runs.
  // Such a report ranks behind every report of a leader.
  const sinceMs = state === 'searching' ? 0 : leaderSinceWallMs
  const leaderIp = leader === undefined ? undefined : parseUrlAddress(leader)
  const leaderPort = leaderIp && leader && parseUrlPort(leader)
  const all = [leaderIp, ...masters.map(parseUrlAddress)]
  const addresses = [...new Set(all.filter((address) => address !== undefined))]
  return { kind: 'masters', sinceMs, ...(leaderPort && { leaderPort }), addresses }
}

function parseUrlAddress(url: string): Ip | undefined {
  return parseIp(new URL(url).hostname.replace(/^\[|\]$/g, ''))
}

function parseUrlPort(url: string | undefined): ReturnType<typeof parsePort> {
  if (url === undefined) return undefined
  const { port, protocol } = new URL(url)
  return parsePort(port || (protocol === 'https:' ? '443' : '80'))
}
