/**
 * Parses VIP labels in the syntax of DC/OS, and navstar's option labels next to them, for example
 * `VIP_0: /web:80` with `VIP_0_ALGORITHM: maglev`. DC/OS treats every key that starts with `VIP` as
 * a VIP label and ignores those without a port, so options are harmless in a mixed cluster.
 *
 * `/web` and `web` are different VIPs with the same DNS name. They are reported as a collision and
 * never merged.
 *
 * **Source:** dcos-net `apps/dcos_l4lb/src/dcos_l4lb_mesos_poller.erl`
 */

import { toDnsName } from './dns-name.ts'
import type { Ip } from './ip.ts'
import { limitTask, MAX_NAME_LENGTH } from './limits.ts'
import type {
  LabelFault,
  ReportedTask,
  Task,
  TaskPort,
  VipBinding,
  VipLabel,
  VipOptionLabel,
} from './task.ts'
import type { Vip, VipOptions } from './vip.ts'
import { splitVipLabel } from './vip-label.ts'
import { VIP_OPTION_SYNTAX } from './vip-options.ts'

/** Cuts a reported task to its limits and parses its labels. For `shared`, see {@link bindVips}. */
export function parseTask(reported: ReportedTask, nodeIp: Ip, shared?: readonly string[]): Task {
  const task = limitTask(reported)
  return { ...task, nodeIp, ports: bindVips(task, shared) }
}

/**
 * Parses the labels of a task's ports. With `VIP_0_FRAMEWORK=marathon`, the label `VIP_0=/web:80`
 * serves `web.marathon`, whichever source reports the task (ADR 34).
 *
 * @param shared the namespaces whose VIPs any task may serve. A namespace is a boundary between
 * tenants, so the option is a fault for any other.
 */
export function bindVips(
  { ports, namespace }: Pick<ReportedTask, 'ports' | 'namespace'>,
  shared: readonly string[] = NONE,
): readonly TaskPort[] {
  if (bound?.ports === ports && bound.namespace === namespace && bound.shared === shared)
    return bound.result
  const result = ports.map(({ vips, vipOptions = [], ...port }) => ({
    ...port,
    vips: vips.flatMap((label) => {
      const own = vipOptions.filter(({ vip }) => vip === label)
      const isAllowed = (name: string) => name === namespace || shared.includes(name)
      const accepted = own.filter(
        (each) => isNamespaceOption(each) && listNamespaces(each).every(isAllowed),
      )
      const parsed = parseVipOptionLabels(
        own.filter((each) => !accepted.includes(each)),
        label,
      )
      const namespaces =
        accepted.length > 0 ? new Set(accepted.flatMap(listNamespaces)) : [namespace]
      return [...namespaces].map((each) => toBinding(label, each, parsed))
    }),
  }))
  bound = { ports, namespace, shared, result }
  return result
}

const NONE: readonly string[] = []

/** The latest result of {@link bindVips}, so that consecutive backends of a service share one object. */
let bound:
  | { ports: unknown; namespace: string; shared: unknown; result: readonly TaskPort[] }
  | undefined

function toBinding(label: string, namespace: string, parsed: ParsedVipOptions): VipBinding {
  const target = parseVipLabel(label, namespace)
  const faults = 'cause' in target ? [...parsed.faults, target] : parsed.faults
  return {
    label,
    namespace,
    ...('vip' in target && { target }),
    ...(Object.keys(parsed.options).length > 0 && { options: parsed.options }),
    ...(faults.length > 0 && { faults }),
  }
}

export function isNamespaceOption({ option }: VipOptionLabel): boolean {
  return option.toUpperCase() === 'FRAMEWORK'
}

/** The value can list several namespaces, as in `marathon,nomad`. */
function listNamespaces({ value }: VipOptionLabel): string[] {
  return value.split(',').map((name) => name.trim())
}

/**
 * Parses a VIP label value of the form `host:port`, split at the last colon. If `host` is an IP
 * address (IPv6 with or without brackets), the VIP has that fixed address. Otherwise `host` is the
 * VIP's name within the given Mesos framework.
 *
 * @param value for example `/web:80`, `10.1.2.3:80`, `fd01:c::5:80` or `[fd01:c::5]:80`
 */
export function parseVipLabel(value: string, framework: string): VipLabel | LabelFault {
  if (latest?.value !== value || latest.framework !== framework)
    latest = { value, framework, label: parseUncached(value, framework) }
  return latest.label
}

/** The latest result of {@link parseVipLabel}, so that consecutive backends of a VIP share one object. */
let latest: { value: string; framework: string; label: VipLabel | LabelFault } | undefined

function parseUncached(value: string, framework: string): VipLabel | LabelFault {
  const { host, address, port } = splitVipLabel(value)
  if (Math.max(host.length, value.length - ':65535'.length) > MAX_NAME_LENGTH)
    return invalid(value, `its name is longer than ${MAX_NAME_LENGTH} characters`, SHORTEN_HINT)
  if (!value.includes(':')) return invalid(value, 'it has no port')
  if (port === undefined) return invalid(value, 'its port is not a number from 1 to 65535')
  if (address !== undefined) return { vip: { kind: 'address', address }, port }
  const vip = parseNamedVip(value, host, framework)
  return 'cause' in vip ? vip : { vip, port }
}

function parseNamedVip(value: string, host: string, framework: string): Vip | LabelFault {
  const label = toDnsName(host)
  const scope = toDnsName(framework)
  if (label === '')
    return invalid(
      value,
      'its name has no characters that are valid in DNS',
      'Use ASCII letters or digits in the name.',
    )
  if (scope === '')
    return invalid(
      value,
      `framework name '${framework}' has no DNS form`,
      'Use ASCII letters or digits in the framework’s name.',
    )
  const name = `${label}.${scope}`
  if (Math.max(name.length, framework.length) > MAX_NAME_LENGTH)
    return invalid(
      value,
      `with its framework, its name is longer than ${MAX_NAME_LENGTH} characters`,
      SHORTEN_HINT,
    )
  // A lone surrogate has no UTF-8 form, so peers would receive a different label.
  if (!host.isWellFormed() || !framework.isWellFormed())
    return invalid(value, 'it is not valid Unicode', 'Remove the invalid characters from the name.')
  return { kind: 'named', label, rawLabel: host, framework, name }
}

const SHORTEN_HINT = `Shorten the name: with its framework’s name, it may have ${MAX_NAME_LENGTH} characters.`

function invalid(value: string, reason: string, hint?: string): LabelFault {
  const shown = value.length > 80 ? `${value.slice(0, 80)}…` : value
  return {
    code: 'LABEL_INVALID',
    attempt: `parse VIP label '${shown}'`,
    cause: reason,
    ...(hint && { hint }),
  }
}

/** The valid options of a VIP, and an error for each invalid one. */
export interface ParsedVipOptions {
  readonly options: VipOptions
  readonly faults: readonly LabelFault[]
}

/**
 * Parses the option labels of one VIP. An option is reported and ignored if it is unknown, has an
 * invalid value or has two different values. The remaining options still apply.
 *
 * @param vip the VIP label's value, for error messages
 */
export function parseVipOptionLabels(
  labels: readonly VipOptionLabel[],
  vip: string,
): ParsedVipOptions {
  const faults: LabelFault[] = []
  let options: VipOptions = {}
  if (labels.length === 0) return { options, faults }
  for (const [name, entries] of Map.groupBy(labels, ({ option }) => option.toUpperCase())) {
    const values = [...new Set(entries.map(({ value }) => value))]
    const read =
      values.length === 1 && VIP_OPTION_SYNTAX.get(name)?.[1](`${values[0]}`.trim().toLowerCase())
    if (read) options = { ...options, ...read }
    else {
      const attempt = `read option ${shorten(name)} of VIP '${shorten(vip)}'`
      faults.push({
        code: 'VIP_OPTION_INVALID',
        attempt,
        cause: explainInvalidOption(name, values),
      })
    }
  }
  return { options, faults }
}

function explainInvalidOption(name: string, values: readonly string[]): string {
  const quoted = values.map((value) => `'${shorten(value)}'`)
  // `bindVips` consumes this option if the namespace is shared.
  if (name === 'FRAMEWORK') return `this node's option vip-frameworks does not list ${quoted[0]}`
  if (values.length > 1) return `it is both ${quoted.join(' and ')}`
  const [expected] = VIP_OPTION_SYNTAX.get(name) ?? []
  if (expected === undefined)
    return `${shorten(name)} is unknown; options are ${[...VIP_OPTION_SYNTAX.keys(), 'FRAMEWORK'].join(', ')}`
  return `${quoted} is not ${expected}`
}

function shorten(text: string): string {
  return text.length > 80 ? `${text.slice(0, 80)}…` : text
}
