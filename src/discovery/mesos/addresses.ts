/** The addresses of the local agent and of the masters, for this node's DNS records. */
import { parseUrlAddress } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import { type Port, parsePort } from '../../model/port.ts'
import type { MasterWatcher } from './mesos.ts'

interface MasterAddresses {
  readonly kind: 'masters'
  readonly sinceMs: number
  readonly leaderPort?: Port
  readonly addresses: readonly Ip[]
}

/**
 * Returns the Mesos masters' addresses, leader first, or undefined while leader detection is in
 * progress. A master that is known only by host name is left out, because a DNS record needs an
 * address.
 */
export function listMasterIps(watcher: MasterWatcher): MasterAddresses | undefined {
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

export function parseUrlPort(url: string | undefined): ReturnType<typeof parsePort> {
  if (url === undefined) return undefined
  const { port, protocol } = new URL(url)
  return parsePort(port || (protocol === 'https:' ? '443' : '80'))
}
