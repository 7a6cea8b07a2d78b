/** Measures how often a healthy node is suspected. */
import type { SignedMessage } from '../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { between, shuffled } from '../../../testbed/random.ts'
import type { Host } from '../host.ts'
import type { Simulation, Watcher } from '../simulation.ts'
import { type MeasureOptions, openCluster } from './cluster.ts'

export interface Alarms {
  readonly nodeHours: number
  /** Suspicions of healthy nodes, counted once per incarnation. */
  readonly falseAlarms: number
  /** Suspicions of nodes that were stalled, or had been within the last second. */
  readonly stalledSuspicions: number
  readonly stalls: number
}

/** The time that a node needs to catch up after a stall. */
const WAKING_MS = 1000
const STALL_MS: readonly [least: number, most: number] = [200, 3000]
const STALL_GAP_MS = 5000
const SLICE_MS = 60_000

/** Runs a cluster with packet loss and, optionally, a fraction of nodes that stall at times. */
export function measureAlarms(
  options: MeasureOptions,
  { nodeHours, stallingShare }: { readonly nodeHours: number; readonly stallingShare: number },
): Alarms {
  const { simulation } = openCluster(options)
  const watch = new AlarmWatch(simulation)
  simulation.watchers.push(watch)
  const count = Math.round(options.nodes * stallingShare)
  for (const host of shuffled(simulation.random, simulation.hosts).slice(0, count)) {
    keepStalling(simulation, host, watch)
  }
  const endMs = simulation.nowMs + (nodeHours / options.nodes) * 3_600_000
  while (simulation.nowMs < endMs) {
    simulation.runUntil(Math.min(endMs, simulation.nowMs + SLICE_MS))
    const { falseAlarms, stalledSuspicions } = watch
    const minutes = Math.round(simulation.nowMs / 60_000)
    options.say(
      `${options.nodes} nodes, ${minutes} min, ${falseAlarms} + ${stalledSuspicions} suspicions`,
    )
  }
  const { falseAlarms, stalledSuspicions, stalls } = watch
  return { nodeHours, falseAlarms, stalledSuspicions, stalls }
}

function keepStalling(simulation: Simulation, host: Host, watch: AlarmWatch): void {
  const { random } = simulation
  const gapMs = -Math.log(1 - random.next()) * STALL_GAP_MS
  simulation.at(simulation.nowMs + gapMs, () => {
    const [least, most] = STALL_MS
    const stallMs = Math.exp(between(random, Math.log(least), Math.log(most)))
    watch.stalls++
    simulation.pause(host, stallMs)
    simulation.at(simulation.nowMs + stallMs, () => keepStalling(simulation, host, watch))
  })
}

/** Counts suspect messages as they are signed. */
class AlarmWatch implements Watcher {
  falseAlarms = 0
  stalledSuspicions = 0
  stalls = 0
  readonly #simulation: Simulation
  readonly #suspected = new Set<string>()
  readonly #hosts: ReadonlyMap<NodeId | undefined, Host>

  constructor(simulation: Simulation) {
    this.#simulation = simulation
    this.#hosts = new Map(simulation.hosts.map((host) => [host.node, host]))
  }

  onSigned(_host: Host, signedMessage: SignedMessage): void {
    if (signedMessage.kind !== 'suspect') return
    const key = `${signedMessage.subject} ${signedMessage.incarnation}`
    if (this.#suspected.has(key)) return
    this.#suspected.add(key)
    const subject = this.#hosts.get(signedMessage.subject)
    const isStalled = (subject?.pausedUntilMs ?? 0) > this.#simulation.nowMs - WAKING_MS
    if (isStalled && (subject?.pausedUntilMs ?? 0) > 0) this.stalledSuspicions++
    else this.falseAlarms++
  }
}
