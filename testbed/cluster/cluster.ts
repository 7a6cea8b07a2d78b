/**
 * A cluster of simulated hosts in network namespaces, with operations that inject failures:
 * powering hosts off and on, stopping Mesos masters, adding hosts and partitioning the network.
 * Every host runs backends of the VIP `/web:80`.
 */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { createKeyFile } from '../../src/gossip/gossip.ts'
import { ClusterHost } from '../host/cluster-host.ts'
import { MASTER_PORT } from '../mesos/mesos.ts'
import { type MesosProxy, startMesos } from '../mesos/proxy.ts'
import { addFabric, healFabric, partitionFabric } from '../network/fabric.ts'
import { addRoutes } from '../network/topology.ts'
import type { Sandbox } from '../sandbox/layout.ts'

export interface ClusterOptions {
  /** The cluster's DNS domain, which enables short names. */
  readonly domain?: string
  readonly sandbox: Sandbox
  readonly hosts: number
  readonly backendsPerHost: number
  /** Defaults to one container per backend. */
  readonly containersPerHost?: number
  readonly dataplane: 'auto' | 'ebpf' | 'nftables' | 'ipvs'
  /** The content of the networks file. Defaults to one open and one isolated network. */
  readonly networks?: readonly object[]
  /** Whether all hosts share one file as the allocation store. By default, h1 holds the embedded store. */
  readonly hasFileStore?: boolean
  /** Aborting stops the creation of further hosts and backends. */
  readonly signal?: AbortSignal
}

export interface DaemonOptions {
  /** Whether daemons on master hosts subscribe to the leading master. Defaults to true. */
  readonly followsMasters?: boolean
  /** Whether all hosts are gossip seeds, as in a shared configuration file. Defaults to one seed. */
  readonly seedsAll?: boolean
  /** Additional command-line flags for the daemon. */
  readonly flags?: readonly string[]
}

export const BACKEND_PORT = 8080
const VIP_PORT = 80
/** The limit of the address plan in `network/addresses.ts`. */
const MAX_HOSTS = 99

/** The overlay networks that are configured on all hosts. */
const NETWORKS: readonly object[] = [
  { name: 'dcos', subnets: ['9.0.0.0/8/24'] },
  { name: 'blue', subnets: ['10.200.0.0/16/24'], isolated: true },
]

const GOSSIP_PORT = 62501
/** Three masters keep a quorum when one of them fails. */
const MASTERS = 3

/** Create a cluster with {@link Cluster.open}. */
export class Cluster {
  readonly #options: ClusterOptions
  readonly mesos: MesosProxy
  readonly #hosts: ClusterHost[] = []
  readonly #keyFile: string
  #sides: readonly (readonly string[])[] = []

  private constructor(options: ClusterOptions, mesos: MesosProxy) {
    this.#options = options
    this.mesos = mesos
    this.#keyFile = join(options.sandbox.stateDirectory, 'cluster.key')
  }

  /** Creates the network, hosts, Mesos masters, agents and backends, but starts no daemon. */
  static async open(options: ClusterOptions): Promise<Cluster> {
    await addFabric(options.sandbox)
    const cluster = new Cluster(options, await startMesos(options.sandbox))
    await createKeyFile(cluster.#keyFile)
    const networks = join(options.sandbox.stateDirectory, 'networks.json')
    await writeFile(networks, JSON.stringify(options.networks ?? NETWORKS))
    const numbers = Array.from({ length: options.hosts }, (_, index) => index + 1)
    await settleAll(numbers.map((number) => cluster.#addHost(number)))
    await cluster.#addRoutes()
    return cluster
  }

  /** All hosts in numerical order, including those that are powered off. */
  get hosts(): readonly ClusterHost[] {
    return this.#hosts
  }

  /** The hosts that are powered on. */
  get running(): readonly ClusterHost[] {
    return this.#hosts.filter(({ isPoweredOn }) => isPoweredOn)
  }

  /** The hosts that are configured to run a Mesos master. */
  get masters(): readonly ClusterHost[] {
    return this.#hosts.filter(({ hasMaster }) => hasMaster)
  }

  /** The host names on each side of the current partition, or an empty list if there is none. */
  get sides(): readonly (readonly string[])[] {
    return this.#sides
  }

  get id(): string {
    return `demo-${this.#options.sandbox.id}`
  }

  /** @throws Error if no host has this name */
  host(name: string): ClusterHost {
    const host = this.#hosts.find((candidate) => candidate.name === name)
    if (host !== undefined) return host
    throw new Error(`there is no host '${name}', only ${formatNames(this.#hosts)}`)
  }

  /** Starts the daemons of all hosts concurrently. */
  async startDaemons(options: DaemonOptions = {}): Promise<void> {
    await settleAll(this.#hosts.map((host) => this.startDaemon(host, options)))
  }

  /** Starts a host's daemon with its gossip seeds and the cluster key, and waits until it runs. */
  async startDaemon(
    host: ClusterHost,
    { followsMasters = true, seedsAll = false, flags = [] }: DaemonOptions = {},
  ): Promise<void> {
    const others = this.running.filter((other) => other !== host)
    const isFirst = this.running[0] === host
    const seed = (isFirst ? others.find(({ daemonPid }) => daemonPid) : others[0]) ?? host
    const seeds = seedsAll ? this.#hosts : [seed]
    await host.startDaemon(
      ...['--ip', host.ip, '--cluster-id', this.id, '--gossip-key-file', this.#keyFile],
      ...['--gossip-seed', seeds.map(({ ip }) => `${ip}:${GOSSIP_PORT}`).join()],
      ...host.overlay.daemonOptions,
      ...(this.#options.domain ? ['--dns-domain', this.#options.domain] : []),
      ...(this.#options.hasFileStore ? [] : ['--overlay-store', `node://${this.host('h1').ip}`]),
      ...(host.hasMaster && followsMasters ? ['--masters', this.#formatMasterUrls()] : []),
      ...flags,
    )
  }

  /** @throws Error if the host is already powered off or is the last running host */
  async kill(name: string): Promise<void> {
    const host = this.host(name)
    if (!host.isPoweredOn) throw new Error(`${name} is dead already`)
    if (this.running.length === 1) throw new Error(`${name} is the last host that lives`)
    await host.powerOff()
  }

  /**
   * Powers a host on and starts its daemon.
   *
   * @throws Error if the host is already powered on
   */
  async return(name: string): Promise<void> {
    const host = this.host(name)
    if (host.isPoweredOn) throw new Error(`${name} is not dead`)
    await host.powerOn()
    await this.startDaemon(host)
  }

  /**
   * Stops the host's Mesos master if it is running.
   *
   * @throws Error if the host is not a master host
   */
  async endMaster(name: string): Promise<void> {
    await this.mesos.endMaster(this.#masterOn(name).ip)
  }

  /**
   * Starts the host's Mesos master unless it is running.
   *
   * @throws Error if the host is not a master host or is powered off
   */
  async startMaster(name: string): Promise<void> {
    const { ip, isPoweredOn } = this.#masterOn(name)
    if (!isPoweredOn) throw new Error(`${name} is dead`)
    await this.mesos.startMaster(ip)
  }

  /** Adds a new host with an agent and backends. The caller starts its daemon. */
  async add(): Promise<ClusterHost> {
    const number = this.#hosts.length + 1
    if (number > MAX_HOSTS) throw new Error(`there are no addresses for more than ${MAX_HOSTS}`)
    if (this.#sides.length > 0) throw new Error('the cluster is cut: heal it first')
    const host = await this.#addHost(number)
    await this.#addRoutes()
    return host
  }

  /**
   * Partitions the network so that hosts reach only their own side. Hosts that are not listed form
   * one additional side.
   */
  async cut(sides: readonly (readonly string[])[]): Promise<void> {
    const names = sides.flat()
    for (const name of names) this.host(name)
    const twice = names.find((name, index) => names.indexOf(name) !== index)
    if (twice !== undefined) throw new Error(`${twice} cannot be on two sides`)
    if (sides.length === 0 || sides.some((side) => side.length === 0)) {
      throw new Error('say which hosts are on which side: cut "h1" "h2 h3"')
    }
    await this.heal()
    const rest = this.#hosts.map(({ name }) => name).filter((name) => !names.includes(name))
    this.#sides = rest.length > 0 ? [...sides, rest] : sides
    await partitionFabric(this.#options.sandbox, this.#sides)
    await this.mesos.cut(this.#sides.map((side) => side.map((name) => this.host(name).ip)))
  }

  /** Removes the partition, if there is one. */
  async heal(): Promise<void> {
    if (this.#sides.length === 0) return
    await healFabric(this.#options.sandbox, this.#sides)
    this.#sides = []
    await this.mesos.cut([])
  }

  #masterOn(name: string): ClusterHost {
    const host = this.host(name)
    if (host.hasMaster) return host
    throw new Error(`${name} has no Mesos master, only ${formatNames(this.masters)}`)
  }

  async #addHost(number: number): Promise<ClusterHost> {
    const { sandbox, hosts, backendsPerHost, dataplane, signal } = this.#options
    const { containersPerHost: containers = backendsPerHost } = this.#options
    signal?.throwIfAborted()
    const hasMaster = number <= (hosts < MASTERS ? 1 : MASTERS)
    const { mesos } = this
    const host = new ClusterHost(sandbox, { number, containers, dataplane, mesos, hasMaster })
    this.#hosts[number - 1] = host
    await host.create()
    await host.startAgent()
    for (let index = 1; index <= backendsPerHost; index++) {
      signal?.throwIfAborted()
      const ports = [{ port: BACKEND_PORT, vips: [`/web:${VIP_PORT}`] }]
      await host.startBackend(index, { name: 'web', ports })
    }
    return host
  }

  /** Returns the value of `--masters`, e.g. `http://10.99.0.1:5050,http://10.99.0.2:5050`. */
  #formatMasterUrls(): string {
    return this.masters.map(({ ip }) => `http://${ip}:${MASTER_PORT}`).join()
  }

  async #addRoutes(): Promise<void> {
    for (const host of this.#hosts) {
      const others = this.#hosts.filter((other) => other !== host).map(({ number }) => number)
      await addRoutes(host.sandbox, others)
    }
  }
}

/**
 * Like `Promise.all`, but rejects only after every promise has settled, so that no set-up step is
 * still running when clean-up starts.
 */
async function settleAll(works: readonly Promise<unknown>[]): Promise<void> {
  await Promise.allSettled(works)
  await Promise.all(works)
}

function formatNames(hosts: readonly ClusterHost[]): string {
  return hosts.map(({ name }) => name).join(', ')
}
