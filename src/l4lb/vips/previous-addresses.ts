/**
 * Remembers the old addresses of named VIPs whose address has changed. A VIP stays programmed at
 * its old address for a while, for open connections and clients with a cached DNS answer.
 */
import type { Ip } from '../../model/ip.ts'

interface PreviousAddress {
  readonly name: string
  readonly untilMs: number
}

/** Stores each old VIP address, with the name of the VIP that last used it, until it expires. */
export class PreviousVips {
  readonly #keepMs: number
  /** The old VIP addresses in insertion order, which is also the order in which they expire. */
  readonly #byAddress = new Map<Ip, PreviousAddress>()
  readonly #byName = new Map<string, Set<Ip>>()

  /** @param keepMs how long a VIP's old address is remembered; with 0, none is remembered */
  constructor(keepMs: number) {
    this.#keepMs = keepMs
  }

  add(address: Ip, name: string, nowMs: number): void {
    if (this.#keepMs === 0) return
    this.delete(address)
    this.#byAddress.set(address, { name, untilMs: nowMs + this.#keepMs })
    this.#byName.set(name, (this.#byName.get(name) ?? new Set()).add(address))
  }

  of(name: string): readonly Ip[] {
    return [...(this.#byName.get(name) ?? [])]
  }

  /**
   * Removes a previous VIP address from this store, and returns the name of the VIP that had it.
   */
  delete(address: Ip): string | undefined {
    const name = this.#byAddress.get(address)?.name
    if (name === undefined) return undefined
    this.#byAddress.delete(address)
    const addresses = this.#byName.get(name)
    addresses?.delete(address)
    if (addresses?.size === 0) this.#byName.delete(name)
    return name
  }

  /** The time at which the next old VIP address expires, or Infinity if there is none. */
  get nextDueMs(): number {
    const [first] = this.#byAddress.values()
    return first?.untilMs ?? Number.POSITIVE_INFINITY
  }

  /** Removes the expired addresses, and returns the names of the VIPs that used them. */
  expire(nowMs: number): readonly string[] {
    const names: string[] = []
    for (const [address, { name, untilMs }] of this.#byAddress) {
      if (untilMs > nowMs) break
      this.delete(address)
      names.push(name)
    }
    return names
  }
}
