/**
 * Parses the VIP labels of a Mesos task itself, for frameworks that cannot label a port, such as
 * Singularity. The number in `VIP_0` selects one of the task's ports, as it does in `$PORT0`.
 */
import { parsePort, parseProtocol, toPort } from '../../../model/port.ts'
import type { ReportedPort } from '../../../model/task.ts'
import { parseVipLabels, splitVipLabel } from '../../../model/vip-label.ts'
import { getNumberAt, getObjectsAt, getStringAt, type JsonObject } from '../json.ts'
import { type OnInvalidField, quoteForLog } from './skipped.ts'

/** The ports that a task declares without task labels. */
interface DeclaredPorts {
  readonly mapped: readonly ReportedPort[]
  /** In the order of the task's DiscoveryInfo. */
  readonly discovered: readonly ReportedPort[]
}

type PortNumbers = Pick<ReportedPort, 'port' | 'hostPort'>

/** These bound the parser's work. */
const MAX_PARSED_LABELS = 4096
const MAX_PARSED_PROTOCOLS = 4

/** Keys such as Eureka's `vipAddress` are not meant for navstar. */
const ANY_KEY = /^vip(?![a-z])/i
const NUMBERED_KEY = /^(?:VIP|vip)_?(\d{1,9})(?:_|$)/
const LEGACY_KEY = /^vip_port(\d{1,9})$/i
const LEGACY_VALUE = /^(tcp|udp):\/\/(.*)$/s
/** These options select the backend, as they do for Docker and Nomad. */
const BACKEND_OPTION = /^(port|protocol)$/i

/**
 * Returns a port for each VIP in the task's labels, and reports the unusable labels to `skip`.
 *
 * @throws FieldError when labels or resources are malformed
 */
export function parseTaskLabels(
  task: JsonObject,
  declared: DeclaredPorts,
  skip: OnInvalidField,
): readonly ReportedPort[] {
  const labels = getObjectsAt(task, ['labels', 'labels'])
    .slice(0, MAX_PARSED_LABELS)
    .flatMap(({ key, value }) =>
      typeof key === 'string' && ANY_KEY.test(key) ? { key, value } : [],
    )
  const byNumber = Map.groupBy(labels, ({ key }) => NUMBERED_KEY.exec(key)?.[1])
  return [...byNumber].flatMap(([digits, group]) => {
    if (digits === undefined) return group.flatMap((label) => parseLegacyLabel(task, label, skip))
    const skipLabel: OnInvalidField = (reason, detail) =>
      skip(reason, `task label VIP_${digits} ${detail}`)
    return parseNumberedLabels(task, declared, { index: Number(digits), labels: group }, skipLabel)
  })
}

/** Parses a label such as `VIP_0` together with its options. */
function parseNumberedLabels(
  task: JsonObject,
  declared: DeclaredPorts,
  { index, labels }: { readonly index: number; readonly labels: readonly JsonObject[] },
  skip: OnInvalidField,
): readonly ReportedPort[] {
  // DC/OS ignored such a label, and it could add another port to a working VIP.
  if (declared.discovered.some(({ vips }) => vips.length > 0)) {
    skip('label_value', 'has no effect, because the task’s ports have VIP labels')
    return []
  }
  const { vips, vipOptions: all = [] } = parseVipLabels(labels, (key) =>
    skip('label_value', `has no text in ${quoteForLog(key)}`),
  )
  const readOption = (name: string) =>
    all.find(({ option }) => option.toUpperCase() === name)?.value
  const vipOptions = all.filter(({ option }) => !BACKEND_OPTION.test(option))
  const [portText, protocolText = readOption('PROTOCOL')] = readOption('PORT')?.split('/') ?? []
  const port = portText === undefined ? undefined : parsePort(portText)
  if (portText !== undefined && port === undefined) {
    skip('port_number', `has the port ${quoteForLog(portText)}, not one such as 8080 or 53/udp`)
    return []
  }
  const numbers = port ? { port } : findPort(task, declared, index, vips[0] ?? '')
  if (numbers === undefined) {
    skip('label_index', `is beyond the task’s ports; request more, or set VIP_${index}_PORT`)
    return []
  }
  return (
    protocolText?.split(',', MAX_PARSED_PROTOCOLS) ?? listProtocols(declared, numbers)
  ).flatMap((text) => {
    const protocol = parseProtocol(text.trim().toLowerCase())
    if (protocol === undefined)
      skip('protocol', `has the protocol ${quoteForLog(text)}, not tcp or udp`)
    return protocol ? { ...numbers, protocol, vips, vipOptions } : []
  })
}

/** A task that has its own network and no ports at all listens on the VIP's port. */
function findPort(
  task: JsonObject,
  { mapped, discovered }: DeclaredPorts,
  index: number,
  vip: string,
): PortNumbers | undefined {
  if (discovered.length > 0) return discovered[index]
  const allocated = toPort(nthPort(task, index))
  if (allocated !== undefined)
    return mapped.find(({ hostPort }) => hostPort === allocated) ?? { port: allocated }
  const hasOwnNetwork = getObjectsAt(task, ['container', 'network_infos']).length > 0
  const { port } = splitVipLabel(vip)
  return port && hasOwnNetwork && nthPort(task, 0) === undefined ? { port } : undefined
}

/** Returns the protocols with which the task declares a port, or else TCP. */
function listProtocols({ mapped, discovered }: DeclaredPorts, numbers: PortNumbers): string[] {
  const field = numbers.hostPort === undefined ? 'port' : 'hostPort'
  const same = [...mapped, ...discovered].filter((each) => each[field] === numbers[field])
  return same.length > 0 ? [...new Set(same.map(({ protocol }) => protocol))] : ['tcp']
}

/**
 * Parses a label in the format of DC/OS 1.7. `VIP_PORT0: tcp://1.2.3.4:5000` refers to the first
 * port of the task's `ports` resources.
 *
 * **Source:** dcos-net `dcos_net_mesos_listener.erl` (handle_task_port_resources)
 */
function parseLegacyLabel(
  task: JsonObject,
  { key, value }: { readonly key: string; readonly value: unknown },
  skip: OnInvalidField,
): readonly ReportedPort[] {
  const [, digits] = LEGACY_KEY.exec(key) ?? []
  const [, scheme, vip] = typeof value === 'string' ? (LEGACY_VALUE.exec(value) ?? []) : []
  if (digits === undefined || vip === undefined) {
    skip('label_value', `task label ${quoteForLog(key)} does not have the form VIP_0=/web:80`)
    return []
  }
  const hostPort = toPort(nthPort(task, Number(digits)))
  if (hostPort === undefined) {
    skip('label_index', `task label ${quoteForLog(key)} is beyond the task’s ports`)
    return []
  }
  return [{ protocol: scheme === 'udp' ? 'udp' : 'tcp', hostPort, vips: [vip] }]
}

/** Returns the port at `index` within a task's port ranges, without expanding those ranges. */
function nthPort(task: JsonObject, index: number): number | undefined {
  let left = index
  for (const resource of getObjectsAt(task, ['resources'])) {
    if (getStringAt(resource, ['name']) !== 'ports') continue
    const scalar = getNumberAt(resource, ['scalar', 'value'])
    const ranges = getObjectsAt(resource, ['ranges', 'range'])
    for (const range of scalar === undefined ? ranges : [{ begin: scalar, end: scalar }]) {
      const begin = getNumberAt(range, ['begin']) ?? 0
      const size = Math.max(0, (getNumberAt(range, ['end']) ?? -1) - begin + 1)
      if (left < size) return begin + left
      left -= size
    }
  }
  return undefined
}
