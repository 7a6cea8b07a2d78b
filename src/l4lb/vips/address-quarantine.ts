import * as v from 'valibot'
import { parsedString } from '../../base/schema.ts'
import { openStateFile, type StateContext } from '../../base/state-files.ts'
import { DNS_TTL_SECONDS } from '../../model/dns-name.ts'
import { type Ip, parseIp } from '../../model/ip.ts'

/**
 * How long an IP address stays unused after a named VIP has given it up, so that cached DNS answers
 * can expire. It is the DNS TTL, plus 2 s for the change to reach the kernel and then the DNS
 * server.
 */
export const QUARANTINE_MS: number = DNS_TTL_SECONDS * 1000 + 2000

/**
 * Keeps an IP address from being reused for another service while DNS caches may still map the old
 * VIP name to it. For that purpose, this class tracks the VIP name that last used each address on
 * this node. It performs no I/O.
 */
export class VipQuarantine {
  readonly #owners: Map<Ip, string>
  /**
   * The time at which each quarantined VIP address may be reused by another VIP, earliest first.
   */
  readonly #endsMs = new Map<Ip, number>()
  /**
   * The IP addresses that a named VIP has given up, but whose waiting period before reuse
   * (quarantine) has not started yet.
   */
  readonly #released: Set<Ip>
  readonly #onChange: () => void

  /**
   * @param saved the VIP name that owned each address before the daemon restarted. Each of these
   * addresses counts as released until this node serves that VIP again.
   * @param onChange called when an address gains or loses its owner
   */
  constructor(saved: Iterable<readonly [Ip, string]> = [], onChange: () => void = () => undefined) {
    this.#owners = new Map(saved)
    this.#released = new Set(this.#owners.keys())
    this.#onChange = onChange
  }

  get owners(): ReadonlyMap<Ip, string> {
    return this.#owners
  }

  /**
   * The next time at which an unused VIP address becomes available for reuse, or Infinity if no
   * address is waiting for that.
   */
  get nextDueMs(): number {
    const [first] = this.#endsMs.values()
    return first ?? Number.POSITIVE_INFINITY
  }

  /**
   * True if a VIP may use an IP address. A named VIP may not use an address that belongs to another
   * name. For a VIP with a fixed IP address, `name` is undefined. Such a VIP may not use any port
   * of a named VIP's address, because it would receive connections to that name.
   */
  allows(address: Ip, name: string | undefined): boolean {
    return (this.#owners.get(address) ?? name) === name
  }

  /**
   * Records that the VIP called `name` now uses `address`. Call it only if {@link allows} returned
   * true for this pair.
   */
  acquire(address: Ip, name: string): void {
    this.#released.delete(address)
    this.#endsMs.delete(address)
    if (this.#owners.has(address)) return
    this.#owners.set(address, name)
    this.#onChange()
  }

  /**
   * Records that a VIP has stopped using `address`. Other VIPs cannot use the address until cached
   * DNS answers have expired.
   */
  release(address: Ip): void {
    this.#released.add(address)
  }

  /**
   * Starts the waiting period after which released VIP addresses may be reused. Call it only once
   * all backends are known. Before that, the DNS server still maps the old VIP names to these
   * addresses.
   */
  startPeriods(nowMs: number): void {
    for (const address of this.#released) this.#endsMs.set(address, nowMs + QUARANTINE_MS)
    this.#released.clear()
  }

  /** Ends the quarantine periods that are over, and returns the addresses that are now free. */
  expire(nowMs: number): readonly Ip[] {
    const free: Ip[] = []
    for (const [address, endMs] of this.#endsMs) {
      if (endMs > nowMs) break
      this.#endsMs.delete(address)
      this.#owners.delete(address)
      free.push(address)
    }
    if (free.length > 0) this.#onChange()
    return free
  }
}

const fileSchema = v.array(v.tuple([parsedString(parseIp), v.string()]))

/**
 * Loads from disk which VIP name last used each IP address. Saves changes to that mapping until
 * `ctx.scope` closes.
 *
 * @param readServedNames reads the same mapping from the DNS server, if the file is lost
 */
export async function openQuarantine(
  ctx: StateContext,
  readServedNames?: () => Promise<ReadonlyMap<Ip, string>>,
): Promise<VipQuarantine> {
  const file = openStateFile(ctx, 'vip-owners.json', fileSchema)
  const owners = file.take() ?? [...((await readServedNames?.()) ?? [])]
  const save = () => file.saveSoon(() => [...quarantine.owners])
  const quarantine: VipQuarantine = new VipQuarantine(owners, save)
  if (file.status === 'damaged' || owners.length > 0) save()
  return quarantine
}
