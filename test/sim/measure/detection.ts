/** Measures the time until all nodes stop sending new connections to a dead node. */
import type { Effect, EngineInput } from '../../../src/gossip/engine/effects.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { between, oneOf } from '../../../testbed/random.ts'
import type { Host } from '../host.ts'
import type { Simulation, Watcher } from '../simulation.ts'
import { type MeasureOptions, openCluster } from './cluster.ts'
import { Sample } from './percentile.ts'

const WAIT_MS = 5000

/** Crashes and restarts one host after another. Returns one time per crash and running host. */
export function measureDetection(options: MeasureOptions, crashes: number): Sample {
  const { simulation, stage } = openCluster(options)
  const sample = new Sample()
  for (let count = 0; count < crashes; count++) {
    simulation.runFor(between(simulation.random, 0, 500))
    const host = oneOf(simulation.random, stage.living)
    const suspicions = new SuspicionWatcher(simulation, host.node)
    simulation.watchers.push(suspicions)
    simulation.crash(host, { keepsDisk: true })
    simulation.runFor(WAIT_MS)
    simulation.watchers.splice(simulation.watchers.indexOf(suspicions), 1)
    for (const living of stage.living) {
      sample.add(suspicions.afterMs.get(living) ?? Number.POSITIVE_INFINITY)
    }
    stage.start(host)
    simulation.runFor(WAIT_MS)
    options.say(`${options.nodes} nodes, crash ${count + 1}`)
  }
  return sample
}

/** Records when each host first lists a node as anything but alive. */
class SuspicionWatcher implements Watcher {
  readonly afterMs: Map<Host, number> = new Map()
  readonly #simulation: Simulation
  readonly #node: NodeId | undefined
  readonly #startMs: number

  constructor(simulation: Simulation, node: NodeId | undefined) {
    this.#simulation = simulation
    this.#node = node
    this.#startMs = simulation.nowMs
  }

  onHandled(host: Host, _input: EngineInput, effects: readonly Effect[]): void {
    for (const effect of effects) {
      if (effect.kind !== 'members') continue
      for (const [node, member] of effect.changes) {
        if (node !== this.#node) continue
        if (member?.state === 'alive') this.afterMs.delete(host)
        else if (!this.afterMs.has(host)) {
          this.afterMs.set(host, this.#simulation.nowMs - this.#startMs)
        }
      }
    }
  }
}
