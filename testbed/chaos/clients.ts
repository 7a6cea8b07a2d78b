/** Runs the chaos test's client processes and collects their reports. */
import { EventEmitter, once } from 'node:events'
import type { ClusterHost } from '../host/cluster-host.ts'
import { spawnOnHost, testbedCommand } from '../host/host-process.ts'
import { SupervisedProcess } from '../host/supervised-process.ts'
import { monotonicMs } from '../load/monotonic.ts'
import type { ClientPlan, ClientReport, RequestFailure } from './client-protocol.ts'

/** A failed request, and the host on which its client runs. */
export interface HostRequestFailure extends RequestFailure {
  readonly host: string
}

/** Clients that have the same targets. */
export class ChaosClients {
  /** The number of requests that all clients have completed. */
  requests = 0
  #failures: HostRequestFailure[] = []
  #plan: ClientPlan = { calls: [], lookups: [], generation: 0 }
  /** For each running client, the time before which all its requests have been reported. */
  readonly #settledMs = new Map<SupervisedProcess, number>()
  readonly #events = new EventEmitter<{ change: [] }>()

  /** Starts the clients of a host. They end when the host loses power. */
  start(host: Pick<ClusterHost, 'name' | 'sandbox'>, namespaces: readonly string[]): void {
    const { name, sandbox } = host
    for (const namespace of namespaces) {
      const command = testbedCommand('chaos/client-main.ts')
      const child = spawnOnHost(sandbox, command, { namespace, stdio: 'ipc' })
      const client = new SupervisedProcess(`a client on ${name}`, child, { cgroup: sandbox.cgroup })
      this.add(name, client)
    }
  }

  /** Takes over a process that runs `client-main.ts` with a message channel. */
  add(host: string, client: SupervisedProcess): void {
    const { child } = client
    this.#settledMs.set(client, 0)
    child.once('message', () => this.#sendPlanTo(client))
    child.on('message', ({ requests, failures, settledMs }: ClientReport) => {
      this.requests += requests
      this.#failures.push(...failures.map((each) => ({ ...each, host })))
      if (this.#settledMs.has(client)) this.#settledMs.set(client, settledMs)
      this.#events.emit('change')
    })
    void client.exit.then(() => this.#settledMs.delete(client) && this.#events.emit('change'))
  }

  /** Replaces the targets of all clients. */
  setTargets(targets: Pick<ClientPlan, 'calls' | 'lookups'>): void {
    this.#send({ ...this.#plan, ...targets })
  }

  /** Makes all clients replace their long-lived connections, after a fault that may break them. */
  reconnect(): void {
    this.#send({ ...this.#plan, generation: this.#plan.generation + 1 })
  }

  /** Waits for the outcome of all requests that have begun, and returns the new failures. */
  async collectFailures(): Promise<readonly HostRequestFailure[]> {
    const nowMs = monotonicMs()
    while (Math.min(...this.#settledMs.values()) < nowMs) await once(this.#events, 'change')
    const failures = this.#failures
    this.#failures = []
    return failures
  }

  #send(plan: ClientPlan): void {
    this.#plan = plan
    for (const client of this.#settledMs.keys()) this.#sendPlanTo(client)
  }

  #sendPlanTo(client: SupervisedProcess): void {
    client.child.send(this.#plan, () => undefined)
  }
}
