/** Decides whether a task's port gets new connections, and why. This file performs no I/O (ADR 47). */

import type { IpFamily } from '../../model/ip.ts'
import type { Task } from '../../model/task.ts'
import type { DrainReason, VipOptions } from '../../model/vip.ts'

/**
 * What a task's sockets show about a TCP port. `unread` lasts for the milliseconds before the first
 * read, and `stalled` follows a minute of `closed`. Undefined means that they are not read, or cannot be.
 */
export type ListenState = 'unread' | 'closed' | 'stalled' | 'open' | undefined

export interface PortSockets {
  readonly state: ListenState
  /** The address families in which the port listens. */
  readonly families: readonly IpFamily[]
}

/**
 * Returns the address families in which a dual-stack port is a backend, or undefined for both. Many
 * servers listen only on IPv4. Their VIP must then have no IPv6 address, on which connects would wait.
 */
export function selectFamilies(
  { state, families }: PortSockets,
  drainReason: DrainReason | undefined,
): readonly IpFamily[] | undefined {
  if (state === 'open') return families
  return state !== undefined && drainReason !== undefined ? [4] : undefined
}

/**
 * Returns the reason why a backend gets no new connections, or undefined if it gets them. For some
 * reasons, it is still its service's last resort (`lastResortRankOf`).
 */
export function drainReasonOf(
  task: Pick<Task, 'source' | 'phase' | 'health'>,
  listenState: ListenState,
  { standby = false }: VipOptions = {},
): DrainReason | undefined {
  if (task.phase === 'killing') return 'killing'
  if (task.health === 'unhealthy') return standby ? 'standby' : 'unhealthy'
  if (task.health === 'unchecked')
    return task.source === 'docker' && listenState === 'open' && !standby ? 'starting' : 'unchecked'
  if (listenState === 'stalled') return 'stalled'
  return listenState === 'closed' || listenState === 'unread' ? 'unbound' : undefined
}

/** True if the task's sockets can change the result of {@link drainReasonOf}. */
export function dependsOnSockets({ phase, hasHealthCheck, source, health }: Task): boolean {
  return phase === 'running' && (!hasHealthCheck || (source === 'docker' && health === 'unchecked'))
}
