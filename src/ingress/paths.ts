/** Decides which backends can see a client's address. This file performs no I/O. */
import type { BackendRecord } from '../model/backend.ts'
import { cidrContains } from '../model/cidr.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import type { Network } from '../model/network.ts'
import type { Task } from '../model/task.ts'
import type { BackendPath } from './records.ts'

/** Classifies a backend of this host. */
export function findPath(
  backend: BackendRecord,
  task: Task | undefined,
  networks: readonly Network[],
): BackendPath {
  const { address, nodeIp, local, isHostLocal } = backend
  if (address === nodeIp) return 'host'
  if (local) return 'local'
  const network = networks.find(({ ranges }) =>
    ranges.some(({ cidr }) => cidrContains(cidr, address)),
  )
  if (network?.isInternal) return 'internal'
  const obstacle = task && findObstacle(backend, task)
  if (obstacle) return obstacle
  if (network === undefined) return isHostLocal ? 'local' : 'underlay'
  return 'overlay'
}

/** A container sends its replies to an outside client by its default route. */
function findObstacle({ address, protocol }: BackendRecord, task: Task): BackendPath | undefined {
  const isOfFamily = (each: Ip) => familyOf(each) === familyOf(address)
  const primary = task.primaryAddresses?.filter(isOfFamily)
  if (primary === undefined)
    return task.addresses.filter(isOfFamily).length > 1 ? 'unrouted' : undefined
  if (primary.includes(address)) return undefined
  if (primary.some((each) => task.addresses.includes(each))) return 'secondary'
  if (primary.length === 0) return 'unrouted'
  return protocol === 'udp' ? 'multihomed' : undefined
}

const REASONS: Partial<Record<BackendPath, string>> = {
  underlay: 'it is not on an overlay network, and not at the address of a node',
  multihomed: 'its container has two networks, and would send UDP replies from the wrong one',
  unrouted: 'its container has no default route through this network',
}

/** How an entry host relates to the host of a backend. */
export type Relation = 'same' | 'returning' | 'other'

/** Returns why an entry host masquerades the connections to a backend, or undefined if it does not. */
export function whyMasqueraded(path: BackendPath, relation: Relation): string | undefined {
  const reason = REASONS[path]
  if (reason !== undefined || relation === 'same') return reason
  if (path === 'local') return 'the tunnel does not lead to its address'
  return relation === 'other' ? 'its host has no tunnel back to this entry host' : undefined
}
