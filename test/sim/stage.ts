/** Starts clusters, and stops and restarts hosts as daemons and operators would. */
import type { AliveMessage } from '../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../src/model/endpoint.ts'
import { localIdOf } from '../../src/model/record.ts'
import { below, between } from '../../testbed/random.ts'
import type { Host } from './host.ts'
import type { Simulation } from './simulation.ts'
import { randomRecord } from './workload.ts'

/** The first hosts are the seeds of all hosts. */
const SEED_COUNT = 3
/** The time until the Mesos agent responds and the record sources are complete. */
const INPUTS_MS = 200

/**
 * Larger clusters start with a full member list, because a mass join would dominate the run time.
 */
const MAX_JOINING = 200

/** Controls the daemons of a simulated cluster. */
export class Stage {
  readonly simulation: Simulation

  constructor(simulation: Simulation) {
    this.simulation = simulation
  }

  get seeds(): readonly Endpoint[] {
    return this.simulation.hosts.slice(0, SEED_COUNT).map(({ endpoint }) => endpoint)
  }

  get living(): readonly Host[] {
    return this.simulation.hosts.filter(({ isUp }) => isUp)
  }

  /** Adds hosts with a few records each. */
  addHosts(count: number, recordsEach: number): readonly Host[] {
    const { random } = this.simulation
    return Array.from({ length: count }, () => {
      const host = this.simulation.addHost()
      for (let made = 0; made < recordsEach; made++) {
        const record = randomRecord(random, 8 + below(random, 200))
        host.own.set(localIdOf(record), record)
      }
      return host
    })
  }

  /** Starts all stopped hosts at random times within `withinMs`. */
  joinAll(withinMs: number): void {
    const { random, nowMs } = this.simulation
    for (const host of this.simulation.hosts) {
      if (!host.isUp && !host.isGone) this.startAt(host, nowMs + between(random, 0, withinMs))
    }
  }

  /** Starts all hosts: through the seeds or, in a large cluster, with a full member list. */
  bringUp(): void {
    if (this.simulation.hosts.length > MAX_JOINING) this.#preload()
    else this.joinAll(1000)
  }

  #preload(): void {
    const members: readonly AliveMessage[] = this.simulation.hosts.map((host) =>
      this.simulation.aliveMessageOf(host),
    )
    for (const host of this.simulation.hosts) {
      this.simulation.start(host, [], members)
      this.#publishLater(host)
    }
  }

  startAt(host: Host, timeMs: number): void {
    this.simulation.at(timeMs, () => this.start(host))
  }

  /** Starts a daemon as systemd would, and publishes its records once its sources are complete. */
  start(host: Host): void {
    if (host.isUp || host.isGone) return
    this.simulation.start(
      host,
      this.seeds.filter((seed) => seed !== host.endpoint),
    )
    this.#publishLater(host)
  }

  #publishLater(host: Host): void {
    const { simulation } = this
    const { life } = host
    const half = [...host.own].slice(0, host.own.size / 2)
    const isSame = () => host.life === life && host.isUp
    simulation.at(simulation.nowMs + simulation.random.next() * INPUTS_MS, () => {
      if (isSame()) simulation.input(host, { kind: 'publish', changes: half, isComplete: false })
    })
    simulation.at(simulation.nowMs + INPUTS_MS, () => {
      if (!isSame()) return
      const gone = half.filter(([id]) => !host.own.has(id)).map(([id]) => [id, undefined] as const)
      simulation.publishAll(host, gone)
    })
  }

  /** Stops a daemon and restarts it later. */
  restart(host: Host, options: { readonly keepsDisk: boolean; readonly afterMs: number }): void {
    this.simulation.crash(host, options)
    this.startAt(host, this.simulation.nowMs + options.afterMs)
  }

  /** Announces a leave and stops the daemon after `lingerMs`, so that the message can spread. */
  leave(host: Host, lingerMs = 500): void {
    const { life } = host
    this.simulation.input(host, { kind: 'leave' })
    this.simulation.at(this.simulation.nowMs + lingerMs, () => {
      if (host.life === life) this.simulation.crash(host, { keepsDisk: true })
    })
  }
}
