/**
 * Lets a task serve a VIP of another framework: `VIP_0=/web:80` with `VIP_0_FRAMEWORK=marathon`
 * serves `web.marathon`, whichever source reports the task (ADR 34).
 *
 * For each such framework, the task appears a second time, as a task of that framework with only
 * those VIPs. Its gossip records are then the same as those of the framework's own tasks, so every
 * version of navstar merges the backends, and the VIP keeps its address and its SRV records.
 *
 * A framework is a boundary between tenants, so the operator must list it in `vip-frameworks`. For
 * any other framework, the option stays on the task and the load balancer reports it.
 */
import { toDnsLabel } from '../model/dns-name.ts'
import type { Task, TaskKey, TaskPort, VipOptionLabel } from '../model/task.ts'
import { splitVipLabel } from '../model/vip-label.ts'

/**
 * Returns the task without the VIPs that it serves for other frameworks, followed by one task for
 * each of those frameworks. Returns undefined for a task without a `FRAMEWORK` option.
 */
export function splitTaskByFramework(
  task: Task,
  sharedFrameworks: readonly string[],
): readonly Task[] | undefined {
  if (!task.ports.some(({ vipOptions }) => vipOptions?.some(isFrameworkOption))) return undefined
  const own = task.frameworkName
  const portsByFramework = new Map<string, TaskPort[]>([[own, []]])
  const isAllowed = (name: string) => name === own || sharedFrameworks.includes(name)
  for (const { vips, vipOptions = [], ...port } of task.ports) {
    const accepted = vipOptions.filter(
      (label) => isFrameworkOption(label) && listFrameworks(label).every(isAllowed),
    )
    const frameworksOf = (vip: string) => {
      const names = accepted.filter((label) => label.vip === vip).flatMap(listFrameworks)
      return names.length > 0 ? names : [own]
    }
    for (const framework of new Set([own, ...vips.flatMap(frameworksOf)])) {
      const served = vips.filter((vip) => frameworksOf(vip).includes(framework))
      const rest = vipOptions.filter(
        (label) => served.includes(label.vip) && !accepted.includes(label),
      )
      const ports = portsByFramework.get(framework) ?? []
      ports.push({ ...port, vips: served, ...(rest.length > 0 && { vipOptions: rest }) })
      portsByFramework.set(framework, ports)
    }
  }
  // In its own framework, the task would compete with its VIP for the short name, such as `web`.
  const isNamedLikeMovedVip = (ownPorts: readonly TaskPort[]) =>
    hasVipNamed(task.ports, task.name) && !hasVipNamed(ownPorts, task.name)
  // The scheduler of the task's own framework must not get the other framework's DNS name.
  const { schedulerIp: _, ...shared } = task
  return [...portsByFramework].map(([frameworkName, ports]) =>
    frameworkName === own
      ? { ...task, ports, ...(isNamedLikeMovedVip(ports) && { isNameless: true }) }
      : { ...shared, key: `${task.key}@${frameworkName}` as TaskKey, frameworkName, ports },
  )
}

/** True if one of the ports has a VIP with that name and with a `FRAMEWORK` option. */
export function hasSharedVipNamed(ports: readonly TaskPort[], name: string): boolean {
  return hasVipNamed(
    ports.filter(({ vipOptions }) => vipOptions?.some(isFrameworkOption)),
    name,
  )
}

function hasVipNamed(ports: readonly TaskPort[], name: string): boolean {
  const labels = ports.flatMap(({ vips }) => vips.map((vip) => toDnsLabel(splitVipLabel(vip).host)))
  return labels.includes(toDnsLabel(name))
}

function isFrameworkOption({ option }: VipOptionLabel): boolean {
  return option.toUpperCase() === 'FRAMEWORK'
}

/** The value can list several frameworks, as in `marathon,nomad`. */
function listFrameworks({ value }: VipOptionLabel): string[] {
  return value.split(',').map((name) => name.trim())
}
