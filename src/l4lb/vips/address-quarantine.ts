/**
 * Ensures that a VIP address never leads to another service while a DNS answer with that address
 * can still be cached. Each address belongs to the name that this node last served at it. After the
 * name has left, the address is quarantined: no backend is programmed there, so connections are
 * refused. The owners are saved in `vip-owners.json`, because `navstar-dns` keeps answering while
 * the daemon restarts.
 */
import { join } from 'node:path'
import * as v from 'valibot'
import { Wakeup } from '../../base/clock.ts'
import type { Context } from '../../base/context.ts'
import { readStateFile, replaceFile } from '../../base/files.ts'
import { createParsedStringSchema } from '../../base/schema.ts'
import { DNS_TTL_SECONDS } from '../../model/dns-name.ts'
import { type Ip, parseIp } from '../../model/ip.ts'

/** The TTL, plus the time that a change needs to reach the kernel and then the DNS server. */
export const ADDRESS_QUARANTINE_MS: number = DNS_TTL_SECONDS * 1000 + 2000

/** Tracks the VIP name that owns each address on this node. It performs no I/O. */
export class VipAddressQuarantine {
  readonly #owners: Map<Ip, string>
  /** The end of each address's quarantine, in ascending order. */
  readonly #endsMs = new Map<Ip, number>()
  /** The addresses whose owner has left, and whose quarantine period has not started yet. */
  readonly #released: Set<Ip>
  readonly #onChange: () => void

  /**
   * @param saved the owners from before a restart; they count as released until they are served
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

  /** The time at which the next quarantine ends, or Infinity if there is none. */
  get nextDueMs(): number {
    const [first] = this.#endsMs.values()
    return first ?? Number.POSITIVE_INFINITY
  }

  /**
   * True if a VIP may be served at an address. `name` is undefined for a literal VIP, which may
   * share an address with a named VIP that is in service.
   */
  allows(address: Ip, name: string | undefined): boolean {
    if (name === undefined) return !this.#released.has(address) && !this.#endsMs.has(address)
    return (this.#owners.get(address) ?? name) === name
  }

  /** Records that a name is served at an address, which {@link allows} must have permitted. */
  acquire(address: Ip, name: string): void {
    this.#released.delete(address)
    this.#endsMs.delete(address)
    if (this.#owners.has(address)) return
    this.#owners.set(address, name)
    this.#onChange()
  }

  /** Records that an address's owner is no longer served at it. */
  release(address: Ip): void {
    this.#released.add(address)
  }

  /**
   * Starts the quarantine period of the released addresses. Call it only once all backends are
   * known, because the DNS server keeps answering with the old names until then.
   */
  startPeriods(nowMs: number): void {
    for (const address of this.#released) this.#endsMs.set(address, nowMs + ADDRESS_QUARANTINE_MS)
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

const FILE = 'vip-owners.json'
const MIN_SAVE_INTERVAL_MS = 1000
const fileSchema = v.array(v.tuple([createParsedStringSchema(parseIp), v.string()]))

/** Restores the owners of VIP addresses from disk, and saves changes until `ctx.scope` closes. */
export async function openVipAddressQuarantine({
  clock,
  scope,
  state,
  stateDirectory,
}: Pick<Context, 'clock' | 'scope' | 'state' | 'stateDirectory'>): Promise<VipAddressQuarantine> {
  const path = join(stateDirectory, FILE)
  const file = await readStateFile(path, fileSchema)
  if (file.kind === 'invalid') state.reportLoss(FILE, file.error)
  const wakeup = new Wakeup()
  let isSaved = file.kind !== 'invalid'
  const quarantine = new VipAddressQuarantine(file.kind === 'valid' ? file.value : [], () => {
    isSaved = false
    wakeup.wake()
  })
  const save = async () => {
    if (isSaved) return
    isSaved = true
    await state.write(FILE, () => replaceFile(path, JSON.stringify([...quarantine.owners])))
  }
  scope.run(async (signal) => {
    for (;;) {
      await wakeup.wait({ signal })
      await save()
      await clock.sleep(MIN_SAVE_INTERVAL_MS, { signal })
    }
  })
  scope.defer(save)
  return quarantine
}
