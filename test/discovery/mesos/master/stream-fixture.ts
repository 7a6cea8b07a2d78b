import { Registry } from 'prom-client'
import { expect, onTestFinished } from 'vitest'
import { silentLog } from '../../../../src/base/log.ts'
import { seededRandom } from '../../../../src/base/random.ts'
import { Scope } from '../../../../src/base/scope.ts'
import type { MesosOptions } from '../../../../src/discovery/config.ts'
import {
  MasterStream,
  type StreamStatus,
} from '../../../../src/discovery/mesos/master/event-stream.ts'
import { LeaderTracker } from '../../../../src/discovery/mesos/master/leader.ts'
import { leaderMetrics, masterMetrics } from '../../../../src/discovery/metrics.ts'
import { VirtualClock } from '../../../../testbed/fakes/clock.ts'
import { sumMetric } from '../../../metrics.ts'
import { type ScriptedMaster, SUBSCRIBED } from './scripted-master.ts'

/** Runs a master event stream over real sockets on a virtual clock. The test sets the leader. */
export class StreamFixture {
  readonly clock: VirtualClock = new VirtualClock()
  readonly registry: Registry = new Registry()
  readonly leader: LeaderTracker = new LeaderTracker('test', {
    clock: this.clock,
    log: silentLog,
    metrics: leaderMetrics(this.registry),
  })
  /** E.g. `S1`, `S2 is gone`. */
  readonly agentEvents: string[] = []
  readonly errors: unknown[] = []
  readonly scope: Scope = new Scope((error) => this.errors.push(error))
  #stream: MasterStream | undefined

  /** Sets the leader and starts subscribing. */
  start(
    leader: string | undefined,
    options: Pick<MesosOptions, 'credential' | 'caPem'> = {},
  ): void {
    this.leader.onDetected(leader)
    const ctx = { clock: this.clock, random: seededRandom(1), log: silentLog }
    const stream = new MasterStream(ctx, options, {
      leader: this.leader,
      metrics: masterMetrics(this.registry),
      onAgentEvent: ({ agentId, isGone }) =>
        this.agentEvents.push(`${agentId}${isGone ? ' is gone' : ''}`),
    })
    this.#stream = stream
    this.scope.run((signal) => stream.run(signal))
  }

  get stream(): StreamStatus {
    if (this.#stream === undefined) throw new Error('not started')
    return this.#stream.status
  }

  /** Returns the value of a stream metric, e.g. `events_total`. */
  counted(name: string): Promise<number> {
    return sumMetric(this.registry, `navstar_mesos_master_${name}`)
  }

  /** Returns the number of heartbeats received. */
  heartbeats(): Promise<number> {
    return sumMetric(this.registry, 'navstar_mesos_master_events_total', { kind: 'HEARTBEAT' })
  }

  /** Waits in real time until the master has received this many subscriptions. */
  async subscribed(master: ScriptedMaster, times = 1): Promise<void> {
    await expect.poll(() => master.streams.length).toBe(times)
  }

  /** Sends the snapshot and these events, and waits until the stream is current. */
  async begins(master: ScriptedMaster, ...events: readonly object[]): Promise<void> {
    await expect.poll(() => this.stream.state).toBe('receiving')
    master.stream.send([SUBSCRIBED, ...events])
    await expect.poll(() => this.stream.state).toBe('current')
  }

  /** Waits until the stream fails with this error code. */
  async lost(code: string): Promise<void> {
    await expect.poll(() => this.stream.lastError?.code).toBe(code)
    expect(this.stream.state).toBe('connecting')
  }

  /** Advances virtual time until the condition holds, in steps of 500 ms so that sockets keep up. */
  async until(condition: () => boolean, mostMs = 1_000_000): Promise<void> {
    for (let ms = 0; ms <= mostMs; ms += 500) {
      if (condition()) return
      await this.clock.advance(500)
    }
    throw new Error(`not within ${this.clock.nowMs()} ms`)
  }

  constructor() {
    onTestFinished(async () => {
      await this.scope.close()
      expect(this.errors).toEqual([])
      expect(this.clock.sleeperCount).toBe(0)
    })
  }
}
