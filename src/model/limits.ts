/**
 * The limits on the data that one task, and one node, can put into the cluster. Every node stores
 * the data of all nodes, so a single source without a limit could exhaust the whole cluster.
 * `docs/reference/limits.md` lists the values for operators.
 */

import { toDnsName } from './dns-name.ts'
import type { ReportedPort, ReportedTask } from './task.ts'
import { splitVipLabel } from './vip-label.ts'

/** The longest name of a VIP, task, port or framework. **Source:** RFC 1035 §2.3.4 */
export const MAX_NAME_LENGTH = 253

/** The most VIP labels that one task may use. Further labels are ignored. */
export const MAX_VIPS_PER_TASK = 256
export const MAX_PORTS_PER_TASK = 1024
export const MAX_ADDRESSES_PER_TASK = 16
/** The most aliases and other names of a container in a Compose project. */
export const MAX_NAMES_PER_TASK = 64
const MAX_OPTIONS_PER_PORT = 2048
/**
 * The most different labels of one task that may map to one DNS name, such as `/web` and `web`. Only
 * one of them can be served, and every node must rank them all.
 */
export const MAX_LABELS_PER_NAME = 2

/** The most VIPs for which one node has backends. Each port and protocol counts separately. */
export const MAX_VIPS_PER_NODE = 16_384
export const MAX_BACKENDS_PER_NODE = 100_000

/** The most bytes of labels for Traefik and Prometheus, as JSON. */
export const MAX_CATALOG_BYTES_PER_TASK: number = 16 * 1024
export const MAX_CATALOG_BYTES_PER_NODE: number = 256 * 1024

/**
 * A task with more than this many VIP labels, backends or ports is large. Large tasks together may
 * fill only {@link LARGE_TASK_QUOTA_SHARE} of a node's quotas, so that they cannot lock out the rest.
 */
export const LARGE_TASK_SIZE = 16
export const LARGE_TASK_QUOTA_SHARE: number = 1 / 2

/**
 * VIP labels, their options and framework names are cut to this length. They are then still too long
 * to be valid, so they are reported and never mistaken for a shorter name.
 */
const MAX_LABEL_LENGTH = 300

/**
 * Cuts every string and list of a task to its limit. The tasks of all sources pass through this
 * function. A task within the limits is returned as the same object.
 */
export function limitTask(task: ReportedTask): ReportedTask {
  const { id, name, namespace, addresses, ports } = task
  const vipCount = ports.reduce((sum, { vips }) => sum + vips.length, 0)
  const hasLongText = [id, name, namespace].some(isTooLong) || ports.some(hasOversizedField)
  // Most tasks are below the smallest of all limits.
  const largestCount = Math.max(vipCount, ports.length, addresses.length)
  if (largestCount <= MAX_LABELS_PER_NAME && !hasLongText) return task
  const counts = [
    ['VIP labels', vipCount, MAX_VIPS_PER_TASK],
    ['ports', ports.length, MAX_PORTS_PER_TASK],
    ['addresses', addresses.length, MAX_ADDRESSES_PER_TASK],
  ] as const
  const exceededLimits = counts
    .filter(([, count, limit]) => count > limit)
    .map(([items, , limit]) => `it has more than ${limit} ${items}, and the rest are ignored`)
  const surplus = vipCount > MAX_LABELS_PER_NAME ? findSurplusLabels(ports) : NO_LABELS
  if (surplus.size > 0)
    exceededLimits.push(`more than ${MAX_LABELS_PER_NAME} of its VIP labels map to one DNS name`)
  if (exceededLimits.length === 0 && !hasLongText) return task
  return {
    ...task,
    id: id.slice(0, MAX_NAME_LENGTH),
    name: name.slice(0, MAX_NAME_LENGTH),
    namespace: cutLabel(namespace),
    addresses: addresses.slice(0, MAX_ADDRESSES_PER_TASK),
    ports: limitPorts(ports, surplus),
    ...(exceededLimits.length > 0 && { exceededLimits }),
  }
}

const NO_LABELS: ReadonlySet<string> = new Set()

/** Returns the VIP labels beyond {@link MAX_LABELS_PER_NAME}. Labels that differ only in their port count as one. */
function findSurplusLabels(ports: readonly ReportedPort[]): ReadonlySet<string> {
  const spellingsByName = new Map<string, Set<string>>()
  const labels = ports
    .flatMap(({ vips }) => vips)
    .filter((label) => label.length <= MAX_LABEL_LENGTH)
  const surplus = labels.filter((label) => {
    const { host, address } = splitVipLabel(label)
    const name = address === undefined ? toDnsName(host) : ''
    if (name === '') return false
    const spellings = spellingsByName.get(name) ?? new Set()
    if (spellings.size < MAX_LABELS_PER_NAME) spellingsByName.set(name, spellings.add(host))
    return !spellings.has(host)
  })
  return new Set(surplus)
}

function isTooLong(text: string): boolean {
  return text.length > MAX_NAME_LENGTH
}

function hasOversizedField({ name = '', vips, vipOptions = [] }: ReportedPort): boolean {
  return (
    isTooLong(name) ||
    vips.some(isTooLong) ||
    vipOptions.length > MAX_OPTIONS_PER_PORT ||
    vipOptions.some(({ option, value }) => isTooLong(option) || isTooLong(value))
  )
}

function cutLabel(text: string): string {
  return text.length > MAX_LABEL_LENGTH ? `${text.slice(0, MAX_LABEL_LENGTH)}…` : text
}

/** If a task has too many ports, the ports with VIP labels are kept first. */
function limitPorts(
  ports: readonly ReportedPort[],
  surplus: ReadonlySet<string>,
): readonly ReportedPort[] {
  const rankOf = ({ vips }: ReportedPort) => (vips.length > 0 ? 0 : 1)
  const kept =
    ports.length > MAX_PORTS_PER_TASK
      ? ports.toSorted((left, right) => rankOf(left) - rankOf(right)).slice(0, MAX_PORTS_PER_TASK)
      : ports
  let vipBudget = MAX_VIPS_PER_TASK
  return kept.map(({ name, vips: allVips, vipOptions: allOptions = [], ...port }) => {
    const vips = new Set(allVips.filter((vip) => !surplus.has(vip)).slice(0, vipBudget))
    vipBudget -= vips.size
    const vipOptions = allOptions
      .filter(({ vip }) => vips.has(vip))
      .slice(0, MAX_OPTIONS_PER_PORT)
      .map(({ vip, option, value }) => {
        return { vip: cutLabel(vip), option: cutLabel(option), value: cutLabel(value) }
      })
    return {
      ...port,
      ...(name !== undefined && { name: name.slice(0, MAX_NAME_LENGTH) }),
      vips: [...vips].map(cutLabel),
      ...(vipOptions.length > 0 && { vipOptions }),
    }
  })
}
