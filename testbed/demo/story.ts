/**
 * The steps that the demo tells. Each has a title, a command that really runs, and a one-line result.
 * The first host is the client throughout, and the last one is the remote host.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { ClusterHost } from '../host/cluster-host.ts'
import { OVERLAY_PORT } from '../host/host-overlay.ts'
import {
  collectOutput,
  navstarCommand,
  spawnOnHost,
  startBackendProcess,
} from '../host/host-process.ts'
import { ConnectionStream, isAnswered } from '../load/connection-stream.ts'
import { monotonicMs } from '../load/monotonic.ts'
import { addOutsideHost, OUTSIDE_ADDRESS } from '../network/outside.ts'
import type { HostSandbox, Sandbox } from '../sandbox/layout.ts'
import { untilAnsweredBy } from './host-failure.ts'
import type { CheckFailure, ScenarioContext } from './scenario.ts'

/** The port on which the first host publishes the service `shop`. */
export const PUBLISHED_PORT = 8000

const ZONE = 'marathon.l4lb.thisdcos.directory'
const STEP_TIMEOUT_MS = 20_000
/** How long an old task keeps serving after Mesos has begun to kill it. */
const GRACE_MS = 1000

/** A task of the service `shop`. */
interface Replica {
  stop(): Promise<void>
}

export class Story {
  readonly #scenario: ScenarioContext
  readonly #sandbox: Sandbox
  readonly #last: ClusterHost
  #replicas: readonly Replica[] = []
  #steps = 0

  constructor(scenario: ScenarioContext, sandbox: Sandbox) {
    this.#scenario = scenario
    this.#sandbox = sandbox
    this.#last = scenario.cluster.hosts.at(-1) ?? scenario.first
  }

  async showVip(): Promise<CheckFailure> {
    const { first } = this.#scenario
    const url = `http://web.${ZONE}/`
    this.#begin('Mesos tasks with the label VIP_0=/web:80 get a virtual IP and a name')
    return this.#curl(first.name, url, `hello from ${this.#last.name}-web`, first.sandbox)
  }

  async showContainers(): Promise<CheckFailure> {
    const { cluster, first } = this.#scenario
    this.#begin('Containers on different hosts talk, each with its own address')
    await Promise.all(cluster.hosts.map((host) => host.overlay.attach('dcos', ['/api:80'])))
    const { namespace, address } = first.overlay.containerIn('dcos')
    const url = `http://${this.#last.overlay.containerIn('dcos').address}:${OVERLAY_PORT}/`
    return this.#curl(`container on ${first.name}`, url, address, { ...first.sandbox, namespace })
  }

  async showOutsideClient(): Promise<CheckFailure> {
    const { first } = this.#scenario
    this.#begin(`An outside client arrives: shop has the label VIP_0_PUBLISH=${PUBLISHED_PORT}`)
    this.#replicas = await this.#startShop(1)
    const expected = `${this.#last.name}-shop-v1, you are ${OUTSIDE_ADDRESS}`
    const url = `http://${first.ip}:${PUBLISHED_PORT}/`
    return this.#curl('outside', url, expected, await addOutsideHost(this.#sandbox))
  }

  async showDeployment(): Promise<CheckFailure> {
    const { cluster, first } = this.#scenario
    const url = `http://shop.${ZONE}/`
    this.#begin('Mesos replaces every task of shop, and no request is lost')
    this.#printCommand(first.name, `while :; do curl ${url}; done`)
    const stream = ConnectionStream.start(first.sandbox, { url, perSecond: 100, timeoutMs: 5000 })
    try {
      await untilAnsweredBy(stream, cluster.running, 0)
      const old = this.#replicas
      this.#replicas = await this.#startShop(2)
      await Promise.all(old.map((replica) => replica.stop()))
      const isReplaced =
        (await untilAnsweredBy(stream, cluster.running, monotonicMs())) !== undefined
      const { length } = stream.since(0)
      const failed = stream.since(0).filter((attempt) => !isAnswered(attempt)).length
      this.#printResult(`${length} requests during the deployment, ${failed} failed`)
      return isReplaced && failed === 0 ? undefined : 'MISSED: a deployment should lose no request'
    } finally {
      await stream.stop()
    }
  }

  /** Leaves the last host powered off. */
  async showHostFailure(): Promise<CheckFailure> {
    const { cluster, first } = this.#scenario
    const { name, ip } = this.#last
    this.#begin(`Host ${name} (${ip}) loses power, and status explains it`)
    this.#printCommand(first.name, 'navstar status --cluster')
    await cluster.kill(name)
    const cause = `${ip}, which is unreachable`
    const readCause = async () => {
      const ignoreStatus = ['sh', '-c', '"$@" || true', 'sh']
      const text = await first.run([...ignoreStatus, ...navstarCommand('status', '--cluster')])
      return text.split('\n').find((line) => line.includes(cause)) ?? text
    }
    return this.#printOnceItSays(readCause, cause)
  }

  /** Starts one version of `shop` in every host's overlay container. */
  #startShop(version: number): Promise<Replica[]> {
    const { mesos, running } = this.#scenario.cluster
    const port = 9000 + version
    const labels = { VIP_0_PUBLISH: String(PUBLISHED_PORT) }
    const start = async (host: ClusterHost): Promise<Replica> => {
      const { namespace, address } = host.overlay.containerIn('dcos')
      const name = `${host.name}-shop-v${version}`
      const process = await startBackendProcess(host.sandbox, namespace, { name, port })
      const ports = [{ port, vips: ['/shop:80'], labels }]
      const task = { name: 'shop', network: 'container', addresses: [address], ports } as const
      const { taskId } = await host.launch(task)
      return {
        async stop() {
          await mesos.report(taskId, { state: 'TASK_KILLING' })
          await sleep(GRACE_MS)
          await process.stop()
          await mesos.kill(taskId)
        },
      }
    }
    return Promise.all(running.map(start))
  }

  #curl(where: string, url: string, expected: string, from: HostSandbox): Promise<CheckFailure> {
    this.#printCommand(where, `curl ${url}`)
    const command = ['curl', '-qs', '--noproxy', '*', '--max-time', '2', url]
    const run = () => collectOutput(spawnOnHost(from, command, { isClient: true })).catch(String)
    return this.#printOnceItSays(run, expected)
  }

  /** Repeats a command, because a change takes a moment to spread and a VIP chooses among its backends. */
  async #printOnceItSays(run: () => Promise<string>, expected: string): Promise<CheckFailure> {
    const deadlineMs = monotonicMs() + STEP_TIMEOUT_MS
    let output = await run()
    while (!output.includes(expected) && monotonicMs() < deadlineMs) output = await run()
    this.#printResult(output.trim())
    return output.includes(expected)
      ? undefined
      : `MISSED: step ${this.#steps} should show ${expected}`
  }

  #begin(title: string): void {
    this.#scenario.print(`\n${++this.#steps}. ${title}`)
  }

  #printCommand(where: string, command: string): void {
    this.#scenario.print(`   ${where}$ ${command}`)
  }

  #printResult(line: string): void {
    this.#scenario.print(`   ${line}`)
  }
}
