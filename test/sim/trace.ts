/** Prints one line per event for `--trace`. */
import type { Effect, EngineInput } from '../../src/gossip/engine/effects.ts'
import type { NodeId } from '../../src/model/node.ts'
import type { Host } from './host.ts'
import type { Simulation, Watcher } from './simulation.ts'

export class Trace implements Watcher {
  readonly #simulation: Simulation
  readonly #nameOf: (node: NodeId) => string
  readonly #print: (line: string) => void

  constructor(
    simulation: Simulation,
    { nameOf, print }: { nameOf: (node: NodeId) => string; print: (line: string) => void },
  ) {
    this.#simulation = simulation
    this.#nameOf = nameOf
    this.#print = print
  }

  say(text: string): void {
    this.#print(`${this.#simulation.nowMs.toFixed(3).padStart(12)} ${text}`)
  }

  onStarted(host: Host): void {
    this.say(`${host} starts, life ${host.life}, ${host.endpoint.address} ${host.node}`)
  }

  onStopped(host: Host): void {
    this.say(`${host} stops`)
  }

  onHandled(host: Host, input: EngineInput, effects: readonly Effect[]): void {
    this.say(`${host} ${this.#textOf(input)}`)
    for (const effect of effects) this.say(`${host}   ${this.#textOf(effect)}`)
  }

  /** Formats an input or effect, with node names for ids and lengths for byte strings. */
  #textOf({ kind, ...fields }: EngineInput | Effect): string {
    const text = JSON.stringify(fields, (_, value: unknown) =>
      value instanceof Uint8Array ? `${value.length} bytes` : value,
    )
    const named = text.replaceAll(/[0-9a-f]{32}/g, (node) => this.#nameOf(node as NodeId))
    return `${kind} ${named.replaceAll('"', '')}`
  }
}
