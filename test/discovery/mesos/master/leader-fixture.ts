import { Registry } from 'prom-client'
import { onTestFinished } from 'vitest'
import type { DaemonContext } from '../../../../src/base/context.ts'
import { silentLog } from '../../../../src/base/log.ts'
import { systemRandom } from '../../../../src/base/random.ts'
import { Scope } from '../../../../src/base/scope.ts'
import { parseMasters } from '../../../../src/discovery/config.ts'
import {
  detectLeader,
  LEADER_TIMING,
  type LeaderOptions,
} from '../../../../src/discovery/mesos/master/detector.ts'
import { LeaderTracker } from '../../../../src/discovery/mesos/master/leader.ts'
import { openZnodeReader } from '../../../../src/discovery/mesos/master/zookeeper.ts'
import { leaderMetrics } from '../../../../src/discovery/metrics.ts'
import { sumMetric } from '../../../metrics.ts'
import { tickClock } from '../../../tick-clock.ts'

/** Runs leader detection until the test ends. `text` has the format of `--masters`. */
export function startLeaderFixture(
  text: string,
  {
    clock = tickClock,
    random = systemRandom,
    ...overrides
  }: Partial<LeaderOptions & Pick<DaemonContext, 'clock' | 'random'>> = {},
): LeaderFixture {
  const registry = new Registry()
  const leader = new LeaderTracker(text, {
    clock,
    log: silentLog,
    metrics: leaderMetrics(registry),
  })
  const scope = new Scope((error) => {
    throw error
  })
  const defaults = {
    masters: parseMasters(text),
    isTls: false,
    timing: LEADER_TIMING,
    openSession: openZnodeReader,
  }
  scope.run((signal) =>
    detectLeader({ clock, random }, leader, { ...defaults, ...overrides, signal }),
  )
  onTestFinished(() => scope.close())
  return {
    leader,
    counted: (name, labels) => sumMetric(registry, `navstar_mesos_${name}`, labels),
    close: () => scope.close(),
  }
}

/** A running leader detector. */
export interface LeaderFixture {
  readonly leader: LeaderTracker
  /** Returns the value of a metric, e.g. `leader_changes_total`. */
  counted(name: string, labels?: Readonly<Record<string, string>>): Promise<number>
  close(): Promise<void>
}
