/**
 * Parses the ports of a Mesos task from three places and merges them: container port mappings, VIPs
 * in task labels and discovery ports. The label grammar, including its
 * quirks, matches dcos-net. An invalid port is skipped and reported, and the task remains usable.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (handle_task_ports and below)
 */
import { type Protocol, parseProtocol, toPort } from '../../../model/port.ts'
import type { ReportedPort, VipOptionLabel } from '../../../model/task.ts'
import { parseVipLabels } from '../../../model/vip-label.ts'
import {
  FieldError,
  getArrayAt,
  getNumberAt,
  getObjectAt,
  getObjectsAt,
  getStringAt,
  type JsonObject,
  toJsonObject,
} from '../json.ts'
import { type OnInvalidField, quoteForLog } from './skipped.ts'
import { parseTaskLabels } from './task-labels.ts'

/**
 * Thrown if a port's `network-scope` label is neither `host` nor `container`, or is repeated. All
 * ports of that Mesos task are then ignored.
 */
class ScopeError extends Error {}

/**
 * The most definitions that are read from the mappings and from DiscoveryInfo. This bounds the parser's work,
 * and is above the number of ports that a task may use.
 */
const MAX_PARSED_PORTS = 4096

/**
 * Returns the merged ports of a task. Malformed input is reported to `skip` instead of thrown.
 *
 * @param networks the NetworkInfo messages from the task's status
 */
export function parseTaskPorts(
  task: JsonObject,
  networks: readonly JsonObject[],
  skip: OnInvalidField,
): readonly ReportedPort[] {
  try {
    const mappings = findPortMappings(task, networks).slice(0, MAX_PARSED_PORTS)
    const discovered = getArrayAt(task, ['discovery', 'ports', 'ports']).slice(0, MAX_PARSED_PORTS)
    const declared = {
      mapped: mappings.flatMap((entry) => orSkip(entry, parsePortMapping, skip) ?? []),
      discovered: discovered.flatMap((entry) => orSkip(entry, parseDiscoveryPort, skip) ?? []),
    }
    const labelled = parseTaskLabels(task, declared, skip)
    return mergeTaskPorts([...declared.mapped, ...labelled, ...declared.discovered])
  } catch (error) {
    if (error instanceof ScopeError) skip('network_scope', error.message)
    else if (error instanceof FieldError) skip('ports_malformed', error.message)
    else throw error
    return []
  }
}

/** Returns a task's port mappings. For pods and host-network tasks, they are in the task status. */
function findPortMappings(task: JsonObject, networks: readonly JsonObject[]): readonly unknown[] {
  if (getStringAt(task, ['container', 'type']) === 'DOCKER') {
    return getArrayAt(task, ['container', 'docker', 'port_mappings'])
  }
  const own = getObjectsAt(task, ['container', 'network_infos'])
  return (own.length > 0 ? own : networks).flatMap((network) =>
    getArrayAt(network, ['port_mappings']),
  )
}

/**
 * Parses one port definition of a Mesos task. If it is malformed, reports it to `skip` and returns
 * undefined, so that the task's other ports remain usable.
 */
function orSkip(
  entry: unknown,
  read: (entry: JsonObject, skip: OnInvalidField) => ReportedPort | undefined,
  skip: OnInvalidField,
): ReportedPort | undefined {
  try {
    return read(toJsonObject(entry, 'the entry'), skip)
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    const subject = read === parsePortMapping ? 'port mapping' : 'discovery port'
    skip('port_malformed', `${subject}: ${error.message}`)
    return undefined
  }
}

function parsePortMapping(mapping: JsonObject, skip: OnInvalidField): ReportedPort | undefined {
  const port = toPort(getNumberAt(mapping, ['container_port']))
  const hostPort = toPort(getNumberAt(mapping, ['host_port']))
  const protocol = readProtocol(mapping, 'port mapping', skip)
  if (protocol === undefined) return undefined
  if (port === undefined && hostPort === undefined) {
    skip('port_number', `port mapping: ${quoteForLog(mapping['container_port'])}`)
    return undefined
  }
  const ports = { ...(port !== undefined && { port }), ...(hostPort !== undefined && { hostPort }) }
  return { protocol, ...ports, vips: [] }
}

function parseDiscoveryPort(entry: JsonObject, skip: OnInvalidField): ReportedPort | undefined {
  const number = getNumberAt(entry, ['number'])
  const labels = getObjectsAt(getObjectAt(entry, ['labels']) ?? {}, ['labels'])
  const scope = parseNetworkScope(labels)
  // Marathon writes 0 for a port mapping without a port.
  if (number === 0) return undefined
  const name = getStringAt(entry, ['name'])
  const subject = `discovery port ${quoteForLog(name ?? number)}`
  const protocol = readProtocol(entry, subject, skip)
  const port = toPort(number)
  if (port === undefined) skip('port_number', `${subject}: ${quoteForLog(number)}`)
  if (protocol === undefined || port === undefined) return undefined
  return {
    protocol,
    ...(scope === 'host' ? { hostPort: port } : { port }),
    ...(name !== undefined && { name }),
    ...parseVipLabels(labels, (key, value) => {
      skip(
        'label_value',
        `${subject}: label ${quoteForLog(key)} has the value ${quoteForLog(value)}`,
      )
    }),
  }
}

function parseNetworkScope(labels: readonly JsonObject[]): 'host' | 'container' {
  const scopes = labels.filter(({ key }) => key === 'network-scope').map(({ value }) => value)
  const [scope = 'container'] = scopes
  if (scopes.length <= 1 && (scope === 'host' || scope === 'container')) return scope
  const found = scopes.slice(0, 5).map(quoteForLog)
  throw new ScopeError(`network-scope ${found.join(' and ')} is neither host nor container`)
}

function readProtocol(
  entry: JsonObject,
  subject: string,
  skip: OnInvalidField,
): Protocol | undefined {
  const text = getStringAt(entry, ['protocol'])
  const protocol = text === undefined ? undefined : parseProtocol(text)
  if (protocol === undefined) skip('protocol', `${subject}: protocol ${quoteForLog(text)}`)
  return protocol
}

/**
 * Merges the definitions that describe the same task port. Two definitions match if they have the
 * same protocol and the same `port` or `hostPort`; matching is transitive. On a conflict, the
 * lowest number and the alphabetically first name win, so the result does not depend on the input
 * order. The merged port has the VIPs of all its definitions.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (merge_task_ports), made order-independent
 */
export function mergeTaskPorts(entries: readonly ReportedPort[]): readonly ReportedPort[] {
  const groupOf = new Map<string, ReportedPort[]>()
  for (const entry of entries) {
    const [first, second] = mergeKeys(entry).map((identity) => groupOf.get(identity))
    const group = first ?? second ?? []
    const joining = second === undefined || second === group ? [entry] : [entry, ...second]
    for (const member of joining) {
      group.push(member)
      for (const identity of mergeKeys(member)) groupOf.set(identity, group)
    }
  }
  return [...new Set(groupOf.values())].map(mergeGroup).sort(comparePorts)
}

/**
 * Copies the `hostPort` of each entry to its `port` field. A task on the host network has no port
 * mappings, and listens directly on its host ports.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (merge_host_ports)
 */
export function withHostPorts(entries: readonly ReportedPort[]): readonly ReportedPort[] {
  return mergeTaskPorts(
    entries.map(({ hostPort, ...entry }) => ({
      ...entry,
      ...(hostPort !== undefined && { port: hostPort }),
    })),
  )
}

function mergeKeys({ protocol, port, hostPort }: ReportedPort): readonly string[] {
  const identities: string[] = []
  if (port !== undefined) identities.push(`${protocol} port ${port}`)
  if (hostPort !== undefined) identities.push(`${protocol} host ${hostPort}`)
  return identities
}

function mergeGroup(group: readonly ReportedPort[]): ReportedPort {
  const port = lowest(group.map((entry) => entry.port))
  const hostPort = lowest(group.map((entry) => entry.hostPort))
  const name = lowest(group.map((entry) => entry.name))
  const vipOptions = distinct(group.flatMap((entry) => entry.vipOptions ?? []))
  return {
    protocol: group[0]?.protocol ?? 'tcp',
    ...(port !== undefined && { port }),
    ...(hostPort !== undefined && { hostPort }),
    ...(name !== undefined && { name }),
    vips: [...new Set(group.flatMap((entry) => entry.vips))].sort(),
    ...(vipOptions.length > 0 && { vipOptions }),
  }
}

function distinct(labels: readonly VipOptionLabel[]): readonly VipOptionLabel[] {
  const byText = new Map(labels.map((label) => [JSON.stringify(label), label] as const))
  return [...byText.keys()].sort().flatMap((text) => byText.get(text) ?? [])
}

function lowest<T extends number | string>(values: readonly (T | undefined)[]): T | undefined {
  let least: T | undefined
  for (const value of values) {
    if (value !== undefined && (least === undefined || value < least)) least = value
  }
  return least
}

function comparePorts(left: ReportedPort, right: ReportedPort): number {
  if (left.protocol !== right.protocol) return left.protocol < right.protocol ? -1 : 1
  const byPort = (left.port ?? 0) - (right.port ?? 0)
  return byPort === 0 ? (left.hostPort ?? 0) - (right.hostPort ?? 0) : byPort
}
