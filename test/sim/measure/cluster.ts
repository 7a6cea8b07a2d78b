/** Prepares converged clusters for measurements. */
import { ENGINE_DEFAULTS, type EngineSettings } from '../../../src/gossip/engine/settings.ts'
import { localIdOf, RECORD_KINDS } from '../../../src/model/record.ts'
import { haveEqualDigests } from '../convergence.ts'
import type { Host } from '../host.ts'
import { LAN, type NetworkSettings } from '../network.ts'
import { Simulation } from '../simulation.ts'
import { Stage } from '../stage.ts'
import { randomBytes } from '../workload.ts'

/** The cluster and workload of a measurement. */
export interface MeasureOptions {
  readonly nodes: number
  readonly seed: number
  readonly engine?: Partial<EngineSettings>
  readonly network?: Partial<NetworkSettings>
  /** True if the hosts have no traffic. */
  readonly isIdle?: boolean
  /** The number of hosts that publish records. */
  readonly owners: number
  readonly recordsEach: number
  readonly valueBytes: number
  /** Reports progress. */
  say(text: string): void
}

/** A converged cluster. */
export interface Cluster {
  readonly simulation: Simulation
  readonly stage: Stage
  /** The hosts that publish records. */
  readonly owners: readonly Host[]
}

const STEP_MS = 1000
const SETTLE_MS = 300_000

/** Starts a cluster and lets it converge on a network without faults. */
export function openCluster(options: MeasureOptions): Cluster {
  const { nodes, seed, recordsEach, valueBytes } = options
  const network = { ...LAN, ...options.network }
  const simulation = new Simulation({
    seed,
    isIdle: () => options.isIdle === true,
    engineSettings: { ...ENGINE_DEFAULTS, ...options.engine },
    network: { ...network, lossRate: 0, duplicateRate: 0 },
  })
  const stage = new Stage(simulation)
  const hosts = stage.addHosts(nodes, 0)
  const owners = hosts.slice(0, options.owners)
  for (const host of owners) {
    for (let count = 0; count < recordsEach; count++)
      giveRecord(simulation, host, { count, valueBytes })
  }
  stage.bringUp()
  simulation.runFor(5 * STEP_MS)
  while (!haveEqualDigests(hosts) && simulation.nowMs < SETTLE_MS) {
    simulation.runFor(STEP_MS)
    options.say(`${nodes} nodes, ${simulation.nowMs / 1000} s, ${simulation.eventCount} events`)
  }
  if (!haveEqualDigests(hosts)) options.say(`${nodes} nodes do not come to rest`)
  simulation.runFor(5 * STEP_MS)
  simulation.network.settings = network
  return { simulation, stage, owners }
}

function giveRecord(
  { random }: Simulation,
  host: Host,
  { count, valueBytes }: { readonly count: number; readonly valueBytes: number },
): void {
  const record = {
    kind: RECORD_KINDS.backends,
    schema: 1,
    key: `tcp/named:/service-${count}@marathon:80`,
    value: randomBytes(random, valueBytes),
  }
  host.own.set(localIdOf(record), record)
}
