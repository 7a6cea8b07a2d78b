/**
 * Keeps the addresses of the seeds current, and finds out why no seed answers. A seed that is a DNS
 * name stands for all of its addresses, and keeps the last ones while the name does not resolve.
 */
import { pollUntil } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { lookUpAddresses } from '../base/net.ts'
import { type Endpoint, formatHostPort, type HostPort, isSameEndpoint } from '../model/endpoint.ts'
import { isLoopback } from '../model/ip.ts'
import type { Port } from '../model/port.ts'
import { formatEndpoint } from '../model/vip.ts'
import { diagnoseSeed } from './admission/client.ts'
import type { GossipOptions } from './config.ts'

/** The interval between lookups and probes while this node reaches no peer. */
const LONE_INTERVAL_MS = 5000
const LOOKUP_INTERVAL_MS = 60_000
const POLL_MS = 1000
/** The maximum number of seeds that are probed and named in a message. */
const MAX_DESCRIBED = 3

/** The parts of the gossip node that the seed list uses. */
interface SeedUser {
  endpoint(): Endpoint | undefined
  /** True if the node has tried to join and knows no other member. */
  isAlone(): boolean
  isIsolated(): boolean
  /** Returns the number of the key with which the node encrypts. */
  sendingKey(): number | undefined
  setSeeds(seeds: readonly Endpoint[]): void
}

/** The configured seeds, with their names resolved. */
export class SeedList {
  readonly #options: GossipOptions
  readonly #resolved = new Map<HostPort, readonly Endpoint[]>()
  /** The result of the last probe of each seed, by endpoint. */
  #diagnoses: ReadonlyMap<string, string> = new Map()

  constructor(options: GossipOptions) {
    this.#options = options
  }

  get endpoints(): readonly Endpoint[] {
    return [...this.#options.seeds, ...[...this.#resolved.values()].flat()]
  }

  /** Looks up the names, which takes at most a few seconds. Returns true if an address has changed. */
  async resolve(): Promise<boolean> {
    const list = () => this.endpoints.map(formatEndpoint).sort().join()
    const before = list()
    const lookups = (this.#options.seedNames ?? []).map(async (name) => {
      const addresses = await lookUpAddresses(name.host)
      if (addresses.length === 0) return
      // Many hosts map their own name to a loopback address in /etc/hosts.
      const usable = addresses.filter((each) => !isLoopback(each) || name.host === 'localhost')
      this.#resolved.set(
        name,
        usable.map((address) => ({ address, port: name.port })),
      )
    })
    await Promise.all(lookups)
    return list() !== before
  }

  /** Explains why the node at `self` is alone. Returns undefined if it is its own only seed. */
  describeFailure(self: Endpoint, formerAddress?: string): string | undefined {
    const unresolved = (this.#options.seedNames ?? []).filter((name) => !this.#resolved.has(name))
    const others = this.#except(self).filter(
      ({ address, port }) => address !== formerAddress || port !== self.port,
    )
    const seeds = [
      ...others.map((seed) => {
        const diagnosis = this.#diagnoses.get(formatEndpoint(seed))
        return formatEndpoint(seed) + (diagnosis === undefined ? '' : ` (${diagnosis})`)
      }),
      ...unresolved.map((name) => `${formatHostPort(name)} (the name does not resolve)`),
    ]
    if (seeds.length === 0) return undefined
    return `no seed answers: ${seeds.slice(0, MAX_DESCRIBED).join(', ')}`
  }

  /** Repeats the lookups, and probes the seeds while the node is alone, until `signal` aborts. */
  async maintain(
    { clock }: Pick<DaemonContext, 'clock'>,
    node: SeedUser,
    signal: AbortSignal,
  ): Promise<void> {
    const hasNames = (this.#options.seedNames?.length ?? 0) > 0
    let lastMs = clock.nowMs() - LONE_INTERVAL_MS
    const isDue = (): boolean => {
      const ageMs = clock.nowMs() - lastMs
      if (node.isAlone() || (hasNames && node.isIsolated())) return ageMs >= LONE_INTERVAL_MS
      return hasNames && ageMs >= LOOKUP_INTERVAL_MS
    }
    for (;;) {
      await pollUntil(isDue, { clock, periodMs: POLL_MS, signal })
      if (await this.resolve()) node.setSeeds(this.endpoints)
      this.#diagnoses = new Map(node.isAlone() ? await this.#probe(node, signal) : [])
      lastMs = clock.nowMs()
    }
  }

  #probe(node: SeedUser, signal: AbortSignal): Promise<(readonly [string, string])[]> {
    const sender = { clusterId: this.#options.clusterId ?? '', key: node.sendingKey() ?? 0 }
    const seeds = this.#except(node.endpoint()).slice(0, MAX_DESCRIBED)
    const probes = seeds.map(async (seed) => {
      const target = { host: seed.address, port: seed.port as Port }
      return [formatEndpoint(seed), await diagnoseSeed(target, sender, signal)] as const
    })
    return Promise.all(probes)
  }

  #except(self: Endpoint | undefined): readonly Endpoint[] {
    return this.endpoints.filter((seed) => self === undefined || !isSameEndpoint(seed, self))
  }
}
