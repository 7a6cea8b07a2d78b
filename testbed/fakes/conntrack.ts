/**
 * An in-memory conntrack table. The contract suite runs against both this fake and the kernel.
 *
 * Packets and time are not modelled, so no entry ever sees a reply or expires. Tests create entries
 * with {@link FakeConntrack.insert}.
 */

import { isDeepStrictEqual } from 'node:util'
import {
  type ConntrackApi,
  type ConntrackEntry,
  type ConntrackFilter,
  type ConntrackTuple,
  matchesFilter,
} from '../../src/kernel/conntrack.ts'
import type { Ip } from '../../src/model/ip.ts'

/** Returns the original and reply tuples, under both of which the kernel indexes an entry. */
function directionsOf({ protocol, original, reply }: ConntrackEntry): string[] {
  return [original, reply].map((tuple) => `${protocol} ${JSON.stringify(tuple)}`)
}

export class FakeConntrack implements ConntrackApi {
  #entries: readonly ConntrackEntry[] = []

  get all(): readonly ConntrackEntry[] {
    return this.#entries
  }

  insert(entry: ConntrackEntry): void {
    this.#entries = [...this.#entries, entry]
  }

  async count(): Promise<number> {
    return this.#entries.length
  }

  async entries(flows: readonly ConntrackFilter[]): Promise<readonly ConntrackEntry[]> {
    return this.#entries.filter((entry) => flows.some((flow) => matchesFilter(entry, flow)))
  }

  async unanswered(): Promise<readonly ConntrackEntry[]> {
    return this.#entries.filter(({ protocol, original, reply }) => {
      const isElsewhere = JSON.stringify(reply.source) !== JSON.stringify(original.destination)
      return protocol === 'tcp' && isElsewhere
    })
  }

  async direct(sources: readonly Ip[]): Promise<readonly ConntrackTuple[]> {
    return this.#entries.flatMap(({ protocol, original, reply, isOver }) => {
      const isDirect = isDeepStrictEqual(original, {
        source: reply.destination,
        destination: reply.source,
      })
      const isWanted = protocol === 'tcp' && sources.includes(original.source.address)
      return isDirect && isWanted && !isOver ? original : []
    })
  }

  async untrack(connections: readonly ConntrackTuple[]): Promise<number> {
    const before = this.#entries.length
    this.#entries = this.#entries.filter(
      ({ protocol, original }) =>
        protocol !== 'tcp' || !connections.some((each) => isDeepStrictEqual(each, original)),
    )
    return before - this.#entries.length
  }

  async delete(flows: readonly ConntrackFilter[]): Promise<number> {
    const before = this.#entries.length
    this.#entries = this.#entries.filter(
      (entry) => !flows.some((flow) => matchesFilter(entry, flow)),
    )
    return before - this.#entries.length
  }

  async deleteUnanswered(flows: readonly ConntrackFilter[]): Promise<number> {
    const unanswered = await this.unanswered()
    const gone = unanswered.filter((entry) => flows.some((flow) => matchesFilter(entry, flow)))
    this.#entries = this.#entries.filter((entry) => !gone.includes(entry))
    return gone.length
  }

  async track(connections: readonly ConntrackTuple[], timeoutSeconds: number): Promise<number> {
    let tracked = 0
    for (const original of connections) {
      const { source, destination } = original
      const reply = { source: destination, destination: source }
      const entry: ConntrackEntry = { protocol: 'tcp', original, reply, timeoutSeconds }
      const wanted = new Set(directionsOf(entry))
      const isInTheWay = (other: ConntrackEntry) =>
        directionsOf(other).some((direction) => wanted.has(direction))
      if (this.#entries.some((other) => isInTheWay(other) && other.isOver !== true)) continue
      this.#entries = this.#entries.filter((other) => !isInTheWay(other))
      this.insert(entry)
      tracked += 1
    }
    return tracked
  }
}
