import type { ClusterEvent } from '../../model/cluster-view.ts'

/** When there are more, the oldest goes. */
const MAX_EVENTS = 1_000
const MAX_SHOWN = 50

/** The last changes that this daemon saw. */
export class Timeline {
  readonly #events: ClusterEvent[] = []

  add(event: ClusterEvent): void {
    if (this.#events.push(event) > MAX_EVENTS) this.#events.shift()
  }

  /** The newest events that fit, newest first. */
  newest(fits: (event: ClusterEvent) => boolean = () => true): readonly ClusterEvent[] {
    return this.#events.filter(fits).slice(-MAX_SHOWN).reverse()
  }
}
