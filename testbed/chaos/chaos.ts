/**
 * Injects a seeded sequence of faults into a cluster of real daemons with a real ZooKeeper, while
 * clients on every host keep sending TCP, UDP, DNS and overlay requests, and an outside client
 * calls published ports. After each fault it checks:
 *
 * 1. No request has failed, except those that a data-path fault excuses.
 * 2. The cluster converges: all nodes are healthy and serve exactly the running tasks.
 * 3. A new container gets an address that no other container has.
 * 4. No VIP address has served another service.
 * 5. Clients that fail for 5 s are reported, and nothing is reported at rest (`health.ts`).
 * 6. Each floating address has one holder, and no control-plane fault moves it (`ingress.ts`).
 *
 * The seed determines the faults and their targets, but not the timing of real processes.
 */

import { cp } from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { errorMessageOf } from '../../src/base/errors.ts'
import { seededRandom } from '../../src/base/random.ts'
import { Cluster, type ClusterOptions } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { failOnCrash } from '../host/supervised-process.ts'
import { monotonicMs } from '../load/monotonic.ts'
import { addOutsideHost } from '../network/outside.ts'
import { oneOf, shuffled } from '../random.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import { createSandbox } from '../sandbox/sandbox.ts'
import { ZooKeeperServer } from '../zookeeper.ts'
import { ChaosClients, type HostRequestFailure } from './clients.ts'
import { FAULTS, type FaultTarget, type InjectedFault } from './faults.ts'
import { awaitHealthAtRest, HealthObserver } from './health.ts'
import {
  findIngressDivergence,
  formatHolders,
  listHolders,
  listIngressFlags,
  listOutsideTargets,
} from './ingress.ts'
import { ChaosStore, type ChaosStoreKind } from './store.ts'
import { ChaosWorkload } from './workload.ts'

export interface ChaosOptions extends Pick<ClusterOptions, 'hosts' | 'dataplane'> {
  readonly seed: number
  /** The kind of store that `overlay-store` names, and to which the store returns after a fault. */
  readonly store: ChaosStoreKind
  /** The number of faults. Every kind occurs once before any kind repeats. */
  readonly faults: number
  /** The kinds of faults to inject. Defaults to all in {@link FAULTS}. */
  readonly kinds?: readonly string[]
  /** How long no daemon runs in the fault `all-daemons-down`. Defaults to 0. */
  readonly outageSeconds?: number
  /** Where to copy the daemons' logs if a check fails. */
  readonly logDirectory: string
  readonly print: (line: string) => void
}

export interface ChaosResult {
  readonly faults: number
  readonly requests: number
  /** The part of `requests` that came from outside the cluster. */
  readonly outsideRequests: number
  /** The number of requests that failed because of a data-path fault, as expected. */
  readonly excusedFailures: number
  /** One line for each check that failed. */
  readonly violations: readonly string[]
}

const CONVERGENCE_TIMEOUT_MS = 60_000
const POLL_MS = 300
/** The time for the kernel's ARP retries and for probes to succeed after a data-path fault. */
const RECOVERY_MS = 1500

/** Runs one seed in a sandbox of its own, and removes the sandbox. */
export async function runChaos(options: ChaosOptions): Promise<ChaosResult> {
  const { sandbox, close } = await createSandbox(`c${process.pid.toString(36)}s${options.seed}`)
  const run = new ChaosRun(options)
  try {
    await failOnCrash(() => run.execute(sandbox)).catch((error: unknown) => {
      run.violations.push(`after ${run.lastFault}: ${errorMessageOf(error)}`)
    })
    if (run.violations.length > 0) {
      const filter = (path: string) => path === sandbox.stateDirectory || path.endsWith('.log')
      await cp(sandbox.stateDirectory, options.logDirectory, { recursive: true, filter })
    }
  } finally {
    await run.zooKeeper?.stop()
    await close()
  }
  const { faults, excusedFailures, violations } = run
  const outsideRequests = run.outside.requests
  const requests = run.clients.requests + outsideRequests
  return { faults, requests, outsideRequests, excusedFailures, violations }
}

class ChaosRun {
  /** Two per host: one in the host's network namespace and one in an overlay container. */
  readonly clients = new ChaosClients()
  readonly outside = new ChaosClients()
  readonly violations: string[] = []
  zooKeeper: ZooKeeperServer | undefined
  faults = 0
  excusedFailures = 0
  lastFault = 'the start'
  readonly #options: ChaosOptions

  constructor(options: ChaosOptions) {
    this.#options = options
  }

  async execute(sandbox: Sandbox): Promise<void> {
    const { faults, kinds = Object.keys(FAULTS), print } = this.#options
    const target = await this.#start(sandbox)
    let deck: string[] = []
    while (this.faults < faults) {
      if (deck.length === 0) deck = shuffled(target.random, kinds)
      const kind = deck.pop() ?? ''
      const inject = FAULTS[kind]
      if (inject === undefined) throw new Error(`there is no fault '${kind}'`)
      const holders = formatHolders(await listHolders(target.cluster.hosts))
      const [startMs, time] = [monotonicMs(), new Date().toISOString().slice(11, 23)]
      this.lastFault = `fault ${this.faults + 1} (${kind})`
      const health = new HealthObserver(target.cluster)
      try {
        const fault = await inject(target)
        this.lastFault = `fault ${++this.faults} (${kind}: ${fault.details})`
        const failed = await this.#verify(target, fault, { startMs, health, holders })
        const seconds = ((monotonicMs() - startMs) / 1000).toFixed(1)
        print(`${time} ${this.lastFault}: ${seconds} s, ${failed}`)
      } finally {
        health.stop()
      }
    }
  }

  async #start(sandbox: Sandbox): Promise<FaultTarget> {
    const { seed, hosts, dataplane, store: home, outageSeconds = 0 } = this.#options
    const tasks = { backendsPerHost: 0, containersPerHost: 1 }
    const cluster = await Cluster.open({ sandbox, hosts, dataplane, ...tasks })
    const zooKeeper = await ZooKeeperServer.createOnFabric(
      sandbox.stateDirectory,
      `/run/netns/${sandbox.fabric}`,
    )
    this.zooKeeper = zooKeeper
    zooKeeper.start()
    await zooKeeper.serving()
    const startDaemon = (host: ClusterHost): Promise<void> =>
      cluster.startDaemon(host, {
        flags: ['--overlay-store', store.configured, ...listIngressFlags(host)],
        seedsAll: true,
      })
    const directory = sandbox.stateDirectory
    const store = new ChaosStore({ home, cluster, zooKeeper, directory, startDaemon })
    const workload = new ChaosWorkload(cluster)
    const target: FaultTarget = {
      random: seededRandom(seed),
      cluster,
      sandbox,
      workload,
      store,
      outageMs: outageSeconds * 1000,
      startDaemon,
      startWorkload: async (host) => this.clients.start(host, await workload.startOn(host)),
    }
    // The backup is taken when only the first host has a subnet, so that a restore loses the rest.
    const [first, ...rest] = cluster.hosts as [ClusterHost, ...ClusterHost[]]
    await target.startDaemon(first)
    await target.startWorkload(first)
    await store.backUp()
    await Promise.all(rest.map(target.startDaemon))
    for (const host of rest) await target.startWorkload(host)
    await converge(target)
    this.clients.setTargets(await workload.listTargets())
    const outside = await addOutsideHost(sandbox)
    this.outside.setTargets({ calls: listOutsideTargets(cluster), lookups: [] })
    this.outside.start({ name: outside.name, sandbox: outside }, [outside.namespace])
    return target
  }

  /** Checks the cluster after a fault. Returns a summary of the failed requests. */
  async #verify(
    target: FaultTarget,
    { excuses, excusesOutside }: InjectedFault,
    { startMs, health, holders }: { startMs: number; health: HealthObserver; holders: string },
  ): Promise<string> {
    const { cluster, workload, random } = target
    await workload.replaceCanary(oneOf(random, cluster.hosts))
    await converge(target)
    await workload.attachContainer(oneOf(random, cluster.hosts))
    this.clients.setTargets(await workload.listTargets())
    if (excuses !== undefined) {
      await sleep(RECOVERY_MS)
      this.clients.reconnect()
      if (excusesOutside !== undefined) this.outside.reconnect()
      await sleep(POLL_MS)
    }
    const inside = await this.clients.collectFailures()
    const outside = await this.outside.collectFailures()
    const failures = [...inside, ...outside]
    const unexpected = [
      ...inside.filter((failure) => excuses?.(failure) !== true),
      ...outside.filter((failure) => failure.isMisdirected || excusesOutside?.(failure) !== true),
    ]
    const after = formatHolders(await listHolders(cluster.hosts))
    const hasMoved = excusesOutside === undefined && after !== holders
    this.excusedFailures += failures.length - unexpected.length
    for (const line of [
      ...describeFailures(unexpected, startMs),
      ...health.findUnreported(failures),
      ...(hasMoved ? [`the holders changed from ${holders} to ${after}`] : []),
    ]) {
      this.violations.push(`${this.lastFault}: ${line}`)
      this.#options.print(`  VIOLATION: ${line}`)
    }
    await awaitHealthAtRest(cluster)
    return `${failures.length} requests failed, ${outside.length} from outside`
  }
}

/** @throws Error if a daemon does not become healthy and serve exactly the running tasks in time */
async function converge({ cluster, workload }: FaultTarget): Promise<void> {
  const deadlineMs = monotonicMs() + CONVERGENCE_TIMEOUT_MS
  for (const host of cluster.hosts) {
    for (;;) {
      const divergence =
        (await workload.findDivergence(host)) ?? (await findIngressDivergence(cluster, host))
      if (divergence === undefined) break
      if (monotonicMs() > deadlineMs)
        throw new Error(`${host.name} did not converge: ${divergence}`)
      await sleep(POLL_MS)
    }
  }
}

/** Returns one line for each combination of client host, target and cause. */
function describeFailures(failures: readonly HostRequestFailure[], faultMs: number): string[] {
  const groups = Map.groupBy(failures, ({ host, label, cause }) => `${host} to ${label}: ${cause}`)
  return [...groups].map(([text, group]) => {
    const kinds = [...new Set(group.map(({ kind }) => kind))].join(', ')
    const times = group.map(({ startedMs }) => Math.round(startedMs - faultMs))
    return `${text} (${group.length} × ${kinds}; at ${Math.min(...times)} to ${Math.max(...times)} ms)`
  })
}
