/** A fixture of two hosts that run the policy reconciler, with a traffic agent at every site. */

import { Registry } from 'prom-client'
import { afterAll, beforeEach } from 'vitest'
import { systemClock } from '../../../../src/base/clock.ts'
import { withHealth } from '../../../../src/base/health.ts'
import { silentLog } from '../../../../src/base/log.ts'
import { systemRandom } from '../../../../src/base/random.ts'
import { Scope } from '../../../../src/base/scope.ts'
import { findCgroupRoot } from '../../../../src/kernel/procfs.ts'
import { enforcePolicy, type PolicyEnforcer } from '../../../../src/overlay/policy/policy.ts'
import { requireFeature } from '../../../feature.ts'
import { required } from '../../conformance/open-dataplane.ts'
import type { Destination, Visit } from '../../conformance/traffic.ts'
import { TrafficAgent } from '../../conformance/traffic-agent.ts'
import {
  addressOf,
  type FixtureHostName,
  type FixtureOptions,
  HOSTS,
  openNetwork,
  type Places,
  PORT,
  SITES,
  type Site,
} from './network.ts'
import { HostTables } from './tables.ts'

/** The IP family and transport of a connection to a site. */
export interface Way extends Omit<Destination, 'address' | 'port'> {
  readonly family: 4 | 6
}

/** A host's input tables and its running policy reconciler. */
export interface FixtureHost {
  readonly tables: HostTables
  readonly policy: PolicyEnforcer
  readonly scope: Scope
}

/** The running hosts and traffic agents of the policy tests. */
export class PolicyFixture {
  readonly places: Places
  readonly #agents = new Map<Site, TrafficAgent>()
  readonly #hosts = new Map<FixtureHostName, FixtureHost>()

  private constructor(places: Places) {
    this.places = places
  }

  /** Creates the topology, then starts the reconcilers and traffic agents. */
  static async open(options: FixtureOptions): Promise<PolicyFixture> {
    const fixture = new PolicyFixture(await openNetwork(options))
    try {
      for (const host of HOSTS) await fixture.startPolicy(host)
      await Promise.all(SITES.map((site) => fixture.#serve(site)))
      return fixture
    } catch (error) {
      await fixture.close()
      throw error
    }
  }

  host(name: FixtureHostName): FixtureHost {
    return required(this.#hosts.get(name))
  }

  at(site: Site): TrafficAgent {
    return required(this.#agents.get(site))
  }

  /** Starts a host's reconciler. A running one is stopped first, as in a daemon restart. */
  async startPolicy(host: FixtureHostName): Promise<void> {
    const before = this.#hosts.get(host)
    await before?.scope.close()
    const scope = new Scope((error) => {
      throw error
    })
    const tables = before?.tables ?? new HostTables(host)
    const namespace = this.places.namespace(host)
    const registry = new Registry()
    const context = withHealth({
      registry,
      clock: systemClock,
      random: systemRandom,
      log: silentLog,
      scope,
    })
    const policy = await enforcePolicy(context, tables.inputs, namespace)
    this.#hosts.set(host, { tables, policy, scope })
    await policy.applied()
  }

  /** Changes the tables of all hosts and waits until the change is programmed. */
  async change(change: (tables: HostTables) => void): Promise<void> {
    for (const { tables } of this.#hosts.values()) change(tables)
    await Promise.all([...this.#hosts.values()].map(({ policy }) => policy.applied()))
  }

  /** Performs one request and response between two sites. */
  visit(from: Site, to: Site, how: Way): Promise<Visit> {
    const { family, ...destination } = how
    return this.at(from).visit({ ...destination, address: addressOf(to, family), port: PORT })
  }

  async close(): Promise<void> {
    for (const agent of this.#agents.values()) await agent.close()
    for (const { scope } of this.#hosts.values()) await scope.close()
    await this.places.close()
  }

  async #serve(site: Site): Promise<void> {
    const cgroup = required(await findCgroupRoot())
    const agent = new TrafficAgent({ namespace: this.places.namespace(site), cgroup })
    this.#agents.set(site, agent)
    for (const protocol of ['tcp', 'udp'] as const) {
      for (const address of ([4, 6] as const).map((family) => addressOf(site, family))) {
        await agent.call({ call: 'serve', protocol, name: site, address, port: PORT })
      }
    }
  }
}

/** The client's address as the server saw it, or the code of the error. */
export function seenBy({ exchange, error }: Visit): string {
  return exchange === undefined ? String(error) : exchange.client.address
}

/** A dozen processes have to start, possibly on a busy machine. */
const OPENING_MS = 180_000

/** Opens the fixture before the first test that runs, and removes it after the last one. */
export function usePolicyFixture(
  options: FixtureOptions = { seesBridged: false },
): () => PolicyFixture {
  let fixture: PolicyFixture | undefined
  let opening: Promise<PolicyFixture> | undefined
  beforeEach(async (ctx) => {
    await requireFeature(ctx, 'root')
    await requireFeature(ctx, 'nftables')
    opening ??= PolicyFixture.open(options)
    fixture = await opening
  }, OPENING_MS)
  afterAll(() => fixture?.close())
  return () => required(fixture)
}
