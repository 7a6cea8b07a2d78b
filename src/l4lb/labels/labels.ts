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

import { NavstarError } from '../../base/errors.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { MAX_NAME_LENGTH } from '../../model/limits.ts'
import type { Port } from '../../model/port.ts'
import type { VipOptionLabel } from '../../model/task.ts'
import type { Vip, VipOptions } from '../../model/vip.ts'
import { splitVipLabel } from '../../model/vip-label.ts'
import { VIP_OPTION_SYNTAX } from '../../model/vip-options.ts'

/** A VIP and the port that clients use on it. */
export interface VipLabel {
  readonly vip: Vip
  readonly port: Port
}

/**
 * Parses a VIP label value of the form `host:port`, split at the last colon. If `host` is an IP
 * address (IPv6 with or without brackets), the VIP has that fixed address. Otherwise `host` is the
 * VIP's name within the given Mesos framework.
 *
 * @param value for example `/web:80`, `10.1.2.3:80`, `fd01:c::5:80` or `[fd01:c::5]:80`
 * @throws NavstarError `LABEL_INVALID`
 */
export function parseVipLabel(value: string, framework: string): VipLabel {
  if (latest?.value !== value || latest.framework !== framework)
    latest = { value, framework, label: parseUncached(value, framework) }
  return latest.label
}

/** The latest result of {@link parseVipLabel}, so that consecutive backends of a VIP share one object. */
let latest: { value: string; framework: string; label: VipLabel } | undefined

function parseUncached(value: string, framework: string): VipLabel {
  const { host, address, port } = splitVipLabel(value)
  if (Math.max(host.length, value.length - ':65535'.length) > MAX_NAME_LENGTH)
    throw invalid(value, `its name is longer than ${MAX_NAME_LENGTH} characters`, SHORTEN_HINT)
  if (!value.includes(':')) throw invalid(value, 'it has no port')
  if (port === undefined) throw invalid(value, 'its port is not a number from 1 to 65535')
  if (address !== undefined) return { vip: { kind: 'address', address }, port }
  return { vip: parseNamedVip(value, host, framework), port }
}

function parseNamedVip(value: string, host: string, framework: string): Vip {
  const label = toDnsName(host)
  const scope = toDnsName(framework)
  if (label === '')
    throw invalid(
      value,
      'its name has no characters that are valid in DNS',
      'Use ASCII letters or digits in the name.',
    )
  if (scope === '')
    throw invalid(
      value,
      `framework name '${framework}' has no DNS form`,
      'Use ASCII letters or digits in the framework’s name.',
    )
  const name = `${label}.${scope}`
  if (Math.max(name.length, framework.length) > MAX_NAME_LENGTH)
    throw invalid(
      value,
      `with its framework, its name is longer than ${MAX_NAME_LENGTH} characters`,
      SHORTEN_HINT,
    )
  // A lone surrogate has no UTF-8 form, so peers would receive a different label.
  if (!host.isWellFormed() || !framework.isWellFormed())
    throw invalid(value, 'it is not valid Unicode', 'Remove the invalid characters from the name.')
  return { kind: 'named', label, rawLabel: host, framework, name }
}

const SHORTEN_HINT = `Shorten the name: with its framework’s name, it may have ${MAX_NAME_LENGTH} characters.`

function invalid(value: string, reason: string, hint?: string): NavstarError {
  const shown = value.length > 80 ? `${value.slice(0, 80)}…` : value
  return new NavstarError('LABEL_INVALID', {
    attempt: `parse VIP label '${shown}'`,
    cause: reason,
    ...(hint && { hint }),
  })
}

/** The valid options of a VIP, and an error for each invalid one. */
export interface ParsedVipOptions {
  readonly options: VipOptions
  readonly problems: readonly NavstarError[]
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
  const problems: NavstarError[] = []
  let options: VipOptions = {}
  if (labels.length === 0) return { options, problems }
  for (const [name, entries] of Map.groupBy(labels, ({ option }) => option.toUpperCase())) {
    const values = [...new Set(entries.map(({ value }) => value))]
    const read =
      values.length === 1 && VIP_OPTION_SYNTAX.get(name)?.[1](`${values[0]}`.trim().toLowerCase())
    if (read) options = { ...options, ...read }
    else {
      const attempt = `read option ${shorten(name)} of VIP '${shorten(vip)}'`
      problems.push(
        new NavstarError('VIP_OPTION_INVALID', {
          attempt,
          cause: explainInvalidOption(name, values),
        }),
      )
    }
  }
  return { options, problems }
}

function explainInvalidOption(name: string, values: readonly string[]): string {
  const quoted = values.map((value) => `'${shorten(value)}'`)
  // Service discovery consumes this option if the framework is shared.
  if (name === 'FRAMEWORK') return `this node's option vip-frameworks does not list ${quoted[0]}`
  if (values.length > 1) return `it is both ${quoted.join(' and ')}`
  const [expected] = VIP_OPTION_SYNTAX.get(name) ?? []
  if (expected === undefined)
    return `options are ${[...VIP_OPTION_SYNTAX.keys(), 'FRAMEWORK'].join(', ')}`
  return `${quoted} is not ${expected}`
}

function shorten(text: string): string {
  return text.length > 80 ? `${text.slice(0, 80)}…` : text
}
