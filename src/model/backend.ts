/**
 * A backend record is a node's announcement that one of its tasks serves a VIP. This file defines
 * these records and the strings that identify them.
 */
import type { Brand } from './brand.ts'
import type { Ip } from './ip.ts'
import type { BackendReachability, LocalityZone, NodeId } from './node.ts'
import type { Port, Protocol } from './port.ts'
import type { TaskKey } from './task.ts'
import type { VipOptions } from './vip.ts'
import { type DrainReason, formatEndpoint, type Vip } from './vip.ts'

/**
 * Identifies one task's backend for one VIP. For a local task, the key is `<VIP>/<backend
 * address:port>/<task>`. For a task on another node, the key consists of that node's id and a short
 * hash of the same string. The node id is needed because two nodes can publish the same backend.
 */
export type BackendRecordKey = Brand<string, 'BackendRecordKey'>

/** A node's announcement that one of its tasks serves a VIP at an address and port. */
export interface BackendRecord {
  readonly key: BackendRecordKey
  readonly vip: Vip
  readonly vipPort: Port
  readonly protocol: Protocol
  readonly address: Ip
  readonly port: Port
  readonly weight: number
  /** The IP address of the node that announced this backend. */
  readonly nodeIp: Ip
  readonly taskKey: TaskKey
  /** The id of the node that published this backend. Absent if it is the local node. */
  readonly node?: NodeId
  /** Set if the backend or its host fails probes. Absent while the backend is usable. */
  readonly reachability?: BackendReachability
  /**
   * Where this node connects instead, if the backend is on a host port: the container's own address for
   * a local port mapping, or another node's VTEP address in an encrypted cluster. It is never published.
   */
  readonly local?: { readonly address: Ip; readonly port: Port }
  /** Set if only this node can reach the backend. Such a backend is not published to peers. */
  readonly isHostLocal?: true
  /** The VIP options from the task's labels, if there are any. */
  readonly options?: VipOptions
  /** Why this backend is draining (has weight 0), if its node published a reason. */
  readonly drainReason?: DrainReason
  /** The locality zone, such as the rack, of the backend's node, if one is configured. */
  readonly zone?: LocalityZone
}

/**
 * Identifies a VIP with its protocol and port: `tcp/named:/web@marathon:80` or
 * `udp/address:10.1.2.3:53`.
 */
export type VipKey = Brand<string, 'VipKey'>

/** The latest result of {@link vipKeyOf}. The backends of a VIP are usually processed in a row. */
let latest: (Pick<BackendRecord, 'vip' | 'vipPort' | 'protocol'> & { key: VipKey }) | undefined

/**
 * Returns the string that identifies a backend's VIP, e.g. `tcp/named:/web@marathon:80`. It uses
 * the VIP's name exactly as the task wrote it, so `/web` and `web` are different VIPs, as in DC/OS.
 * An `@` in the Mesos framework's name is escaped as `%40`.
 */
export function vipKeyOf(record: Pick<BackendRecord, 'vip' | 'vipPort' | 'protocol'>): VipKey {
  const { vip, vipPort, protocol } = record
  if (vip === latest?.vip && vipPort === latest.vipPort && protocol === latest.protocol)
    return latest.key
  const target =
    vip.kind === 'named'
      ? `named:${vip.rawLabel}@${vip.framework.replaceAll('%', '%25').replaceAll('@', '%40')}`
      : `address:${vip.address}`
  latest = { vip, vipPort, protocol, key: `${protocol}/${target}:${vipPort}` as VipKey }
  return latest.key
}

/** The fields that make a backend record unique on its node. */
type RecordIdentity = Pick<
  BackendRecord,
  'vip' | 'vipPort' | 'protocol' | 'address' | 'port' | 'taskKey'
>

/** Returns the key that identifies a backend record among the records of its own node. */
export function backendRecordKeyOf(record: RecordIdentity): BackendRecordKey {
  // `join` stores one flat string, which takes a quarter of the memory of the tree that `+` builds.
  return [vipKeyOf(record), formatEndpoint(record), record.taskKey].join('/') as BackendRecordKey
}

/**
 * Returns true if a backend may run on another machine than the node that published it. Only the
 * services file can list such backends.
 */
export function isExternalBackend({
  taskKey,
  address,
  nodeIp,
}: Pick<BackendRecord, 'taskKey' | 'address' | 'nodeIp'>): boolean {
  return address !== nodeIp && taskKey.startsWith('services/')
}

/**
 * Returns the address of the machine that runs a backend. A backend from the services file belongs
 * to the machine at its address, whichever node lists it.
 */
export function backendHostOf(record: BackendRecord): Ip {
  return isExternalBackend(record) ? record.address : record.nodeIp
}
