/** Measures the time and the traffic needed to replicate a change to all nodes. */
import type { Effect, EngineInput } from '../../../src/gossip/engine/effects.ts'
import { encodeRecord } from '../../../src/gossip/wire/codec.ts'
import type { NodeId } from '../../../src/model/node.ts'
import type { LocalRecord } from '../../../src/model/record.ts'
import { oneOf } from '../../../testbed/random.ts'
import type { Host } from '../host.ts'
import type { Simulation, Watcher } from '../simulation.ts'
import { randomBytes } from '../workload.ts'
import { type MeasureOptions, openCluster } from './cluster.ts'
import { Sample } from './percentile.ts'

export interface ReplicationResult {
  /** One time for each change and each host other than its owner. */
  readonly times: Sample
  readonly bytesPerNodeAndChange: number
  readonly payloadBytes: number
}

/** The size of a signed digest. See `docs/design/gossip.md`. */
const HEAD_BYTES = 16 + 8 + 8 + 1 + 32 + 64
const REST_MS = 10_000
const EVERY_MS = 250

/** Changes one record after another. */
export function measureSpread(options: MeasureOptions, changes: number): ReplicationResult {
  const { simulation, owners } = openCluster(options)
  simulation.traffic.reset()
  simulation.runFor(REST_MS)
  const restBytesPerMs = simulation.traffic.bytes / REST_MS
  const arrivals = new Arrivals(simulation)
  simulation.watchers.push(arrivals)
  simulation.traffic.reset()
  const startMs = simulation.nowMs
  let payloadBytes = 0
  for (let count = 0; count < changes; count++) {
    payloadBytes = changeOne(simulation, arrivals, oneOf(simulation.random, owners))
    simulation.runFor(EVERY_MS * (0.5 + simulation.random.next()))
    if (count % 20 === 19) options.say(`${options.nodes} nodes, change ${count + 1}`)
  }
  simulation.runFor(REST_MS)
  const restBytes = restBytesPerMs * (simulation.nowMs - startMs)
  return {
    times: arrivals.finish(),
    bytesPerNodeAndChange: (simulation.traffic.bytes - restBytes) / options.nodes / changes,
    payloadBytes,
  }
}

function changeOne(simulation: Simulation, arrivals: Arrivals, host: Host): number {
  const [id, before] = oneOf(simulation.random, [...host.own])
  const value = randomBytes(simulation.random, before.value.length)
  const record: LocalRecord = { ...before, value }
  simulation.publish(host, [[id, record]])
  const version = host.engine?.version ?? 0
  arrivals.expect(host, version)
  const { kind, schema, key } = record
  return HEAD_BYTES + encodeRecord({ kind, schema, key, value, version, isDeleted: false }).length
}

interface Change {
  readonly version: number
  readonly startMs: number
  readonly has: Uint8Array
}

/** Records when each change appears on each host. */
class Arrivals implements Watcher {
  readonly #simulation: Simulation
  readonly #changes = new Map<NodeId, Change[]>()
  readonly #sample = new Sample()

  constructor(simulation: Simulation) {
    this.#simulation = simulation
  }

  expect(owner: Host, version: number): void {
    if (owner.node === undefined) return
    const has = new Uint8Array(this.#simulation.hosts.length)
    has[owner.index] = 1
    const changes = this.#changes.get(owner.node) ?? []
    changes.push({ version, startMs: this.#simulation.nowMs, has })
    this.#changes.set(owner.node, changes)
  }

  onHandled(host: Host, _input: EngineInput, effects: readonly Effect[]): void {
    for (const effect of effects) {
      if (effect.kind !== 'records') continue
      for (const [, record] of effect.changes) {
        if (record !== undefined) this.#note(host, record.node, record.version)
      }
    }
  }

  #note(host: Host, owner: NodeId, version: number): void {
    for (const change of this.#changes.get(owner) ?? []) {
      if (change.version > version || change.has[host.index] === 1) continue
      change.has[host.index] = 1
      this.#sample.add(this.#simulation.nowMs - change.startMs)
    }
  }

  /** Ends the measurement. Changes that have not arrived count as lost. */
  finish(): Sample {
    for (const changes of this.#changes.values()) {
      for (const { has } of changes) {
        for (const one of has) if (one === 0) this.#sample.add(Number.POSITIVE_INFINITY)
      }
    }
    return this.#sample
  }
}
