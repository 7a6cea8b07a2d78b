/** Runs a few engines in the simulator of `test/sim`, on a network without loss or jitter. */
import type { EngineEvent } from '../../../src/gossip/engine/effects.ts'
import { ENGINE_DEFAULTS, type EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { Message } from '../../../src/gossip/wire/messages.ts'
import { haveEqualDigests } from '../../sim/convergence.ts'
import type { Host, RunningHost } from '../../sim/host.ts'
import { LAN } from '../../sim/network.ts'
import { Simulation } from '../../sim/simulation.ts'
import { change } from './replication/record-sets.ts'

/** Every message takes one millisecond. */
const NETWORK = { ...LAN, minDelayMs: 1, maxDelayMs: 1, jitterMs: 0, timerLatenessMs: 0 }

/** A simulation that records messages and events. Its first host is the seed of all hosts. */
export class Cluster extends Simulation {
  readonly sent: Message[] = []
  readonly #events: { readonly host: Host; readonly event: EngineEvent | 'complete' }[] = []

  constructor(settings: Partial<EngineSettings> = {}) {
    super({ seed: 1, engineSettings: { ...ENGINE_DEFAULTS, ...settings }, network: NETWORK })
    this.watchers.push({
      onHandled: (host, _, effects) => {
        host.view.apply(effects)
        for (const effect of effects) {
          if (effect.kind === 'send') this.sent.push(...effect.messages)
          if (effect.kind === 'event') this.#events.push({ host, event: effect.event })
          if (effect.kind === 'complete') this.#events.push({ host, event: 'complete' })
        }
      },
    })
  }

  /** Starts the daemon of an existing host or of a new one. */
  join(host: Host = this.addHost()): RunningHost {
    this.start(
      host,
      this.hosts.slice(0, 1).map(({ endpoint }) => endpoint),
    )
    host.isPublished = true
    return host as RunningHost
  }

  /** Publishes `{ key: value }`. An undefined value deletes the record. */
  state(host: Host, values: Readonly<Record<string, string | undefined>>): void {
    this.publish(
      host,
      Object.entries(values).map(([key, value]) => change(key, value)),
    )
  }

  /** Runs until the condition is true. Returns false on a timeout. */
  runUntilTrue(condition: () => boolean, limitMs: number): boolean {
    const endMs = this.nowMs + limitMs
    while (!condition() && this.nowMs < endMs) this.runFor(1)
    return condition()
  }

  /** Returns the kinds of a host's events, optionally filtered by kind. */
  eventsOf(host: Host, ...kinds: readonly string[]): string[] {
    return this.#events
      .filter((each) => each.host === host)
      .map(({ event }) => (event === 'complete' ? event : event.kind))
      .filter((kind) => kinds.length === 0 || kinds.includes(kind))
  }

  forgetEvents(): void {
    this.sent.splice(0)
    this.#events.splice(0)
  }

  get isAgreed(): boolean {
    return haveEqualDigests(this.hosts.filter(({ isUp }) => isUp))
  }
}

/** Returns the states of all other hosts in one host's view, separated by spaces. */
export function viewOf({ hosts }: Cluster, host: RunningHost): string {
  const others = hosts.filter((other): other is RunningHost => other !== host && other.isUp)
  return others.map(({ node }) => host.engine.member(node)?.state ?? 'unknown').join(' ')
}

/** Returns the records of all nodes that a host stores, as `{ key: value }`. */
export function recordsOf({ engine }: RunningHost): Record<string, string> {
  const rows = [...engine.records()]
  return Object.fromEntries(rows.map(({ key, value }) => [key, Buffer.from(value).toString()]))
}

/** Starts three hosts and waits until they have joined. */
export function three(settings: Partial<EngineSettings> = {}): {
  readonly cluster: Cluster
  readonly a: RunningHost
  readonly b: RunningHost
  readonly c: RunningHost
} {
  const cluster = new Cluster(settings)
  const [a, b, c] = [cluster.join(), cluster.join(), cluster.join()]
  cluster.runFor(500)
  return { cluster, a, b, c }
}
