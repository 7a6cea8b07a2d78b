/** Parses the labels with which a task requests a VIP (`VIP_0=/web:80`) and sets its options. */
import { type Ip, parseIp } from './ip.ts'
import { type Port, toPort } from './port.ts'
import type { ReportedPort, VipOptionLabel } from './task.ts'

/** The fields of a VIP label's value, such as `/web:80`. */
export interface VipLabelFields {
  /** The VIP's name or address: the part of the label's value before the last colon. */
  readonly host: string
  /**
   * The VIP's IP address, if the label specifies one instead of a name. IPv6 brackets are optional.
   */
  readonly address: Ip | undefined
  readonly port: Port | undefined
}

/**
 * Splits the value of a VIP label, such as `/web:80`, into the VIP's name or address and its port.
 */
export function splitVipLabel(value: string): VipLabelFields {
  const colon = value.lastIndexOf(':')
  const host = value.slice(0, Math.max(colon, 0))
  const address = parseIp(host.startsWith('[') && host.endsWith(']') ? host.slice(1, -1) : host)
  return { host, address, port: colon < 0 ? undefined : parseLabelPort(value.slice(colon + 1)) }
}

/**
 * Parses the port of a VIP label. It accepts a plus sign and leading zeros, because DC/OS did
 * (through Erlang's `list_to_integer`) and existing labels rely on that.
 */
function parseLabelPort(text: string): Port | undefined {
  return /^\+?\d{1,9}$/.test(text) ? toPort(Number(text)) : undefined
}

/**
 * Matches a label value that ends with `:<port>`. Such a value is treated as a VIP, even if it is
 * otherwise malformed.
 */
const ENDS_WITH_PORT = /:\+?\d+$/

/**
 * The most VIP labels, and the most options, that are read from one list of labels. This bounds the
 * parser's work, and is far above the number of VIPs that a task may use.
 */
const MAX_PARSED_LABELS = 2048

/**
 * Splits the labels of a task's port into VIPs and VIP options. Only labels whose key starts with
 * `VIP` or `vip` are considered, so `Vip_0` is ignored.
 *
 * - A label is a VIP if its value ends with `:<port>`, as in DC/OS, unless its key ends with `_PUBLISH`.
 * - Otherwise it is an option if its key starts with a VIP's key, e.g. `VIP_0_ALGORITHM` for
 *   `VIP_0`.
 * - Any other label is returned as a VIP, so that later validation reports it as malformed.
 *
 * @param skip called for each VIP label whose value is not a string
 */
export function parseVipLabels(
  labels: readonly Readonly<Record<string, unknown>>[],
  skip: (key: string, value: unknown) => void,
): Pick<ReportedPort, 'vips' | 'vipOptions'> {
  const texts: TextLabel[] = []
  for (const { key, value } of labels) {
    if (texts.length === MAX_PARSED_LABELS) break
    if (typeof key !== 'string' || !(key.startsWith('VIP') || key.startsWith('vip'))) continue
    if (typeof value === 'string') texts.push({ key, value })
    else skip(key, value)
  }
  const isVip = ({ key, value }: TextLabel) =>
    ENDS_WITH_PORT.test(value) && !/._publish$/i.test(key)
  const vips = texts.filter(isVip)
  if (vips.length === texts.length) return { vips: vips.map(({ value }) => value) }
  return assignOptionsToVips(
    vips,
    texts.filter((label) => !isVip(label)),
  )
}

interface TextLabel {
  readonly key: string
  readonly value: string
}

/** Assigns each label in `rest` to its VIP label as an option, or else returns it as a malformed VIP. */
function assignOptionsToVips(
  vips: readonly TextLabel[],
  rest: readonly TextLabel[],
): Pick<ReportedPort, 'vips' | 'vipOptions'> {
  // An option label belongs to the VIP label with the longest matching key: `VIP_0_DRAIN` belongs
  // to `VIP_0` rather than to `VIP`.
  const vipsByKey = Map.groupBy(vips, ({ key }) => key)
  const longestFirst = [...vipsByKey.keys()].sort((left, right) => right.length - left.length)
  const malformed: TextLabel[] = []
  const vipOptions: VipOptionLabel[] = []
  for (const { key, value } of rest) {
    const base = longestFirst.find((each) => key[each.length] === '_' && key.startsWith(each))
    if (base === undefined) malformed.push({ key, value })
    if (base === undefined || vipOptions.length >= MAX_PARSED_LABELS) continue
    const option = key.slice(base.length + 1)
    for (const vip of vipsByKey.get(base) ?? []) vipOptions.push({ vip: vip.value, option, value })
  }
  return {
    vips: [...vips, ...malformed].map(({ value }) => value),
    ...(vipOptions.length > 0 && { vipOptions }),
  }
}
