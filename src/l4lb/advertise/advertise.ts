/**
 * From the tasks of this node to the backend records that it states.
 *
 * **Source:** dcos-net `apps/dcos_l4lb/src/dcos_l4lb_mesos_poller.erl`
 */
import { NavstarError } from '../../base/error.ts'
import { type BackendRecord, backendRecordKeyOf } from '../../model/backend-record.ts'
import { familyOf } from '../../model/ip.ts'
import type { Task, TaskPort } from '../../model/task.ts'
import type { DrainReason } from '../../model/vip.ts'
import { splitVipLabel } from '../../model/vip-label.ts'
import type { Zone } from '../../model/zone.ts'
import type { AddressRules } from '../addresses/address-rules.ts'
import { parseVipLabel } from './labels.ts'
import { parseOptions } from './options.ts'

/** What a task contributes, and what of it could not be used and why. */
export interface Advertisement {
  readonly records: readonly BackendRecord[]
  readonly problems: readonly NavstarError[]
}

/** Where a port answers; `local` is set when the agent's address is only a mapping to it. */
type Endpoint = Pick<BackendRecord, 'address' | 'port' | 'local'>

/** What a node says of all its backends, and holds against labels. */
export interface AdvertisingNode {
  readonly zone?: Zone | undefined
  readonly rules: Pick<AddressRules, 'refusalOf'>
}

/** The records of one task: none unless it is running or being killed. */
export function advertise(task: Task, { zone, rules }: AdvertisingNode): Advertisement {
  if (task.phase === 'other') return { records: [], problems: [] }
  const records = new Map<string, BackendRecord>()
  const problems: NavstarError[] = []
  const labels = task.ports.flatMap((port) => port.vips.map((label) => ({ port, label })))
  for (const { port, label } of labels) {
    const stated = port.vipOptions?.filter(({ vip }) => vip === label) ?? []
    const { options, problems: unread } = parseOptions(stated, label)
    problems.push(...unread)
    const said = { ...(Object.keys(options).length > 0 && { options }), ...(zone && { zone }) }
    try {
      refuseTaken(label, rules)
      for (const record of recordsOf(task, port, label)) {
        records.set(record.key, { ...record, ...said })
      }
    } catch (error) {
      if (!(error instanceof NavstarError)) throw error
      problems.push(error)
    }
  }
  return { records: [...records.values()], problems }
}

/** @throws NavstarError `VIP_ADDRESS_REFUSED` when the label names an address that no VIP may have */
function refuseTaken(label: string, rules: AdvertisingNode['rules']): void {
  const { address, port } = splitVipLabel(label)
  const cause = address && rules.refusalOf(address, port)
  if (cause === undefined) return
  throw new NavstarError('VIP_ADDRESS_REFUSED', { attempt: `serve VIP label '${label}'`, cause })
}

/** @throws NavstarError `LABEL_INVALID`, `BACKEND_UNREACHABLE`, `BACKEND_FAMILY_MISMATCH` */
function recordsOf(task: Task, port: TaskPort, label: string): BackendRecord[] {
  const { vip, port: vipPort } = parseVipLabel(label, task.frameworkName)
  if (port.whyUnreachable !== undefined) {
    const attempt = `serve VIP label '${label}' of ${task.name}`
    throw new NavstarError('BACKEND_UNREACHABLE', { attempt, cause: port.whyUnreachable })
  }
  // A literal VIP takes backends of its own family only; a named one has an address per family.
  const endpoints = endpointsOf(task, port).filter(
    ({ address }) => vip.kind === 'named' || familyOf(vip.address) === familyOf(address),
  )
  if (endpoints.length === 0) {
    const attempt = `find an endpoint of task ${task.id} for VIP label '${label}'`
    const cause = 'no address of the task fits'
    throw new NavstarError('BACKEND_FAMILY_MISMATCH', { attempt, cause })
  }
  const drainReason = drainReasonOf(task)
  return endpoints.map((endpoint) => {
    const record = {
      ...{ vip, vipPort, protocol: port.protocol, ...endpoint },
      weight: drainReason === undefined ? 1 : 0,
      ...(drainReason !== undefined && { drainReason }),
      ...{ nodeIp: task.agentIp, taskKey: task.key },
    }
    return { key: backendRecordKeyOf(record), ...record }
  })
}

/** Why a task drains, or takes no connections yet; undefined when it takes them. */
function drainReasonOf(task: Task): DrainReason | undefined {
  if (task.phase === 'killing') return 'killing'
  return task.health === 'healthy' ? undefined : task.health
}

/**
 * A mapped port answers on the agent's address. On its own node the mapping of Mesos' port
 * mapper is a NAT rule that translated packets would not pass a second time, so there the
 * container's own address is used; Docker's own proxy answers locally.
 */
function endpointsOf(task: Task, { port, hostPort, hostIp }: TaskPort): Endpoint[] {
  const { addresses, agentIp } = task
  if (hostPort === undefined) {
    return port === undefined ? [] : addresses.map((address) => ({ address, port }))
  }
  const outside = { address: hostIp ?? agentIp, port: hostPort }
  const address = addresses.find((each) => familyOf(each) === familyOf(agentIp))
  const isMapped = port !== undefined && address !== undefined && address !== agentIp
  return isMapped && task.runtime !== 'docker'
    ? [{ ...outside, local: { address, port } }]
    : [outside]
}
