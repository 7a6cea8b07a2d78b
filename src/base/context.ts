import type { Registry } from 'prom-client'
import type { Ip } from '../model/ip.ts'
import type { Clock } from './clock.ts'
import { pollUntil } from './clock.ts'
import type { HealthRegistry } from './health.ts'
import type { Log } from './log.ts'
import type { Random } from './random.ts'
import type { Scope } from './scope.ts'
import type { StateWriter } from './state-dir.ts'

/**
 * The process-wide facilities, such as the clock and the logger, that every component of the daemon
 * receives as its first argument, `ctx`.
 */
export interface DaemonContext {
  readonly clock: Clock
  readonly random: Random
  readonly log: Log
  readonly health: HealthRegistry
  /** The Prometheus registry in which components create their metrics. */
  readonly registry: Registry
  /**
   * Tracks the daemon's running components for shutdown. Closing it stops them in reverse start
   * order. Their kernel objects, such as routes, stay in place.
   */
  readonly scope: Scope
  /** The directory for files that the next run of the daemon needs. */
  readonly stateDirectory: string
  /**
   * Writes files in the state directory, and retries a failed write, for example on a full disk.
   */
  readonly state: StateWriter
}

/** Polls the node's underlay address and calls the listener when it has changed. */
export function onNodeIpChange(
  { clock, scope }: Pick<DaemonContext, 'clock' | 'scope'>,
  nodeIp: () => Ip | undefined,
  listener: () => void,
  periodMs = 1000,
): void {
  scope.run(async (signal) => {
    for (let last = nodeIp(); ; ) {
      await pollUntil(() => nodeIp() !== last, { clock, periodMs, signal })
      last = nodeIp()
      listener()
    }
  })
}
