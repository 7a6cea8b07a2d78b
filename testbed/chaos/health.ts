/**
 * Checks the health output against the clients in both directions. If a client's requests fail for
 * 5 s, some node must have reported a problem by then. At rest, no node may report one.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isClusterHealthy } from '../../src/model/cluster-health.ts'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { monotonicMs } from '../load/monotonic.ts'
import type { HostRequestFailure } from './clients.ts'

const REPORT_WITHIN_MS = 5000
/** Failures that are further apart belong to separate outages. */
const MAX_GAP_MS = 2000
const POLL_MS = 700
const REST_TIMEOUT_MS = 60_000

/** Records when the cluster reports a problem, from its creation until {@link stop}. */
export class HealthObserver {
  readonly #reportedMs: number[] = []
  #isStopped = false

  constructor(cluster: Cluster) {
    void this.#poll(cluster)
  }

  stop(): void {
    this.#isStopped = true
  }

  /** Returns one line for each outage of at least 5 s that no node reported in that time. */
  findUnreported(failures: readonly HostRequestFailure[]): string[] {
    const byPath = Map.groupBy(failures, ({ host, label }) => `${host} to ${label}`)
    const isReported = (startMs: number) =>
      this.#reportedMs.some((atMs) => atMs >= startMs && atMs <= startMs + REPORT_WITHIN_MS)
    return [...byPath].flatMap(([path, own]) => {
      const isSilent = listOutageStarts(own).some((startMs) => !isReported(startMs))
      const causes = [...new Set(own.map(({ kind, cause }) => `${kind}: ${cause}`))].join(', ')
      return isSilent ? `${path} failed for 5 s while every node reported health (${causes})` : []
    })
  }

  async #poll(cluster: Cluster): Promise<void> {
    while (!this.#isStopped) {
      // The checks of the run report a crashed daemon.
      const problems = cluster.running.map((host) => readProblem(host).catch(String))
      void Promise.any(problems.map(async (each) => (await each) ?? Promise.reject())).then(
        () => this.#reportedMs.push(monotonicMs()),
        () => undefined,
      )
      await sleep(POLL_MS)
    }
  }
}

/** @throws Error if a node keeps reporting a problem although the cluster is at rest */
export async function awaitHealthAtRest({ hosts }: Cluster): Promise<void> {
  const deadlineMs = monotonicMs() + REST_TIMEOUT_MS
  for (const host of hosts) {
    for (let problem = await readProblem(host); problem; problem = await readProblem(host)) {
      if (monotonicMs() > deadlineMs) throw new Error(`${host.name} reports at rest: ${problem}`)
      await sleep(POLL_MS)
    }
  }
}

/** Returns the reason why `navstar status --cluster` fails on a host, or undefined if it succeeds. */
async function readProblem(host: ClusterHost): Promise<string | undefined> {
  const text = await host.ask('/v1/navstar/cluster')
  if (text === undefined) return 'its API does not answer'
  return isClusterHealthy(JSON.parse(text)) ? undefined : text.slice(0, 2000)
}

function listOutageStarts(failures: readonly HostRequestFailure[]): number[] {
  const starts = new Set<number>()
  let [startMs, lastMs] = [0, Number.NEGATIVE_INFINITY]
  for (const atMs of failures.map(({ startedMs }) => startedMs).sort((a, b) => a - b)) {
    if (atMs - lastMs > MAX_GAP_MS) startMs = atMs
    if (atMs - startMs >= REPORT_WITHIN_MS) starts.add(startMs)
    lastMs = atMs
  }
  return [...starts]
}
