/**
 * Runs one container with a backend per overlay network on a simulated host. Containers are
 * attached through the CNI plugin, as Mesos would attach them.
 */
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { CNI_PLUGIN_PATH } from '../../src/base/paths.ts'
import type { LoadReport } from '../load/load-report.ts'
import type { SimulatedTask } from '../mesos/task.ts'
import { addNamespaces } from '../network/ip-command.ts'
import { writeResolvConf } from '../network/topology.ts'
import type { HostSandbox, Sandbox } from '../sandbox/layout.ts'
import { collectOutput, sendRequests, spawnOnHost, startBackendProcess } from './host-process.ts'

/** The port of the backends in overlay containers. */
export const OVERLAY_PORT = 8080

export class HostOverlay {
  readonly #stateDirectory: string
  readonly #host: HostSandbox
  readonly #launch: (task: SimulatedTask) => Promise<unknown>
  readonly #running = new Map<string, OverlayContainer & { readonly task: SimulatedTask }>()

  /** @param launch launches a task on the host's Mesos agent */
  constructor(
    { stateDirectory }: Sandbox,
    host: HostSandbox,
    launch: (task: SimulatedTask) => Promise<unknown>,
  ) {
    this.#stateDirectory = stateDirectory
    this.#host = host
    this.#launch = launch
  }

  /** The daemon's overlay flags. All hosts share one machine, so a file can serve as the store. */
  get daemonOptions(): readonly string[] {
    return [
      ...['--overlay-store', join(this.#stateDirectory, 'claims.db')],
      ...['--networks', join(this.#stateDirectory, 'networks.json')],
      ...['--cni-socket', join(this.#cniDirectory, 'cni.sock')],
    ]
  }

  get #cniDirectory(): string {
    return join(this.#stateDirectory, `${this.#host.name}.cni`)
  }

  /** Attaches a container, starts a backend in it, and launches its task with these VIPs. */
  async attach(network: string, vips: readonly string[]): Promise<void> {
    const container = await attachContainer(this.#host, network, this.#cniDirectory)
    const ports = [{ port: OVERLAY_PORT, vips }]
    const addresses = [container.address]
    const task = { name: `in-${network}`, network: 'container', addresses, ports } as const
    this.#running.set(network, { ...container, task })
    await this.#start(network)
  }

  /** Attaches a container without a backend or a task. `name` must be unique on the host. */
  attachEmpty(
    network: string,
    name: string,
    portMappings?: readonly object[],
  ): Promise<OverlayContainer> {
    return attachContainer(this.#host, network, this.#cniDirectory, { name, portMappings })
  }

  /** Restarts the backends and tasks after the host was powered off. */
  async restart(): Promise<void> {
    for (const network of this.#running.keys()) await this.#start(network)
  }

  /** @throws Error if the host has no container in the network */
  containerIn(network: string): OverlayContainer & { readonly task: SimulatedTask } {
    const running = this.#running.get(network)
    if (running !== undefined) return running
    throw new Error(`${this.#host.name} has no container in network ${network}`)
  }

  /** Sends requests round-robin to the URLs, from the host's container in the network. */
  sendRequests(network: string, count: number, urls: readonly string[]): Promise<LoadReport> {
    return sendRequests(this.#host, this.containerIn(network).namespace, { count, urls })
  }

  async #start(network: string): Promise<void> {
    const { namespace, task } = this.containerIn(network)
    const name = `${this.#host.name}-${network}`
    await startBackendProcess(this.#host, namespace, { name, port: OVERLAY_PORT })
    await this.#launch(task)
  }
}

export interface OverlayContainer {
  readonly namespace: string
  /** E.g. `9.0.5.2`. */
  readonly address: string
}

/** The result format that Mesos uses. **Source:** CNI specification 0.2.0, Result */
interface PluginResult {
  readonly ip4: { readonly ip: string }
}

/**
 * Creates a container namespace and attaches it to a network with CNI ADD.
 *
 * @param cniDirectory the directory that contains the daemon's `cni.sock`
 */
async function attachContainer(
  host: HostSandbox,
  network: string,
  cniDirectory: string,
  {
    name = network,
    portMappings,
  }: { name?: string; portMappings?: readonly object[] | undefined } = {},
): Promise<OverlayContainer> {
  const namespace = `${host.namespace}-${name}`
  await addNamespaces(namespace)
  await writeResolvConf({ namespace })
  const configuration = join(cniDirectory, `${network}.conf`)
  await mkdir(cniDirectory, { recursive: true })
  await writeFile(
    configuration,
    JSON.stringify({
      ...buildCniConfig(network, cniDirectory),
      ...(portMappings && { runtimeConfig: { portMappings } }),
    }),
  )
  const variables = {
    CNI_COMMAND: 'ADD',
    CNI_CONTAINERID: namespace,
    CNI_NETNS: `/run/netns/${namespace}`,
    CNI_IFNAME: 'eth0',
    CNI_PATH: join(CNI_PLUGIN_PATH, '..'),
  }
  const environment = Object.entries(variables).map(([name, value]) => `${name}=${value}`)
  const call = [
    'env',
    ...environment,
    'sh',
    '-c',
    'exec "$0" <"$1"',
    CNI_PLUGIN_PATH,
    configuration,
  ]
  const answer = JSON.parse(await collectOutput(spawnOnHost(host, call))) as PluginResult
  return { namespace, address: answer.ip4.ip.split('/')[0] ?? '' }
}

function buildCniConfig(name: string, cniDirectory: string): object {
  return {
    cniVersion: '0.2.0',
    name,
    type: 'navstar-cni',
    socket: join(cniDirectory, 'cni.sock'),
    queue: join(cniDirectory, 'queue'),
  }
}
