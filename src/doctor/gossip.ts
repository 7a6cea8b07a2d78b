/** The checks of `navstar doctor` that verify whether this host can join a gossip cluster. */
import { constants, existsSync } from 'node:fs'
import { access, readFile } from 'node:fs/promises'
import { networkInterfaces } from 'node:os'
import { dirname } from 'node:path'
import type { GossipView } from '../api/routes/nodes.ts'
import { errorMessageOf } from '../base/errors.ts'
import type { DaemonConfig } from '../config/config.ts'
import { readKeyFile } from '../gossip/gossip.ts'
import type { Endpoint } from '../model/endpoint.ts'
import { type Ip, isIpv4, parseIp } from '../model/ip.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  type DoctorResult,
  failCheck,
  passCheck,
  tryBindTcp,
  tryBindUdp,
  warnCheck,
} from './check.ts'

/**
 * Checks the prerequisites for gossip: the cluster key file, the state directory, the gossip port
 * and the MTU. If `navstar doctor` was run without a cluster id or key file, it reports only
 * whether the running daemon belongs to a cluster.
 *
 * @param running the daemon's gossip status, or undefined if no daemon responds
 */
export async function checkGossip(
  config: DaemonConfig,
  running: GossipView | undefined,
): Promise<DoctorResult[]> {
  const { clusterId, keyFile, stateDirectory } = config.gossip
  if (clusterId === undefined || keyFile === undefined) return [clusterDiagnosis(running)]
  return [
    await checkKeyFile(keyFile),
    await checkStateDirectory(stateDirectory),
    await checkPort(config, running?.listen),
    await checkMtu(config),
  ]
}

function clusterDiagnosis(running: GossipView | undefined): DoctorResult {
  if (running?.clusterId === undefined)
    return passCheck('cluster', 'none (--cluster-id): this node is standalone')
  const { clusterId, isIsolated } = running
  const check = `cluster ${clusterId}`
  const hint = 'Run doctor with the daemon’s options to also check the keys, the port and the MTU.'
  if (isIsolated) return warnCheck(check, 'the daemon reaches no other node', hint)
  return { ...passCheck(check, 'the daemon is a member'), hint }
}

async function checkKeyFile(path: string): Promise<DoctorResult> {
  const check = `gossip keys in ${path}`
  try {
    return passCheck(check, (await readKeyFile(path)).keys[0].id)
  } catch (error) {
    const hint =
      'Copy the key file from another node. Only the first node of a cluster creates it, with `navstar cluster keys add --file FILE`.'
    return failCheck(check, errorMessageOf(error), hint)
  }
}

async function checkStateDirectory(path: string): Promise<DoctorResult> {
  const check = `state directory ${path}`
  const existing = nearestExistingPath(path)
  try {
    await access(`${existing}/.`, constants.W_OK | constants.X_OK)
    return passCheck(check, existing === path ? 'can be written' : `can be created in ${existing}`)
  } catch (error) {
    const hint =
      'Make the directory writable. It holds this node’s identity, so copy its files if you move it.'
    return failCheck(check, errorMessageOf(error), hint)
  }
}

/** Returns the path if it exists, and otherwise its nearest existing ancestor. */
function nearestExistingPath(path: string): string {
  return existsSync(path) || path === dirname(path) ? path : nearestExistingPath(dirname(path))
}

async function checkPort(
  config: DaemonConfig,
  listening: string | undefined,
): Promise<DoctorResult> {
  if (listening !== undefined) return passCheck(`gossip at ${listening}`, 'the daemon listens')
  const endpoint = gossipEndpoint(config)
  const check = `gossip at ${formatEndpoint(endpoint)}`
  const problem = (await tryBindTcp(formatEndpoint(endpoint))) ?? (await tryBindUdp(endpoint))
  if (problem === undefined) return passCheck(check, 'UDP and TCP can be bound')
  return failCheck(check, problem, 'Choose another --gossip-listen.')
}

/** The combined size of the IP and UDP headers, by address family. */
const HEADER_BYTES = { 4: 28, 6: 48 } as const

async function checkMtu(config: DaemonConfig): Promise<DoctorResult> {
  const { datagramBytes } = config.gossip
  const check = `gossip datagrams of ${datagramBytes} bytes`
  const { address } = gossipEndpoint(config)
  const device = findDevice(address)
  if (device === undefined)
    return passCheck(check, 'this node’s address is not known here: not compared')
  const mtu = Number((await readFile(`/sys/class/net/${device}/mtu`, 'utf8')).trim())
  const neededBytes = datagramBytes + HEADER_BYTES[isIpv4(address) ? 4 : 6]
  const found = `${device} has MTU ${mtu}, datagrams need ${neededBytes}`
  if (neededBytes <= mtu) return passCheck(check, found)
  return warnCheck(check, found, 'Lower --gossip-datagram-bytes to avoid IP fragmentation.')
}

function gossipEndpoint({ gossip, nodeIp }: DaemonConfig): Endpoint {
  const { address = nodeIp ?? (parseIp('0.0.0.0') as Ip), port } = gossip.listen
  return { address, port }
}

function findDevice(address: Ip): string | undefined {
  const devices = Object.entries(networkInterfaces())
  return devices.find(([, addresses]) => addresses?.some((each) => each.address === address))?.[0]
}
