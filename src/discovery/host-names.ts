/**
 * Resolves the host names of the services file and of Mesos schedulers, with the system resolver.
 *
 * Only an answer with usable addresses replaces the addresses of a name. After any other outcome,
 * NXDOMAIN included, the last known addresses stay in use and the failure is reported. They are
 * saved in the state directory, because DNS is often not available yet when the daemon starts.
 */
import { lookup } from 'node:dns/promises'
import * as v from 'valibot'
import { NavstarError } from '../base/errors.ts'
import { parsedString } from '../base/schema.ts'
import { openStateFile, type StateFile, type StateFileName } from '../base/state-files.ts'
import { type Cidr, cidrContains, isHostDependentAddress } from '../model/cidr.ts'
import { familyOf, type Ip, type IpFamily, parseIp } from '../model/ip.ts'
import type { SourceContext } from './source.ts'

const savedSchema = v.array(v.tuple([v.string(), v.array(parsedString(parseIp))]))
/** Limits the backends that one DNS answer can create. */
const MAX_ADDRESSES_PER_FAMILY = 64

/** Returns a name's addresses in one family. It rejects with the error codes of `dns.lookup`. */
type HostLookup = (name: string, family: IpFamily) => Promise<readonly string[]>

const lookUpInSystem: HostLookup = async (name, family) =>
  (await lookup(name, { family, all: true })).map(({ address }) => address)

export interface BackendHostOptions {
  /** A name that resolves to a VIP is not usable, because a connection is translated only once. */
  readonly vipRanges: readonly Cidr[]
  readonly lookUp?: HostLookup
}

/** libuv runs this many calls of `getaddrinfo` at a time, for the whole process. */
const MAX_RUNNING_LOOKUPS = 2

/**
 * Keeps lookups out of libuv's queue, where they could not be cancelled and would delay the daemon's
 * exit. Lookups that failed last time may each take many seconds, so only one of them runs at a time.
 */
class LookupQueue {
  readonly #signal: AbortSignal
  readonly #waiting = { answered: [] as (() => void)[], failed: [] as (() => void)[] }
  readonly #running = { answered: 0, failed: 0 }

  /** @param signal no lookup starts after it is aborted */
  constructor(signal: AbortSignal) {
    this.#signal = signal
  }

  async run<T>(lastOutcome: 'answered' | 'failed', lookUp: () => Promise<T>): Promise<T> {
    await new Promise<void>((resolve) => {
      this.#waiting[lastOutcome].push(resolve)
      this.#startNext()
    })
    try {
      return await lookUp()
    } finally {
      this.#running[lastOutcome]--
      this.#startNext()
    }
  }

  #startNext(): void {
    const { answered, failed } = this.#running
    if (this.#signal.aborted || answered + failed >= MAX_RUNNING_LOOKUPS) return
    const kind = failed === 0 && this.#waiting.failed.length > 0 ? 'failed' : 'answered'
    const start = this.#waiting[kind].shift()
    if (start === undefined) return
    this.#running[kind]++
    start()
  }
}

type HostNamesContext = Pick<SourceContext, 'scope' | 'state' | 'stateDirectory'>

/** The last known addresses of a set of host names. */
export class HostNames {
  readonly #file: StateFile<[string, Ip[]][]>
  readonly #options: BackendHostOptions
  readonly #onChange: () => void
  readonly #addresses: Map<string, readonly Ip[]>
  readonly #failures = new Map<string, string>()
  readonly #pending = new Map<string, Promise<void>>()
  readonly #queue: LookupQueue
  /** The names for which the resolver gave no answer last time, not even a negative one. */
  readonly #unanswered = new Set<string>()
  #names: ReadonlySet<string> = new Set()

  /** @param onChange called when the addresses or the failure of a name have changed */
  constructor(
    ctx: HostNamesContext,
    options: BackendHostOptions,
    onChange: () => void,
    fileName: StateFileName = 'services-hosts.json',
  ) {
    this.#file = openStateFile(ctx, fileName, savedSchema)
    this.#addresses = new Map(this.#file.take())
    this.#options = options
    this.#onChange = onChange
    this.#queue = new LookupQueue(ctx.scope.signal)
  }

  get isEmpty(): boolean {
    return this.#names.size === 0
  }

  addressesOf(name: string): readonly Ip[] {
    return this.#addresses.get(name) ?? []
  }

  /** Returns the reason why a name does not resolve, or undefined if it does. */
  failureOf(name: string): string | undefined {
    const pending = this.#addresses.has(name) ? undefined : 'there is no answer yet'
    return this.#failures.get(name) ?? pending
  }

  /** Returns an error while a name does not resolve. */
  problem(): NavstarError | undefined {
    const failed = [...this.#names].filter((name) => this.failureOf(name) !== undefined)
    const [first] = failed
    if (first === undefined) return undefined
    const attempt = `resolve ${first}${failed.length > 1 ? ` and ${failed.length - 1} more` : ''}`
    const cause = this.failureOf(first)
    return new NavstarError('SERVICES_HOST_UNRESOLVED', { attempt, cause })
  }

  /** Starts to follow names. Resolves once each new name without known addresses was looked up. */
  async add(names: ReadonlySet<string>): Promise<void> {
    const unknown = [...names].filter(
      (name) => !this.#names.has(name) && !this.#addresses.has(name),
    )
    this.#names = new Set([...this.#names, ...names])
    await Promise.all(unknown.map((name) => this.#start(name)))
  }

  /** Forgets all other names. */
  retain(names: ReadonlySet<string>): void {
    this.#names = names
    for (const map of [this.#addresses, this.#failures, this.#unanswered])
      for (const name of map.keys()) if (!names.has(name)) map.delete(name)
  }

  /** Looks up every name again. A lookup that is still pending is not started twice. */
  async refresh(): Promise<void> {
    await Promise.all([...this.#names].map((name) => this.#start(name)))
  }

  #start(name: string): Promise<void> {
    const pending =
      this.#pending.get(name) ?? this.#resolve(name).finally(() => this.#pending.delete(name))
    this.#pending.set(name, pending)
    return pending
  }

  async #resolve(name: string): Promise<void> {
    // The families are separate lookups, because a joint one hides the failure of either.
    const lastOutcome = this.#unanswered.has(name) ? 'failed' : 'answered'
    const answers = await Promise.all(
      ([4, 6] as const).map((family) =>
        this.#queue.run(lastOutcome, () => this.#lookUp(name, family)),
      ),
    )
    if (!this.#names.has(name)) return
    if (answers.every(({ isCertain }) => isCertain)) this.#unanswered.delete(name)
    else this.#unanswered.add(name)
    const [before, earlierFailure] = [this.addressesOf(name), this.#failures.get(name)]
    const isAnswered = answers.some(({ usable }) => usable.length > 0)
    const addresses = answers.flatMap(({ family, usable, isCertain }) =>
      isAnswered && isCertain ? usable : before.filter((each) => familyOf(each) === family),
    )
    const failure = answers.find(
      ({ family, isCertain }) =>
        !isAnswered || (!isCertain && before.some((each) => familyOf(each) === family)),
    )?.reason
    if (failure === undefined) this.#failures.delete(name)
    else this.#failures.set(name, failure)
    const hasMoved = addresses.join() !== before.join()
    if (hasMoved) this.#addresses.set(name, addresses)
    if (hasMoved || failure !== earlierFailure) this.#onChange()
    if (hasMoved) await this.#file.save([...this.#addresses])
  }

  /** `isCertain` is false if the resolver failed, and true if it answered, even with no address. */
  async #lookUp(name: string, family: IpFamily) {
    const { vipRanges, lookUp = lookUpInSystem } = this.#options
    try {
      const all = (await lookUp(name, family)).flatMap((text) => parseIp(text) ?? [])
      const isUsable = (address: Ip) =>
        familyOf(address) === family &&
        !isHostDependentAddress(address) &&
        !vipRanges.some((range) => cidrContains(range, address))
      const usable = [...new Set(all.filter(isUsable))].sort().slice(0, MAX_ADDRESSES_PER_FAMILY)
      const reason = `${all[0]} is a VIP or an address that other hosts cannot reach`
      return { family, usable, isCertain: true, reason }
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException
      const isCertain = code === 'ENOTFOUND'
      const reason = isCertain ? 'the name does not exist' : `the resolver failed with ${code}`
      return { family, usable: [], isCertain, reason }
    }
  }
}
