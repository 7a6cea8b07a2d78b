import type { TaskPort } from './task.ts'

/** As every VIP ends; also those of which DC/OS says that they are malformed. */
const ENDS_WITH_PORT = /:\+?\d+$/

/**
 * The VIPs among the labels of a port, whose keys begin with exactly `VIP` or `vip`; `Vip_0` is none.
 * A label whose value ends with a port is a VIP, as in DC/OS. Any other whose key is that of a VIP and
 * more (`VIP_0` and `VIP_0_ALGORITHM`) is an option of it; what is left is a malformed VIP.
 *
 * @param skip gets labels whose value is no text
 */
export function vipsOf(
  labels: readonly Readonly<Record<string, unknown>>[],
  skip: (key: string, value: unknown) => void,
): Pick<TaskPort, 'vips' | 'vipOptions'> {
  const texts: { readonly key: string; readonly value: string }[] = []
  for (const { key, value } of labels) {
    if (typeof key !== 'string' || !(key.startsWith('VIP') || key.startsWith('vip'))) continue
    if (typeof value === 'string') texts.push({ key, value })
    else skip(key, value)
  }
  const vips = texts.filter(({ value }) => ENDS_WITH_PORT.test(value))
  if (vips.length === texts.length) return { vips: vips.map(({ value }) => value) }
  const others = texts.filter(({ value }) => !ENDS_WITH_PORT.test(value))
  // `VIP_0_DRAIN` belongs to `VIP_0` rather than to `VIP`.
  const longestFirst = vips.map(({ key }) => key).sort((left, right) => right.length - left.length)
  const baseOf = (key: string) => longestFirst.find((base) => key.startsWith(`${base}_`))
  const malformed = others.filter(({ key }) => baseOf(key) === undefined)
  const vipOptions = others.flatMap(({ key, value }) => {
    const base = baseOf(key) ?? key
    const option = key.slice(base.length + 1)
    return vips.filter((vip) => vip.key === base).map((vip) => ({ vip: vip.value, option, value }))
  })
  return {
    vips: [...vips, ...malformed].map(({ value }) => value),
    ...(vipOptions.length > 0 && { vipOptions }),
  }
}
