/** Backend records and tasks for tests. */
import { Table } from '../../src/base/table.ts'
import { peerBackendKey } from '../../src/l4lb/backends/codec.ts'
import { L4LB_DEFAULTS } from '../../src/l4lb/config.ts'
import { AddressPolicy } from '../../src/l4lb/vips/address-policy.ts'
import { type BackendRecord, backendRecordKeyOf } from '../../src/model/backend.ts'
import { toDnsName } from '../../src/model/dns-name.ts'
import { type Ip, parseIp } from '../../src/model/ip.ts'
import { type NodeId, parseNodeId } from '../../src/model/node.ts'
import { type Port, toPort } from '../../src/model/port.ts'
import { type ReportedTask, type Task, type TaskKey, taskKeyOf } from '../../src/model/task.ts'
import type { Vip } from '../../src/model/vip.ts'
import { parseTask } from '../../src/model/vip-binding.ts'

/** Parses an address, and throws if it is invalid. */
export function ip(text: string): Ip {
  const address = parseIp(text)
  if (address === undefined) throw new Error(`no address: ${text}`)
  return address
}

/** Converts a number to a port, and throws if it is invalid. */
export function port(number: number): Port {
  const found = toPort(number)
  if (found === undefined) throw new Error(`no port: ${number}`)
  return found
}

/** The id of node 1, 2, … */
export function nodeId(number: number): NodeId {
  const found = parseNodeId(number.toString(16).padStart(32, '0'))
  if (found === undefined) throw new Error(`no node id: ${number}`)
  return found
}

/** Returns a named VIP, or a literal VIP if the label is an address. */
export function vip(label: string, framework = 'marathon'): Vip {
  const address = parseIp(label)
  if (address !== undefined) return { kind: 'address', address }
  const mangled = toDnsName(label)
  const name = `${mangled}.${toDnsName(framework)}`
  return { kind: 'named', label: mangled, rawLabel: label, framework, name }
}

/**
 * Returns a backend record. The default is `/web` on TCP port 80, at 10.0.0.1:8080 with weight 1.
 */
export function record(fields: Partial<Omit<BackendRecord, 'key'>> = {}): BackendRecord {
  const whole = {
    vip: vip('/web'),
    vipPort: port(80),
    protocol: 'tcp' as const,
    address: ip('10.0.0.1'),
    port: port(8080),
    weight: 1,
    nodeIp: ip('10.0.0.1'),
    taskKey: taskKeyOf('f', 't') as TaskKey,
    ...fields,
  }
  const key = backendRecordKeyOf(whole)
  return { key: whole.node === undefined ? key : peerBackendKey(whole.node, key), ...whole }
}

/**
 * Returns a task. By default it is running and healthy on the host network of 10.0.0.1, without
 * ports.
 */
export function task(fields: Partial<ReportedTask> = {}): Task {
  const reported = reportedTask(fields)
  return parseTask(reported, reported.nodeIp)
}

/** Like {@link task}, but with its labels unparsed. */
export function reportedTask(
  fields: Partial<ReportedTask> = {},
): ReportedTask & Pick<Task, 'nodeIp'> {
  const { id = 'web.1', source = 'mesos' } = fields
  return {
    key: taskKeyOf(source === 'mesos' ? 'f' : source, id),
    id,
    source,
    namespace: 'marathon',
    name: 'web',
    phase: 'running',
    health: 'healthy',
    runtime: 'mesos',
    nodeIp: ip('10.0.0.1'),
    addresses: [ip('10.0.0.1')],
    ports: [],
    ...fields,
  }
}

/** A policy without reserved ranges, which allows all private addresses and the VIP ranges. */
export const RULES: AddressPolicy = new AddressPolicy(L4LB_DEFAULTS, new Table())
