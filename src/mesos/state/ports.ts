/**
 * The ports of a task: container port mappings, VIPs on task labels (the way of DC/OS 1.7) and
 * discovery ports, merged. The grammar of the labels, oddities included, is that of dcos-net.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (handle_task_ports and below)
 */
import { type Protocol, parseProtocol, toPort } from '../../model/port.ts'
import { vipsOf } from '../../model/port-labels.ts'
import type { TaskPort } from '../../model/task.ts'
import {
  FieldError,
  type JsonObject,
  listAt,
  numberAt,
  objectAt,
  objectsAt,
  textAt,
  toObject,
} from './json-fields.ts'
import { legacyVipPorts } from './legacy-vips.ts'
import { mergePorts } from './merge-ports.ts'
import { quote, type SkipPart } from './skipped.ts'

/** A `network-scope` label that cannot be understood: it voids all ports of its task. */
class ScopeError extends Error {}

/**
 * The merged ports of a task. What is malformed is skipped; never throws.
 *
 * @param networks those that the task's status names
 */
export function portsOf(
  task: JsonObject,
  networks: readonly JsonObject[],
  skip: SkipPart,
): readonly TaskPort[] {
  try {
    return mergePorts([
      ...mappingsOf(task, networks).flatMap((entry) => orSkip(entry, mappedPort, skip) ?? []),
      ...legacyVipPorts(task, skip),
      ...listAt(task, ['discovery', 'ports', 'ports']).flatMap(
        (entry) => orSkip(entry, discoveryPort, skip) ?? [],
      ),
    ])
  } catch (error) {
    if (error instanceof ScopeError) skip('network_scope', error.message)
    else if (error instanceof FieldError) skip('ports_malformed', error.message)
    else throw error
    return []
  }
}

/** Port mappings where the runtime keeps them; pods (and host tasks) have them in the status. */
function mappingsOf(task: JsonObject, networks: readonly JsonObject[]): readonly unknown[] {
  if (textAt(task, ['container', 'type']) === 'DOCKER') {
    return listAt(task, ['container', 'docker', 'port_mappings'])
  }
  const own = objectsAt(task, ['container', 'network_infos'])
  return (own.length > 0 ? own : networks).flatMap((network) => listAt(network, ['port_mappings']))
}

/** Reads an entry in a guard of its own. */
function orSkip(
  entry: unknown,
  read: (entry: JsonObject, skip: SkipPart) => TaskPort | undefined,
  skip: SkipPart,
): TaskPort | undefined {
  try {
    return read(toObject(entry, 'the entry'), skip)
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    const subject = read === mappedPort ? 'port mapping' : 'discovery port'
    skip('port_malformed', `${subject}: ${error.message}`)
    return undefined
  }
}

function mappedPort(mapping: JsonObject, skip: SkipPart): TaskPort | undefined {
  const port = toPort(numberAt(mapping, ['container_port']))
  const hostPort = toPort(numberAt(mapping, ['host_port']))
  const protocol = protocolOf(mapping, 'port mapping', skip)
  if (protocol === undefined) return undefined
  if (port === undefined && hostPort === undefined) {
    skip('port_number', `port mapping: ${quote(mapping['container_port'])}`)
    return undefined
  }
  const ports = { ...(port !== undefined && { port }), ...(hostPort !== undefined && { hostPort }) }
  return { protocol, ...ports, vips: [] }
}

function discoveryPort(entry: JsonObject, skip: SkipPart): TaskPort | undefined {
  const number = numberAt(entry, ['number'])
  const labels = objectsAt(objectAt(entry, ['labels']) ?? {}, ['labels'])
  const scope = scopeOf(labels)
  // Marathon writes 0 for a port mapping without a port.
  if (number === 0) return undefined
  const name = textAt(entry, ['name'])
  const subject = `discovery port ${quote(name ?? number)}`
  const protocol = protocolOf(entry, subject, skip)
  const port = toPort(number)
  if (port === undefined) skip('port_number', `${subject}: ${quote(number)}`)
  if (protocol === undefined || port === undefined) return undefined
  return {
    protocol,
    ...(scope === 'host' ? { hostPort: port } : { port }),
    ...(name !== undefined && { name }),
    ...vipsOf(labels, (key, value) => {
      skip('label_value', `${subject}: label ${quote(key)} has the value ${quote(value)}`)
    }),
  }
}

function scopeOf(labels: readonly JsonObject[]): 'host' | 'container' {
  const scopes = labels.filter(({ key }) => key === 'network-scope').map(({ value }) => value)
  const [scope = 'container'] = scopes
  if (scopes.length <= 1 && (scope === 'host' || scope === 'container')) return scope
  const found = scopes.slice(0, 5).map(quote)
  throw new ScopeError(`network-scope ${found.join(' and ')} is neither host nor container`)
}

function protocolOf(entry: JsonObject, subject: string, skip: SkipPart): Protocol | undefined {
  const text = textAt(entry, ['protocol'])
  const protocol = text === undefined ? undefined : parseProtocol(text)
  if (protocol === undefined) skip('protocol', `${subject}: protocol ${quote(text)}`)
  return protocol
}
