/** The interface between a scenario and the code that runs it. */
import type { EngineSettings } from '../../src/gossip/engine/settings.ts'
import type { Checks } from './checks.ts'
import type { Host } from './host.ts'
import type { NetworkSettings } from './network.ts'
import type { Simulation } from './simulation.ts'
import type { Stage } from './stage.ts'

/** The simulated cluster on which a scenario runs. */
export interface Scene {
  readonly stage: Stage
  readonly simulation: Simulation
  readonly checks: Checks
  readonly nodes: number
  /** Adds a convergence check, which returns descriptions of any disagreements. */
  alsoAgree(check: (living: readonly Host[]) => readonly string[]): void
  /** Writes a line to the trace. */
  say(text: string): void
}

/** A sequence of events after which the cluster must converge. */
export interface Scenario {
  readonly summary: string
  readonly engine?: Partial<EngineSettings>
  readonly network?: Partial<NetworkSettings>
  /** The time allowed for convergence after {@link play} returns. */
  readonly settleMs: number
  /** Runs the simulation through all faults of the scenario. */
  play(scene: Scene): void
}

/** Joins the hosts through the seeds and waits until they list each other. */
export function bringUp({ stage, simulation, nodes }: Scene): void {
  if (simulation.hosts.length === 0) stage.addHosts(nodes, 3)
  stage.bringUp()
  simulation.runFor(8000)
}
