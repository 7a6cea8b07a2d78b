/** Random choices from a seeded source, so that a simulation is reproducible. */
import type { Random } from '../src/base/random.ts'

/** Returns an integer from 0 to `limit` − 1. */
export function below(random: Random, limit: number): number {
  return Math.floor(random.next() * limit)
}

/** Returns a uniformly distributed number between the two bounds. */
export function between(random: Random, least: number, most: number): number {
  return least + (most - least) * random.next()
}

/** Picks one item. The list must not be empty. */
export function oneOf<T>(random: Random, items: readonly T[]): T {
  return items[below(random, items.length)] as T
}

/** Picks each item independently with the given probability. */
export function someOf<T>(random: Random, items: readonly T[], chance: number): T[] {
  return items.filter(() => random.next() < chance)
}

/** Returns the items in random order. */
export function shuffled<T>(random: Random, items: readonly T[]): T[] {
  const order = [...items]
  for (let last = order.length - 1; last > 0; last--) {
    const other = below(random, last + 1)
    const moved = order[last] as T
    order[last] = order[other] as T
    order[other] = moved
  }
  return order
}
