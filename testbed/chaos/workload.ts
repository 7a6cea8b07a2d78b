/**
 * The tasks that run during a chaos test, and the checks that the cluster serves exactly them.
 *
 * - `web` has a backend on every host. It asks for connections to be reset when a backend drains,
 *   so a drain that starts by mistake breaks the clients' long-lived connections.
 * - `shop` is for outside clients (`ingress.ts`). Its backends are in overlay containers on odd hosts,
 *   and on the host's network on even ones.
 * - `db-hN` has a single backend, on host N.
 * - `overlay@hN` is a container on the overlay network, which clients call by its own address.
 * - `canary-N` is replaced after every fault, which shows that changes still reach every node.
 */
import type { StatusView } from '../../src/api/routes/status-view.ts'
import type { VipSummary, VipsView } from '../../src/api/routes/vips.ts'
import { isNodeHealthy } from '../../src/cli/commands/status.ts'
import { parseEndpoint } from '../../src/model/endpoint.ts'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import type { OverlayContainer } from '../host/host-overlay.ts'
import { spawnOnHost, testbedCommand } from '../host/host-process.ts'
import { SupervisedProcess } from '../host/supervised-process.ts'
import type { CallTarget, ClientPlan, LookupTarget } from './client-protocol.ts'
import { PUBLISHED_PORTS } from './ingress.ts'

const PORTS = { web: 7000, db: 7001, canary: 7002, overlay: 7003, shop: 7004 } as const
const VIP_PORT = 80
const VIP_ZONE = '.marathon.l4lb.thisdcos.directory'

type ServerKind = keyof typeof PORTS

const LABELS: Partial<Record<ServerKind, Record<string, string>>> = {
  web: { VIP_0_DRAIN: 'reset', VIP_0_PUBLISH: String(PUBLISHED_PORTS.web) },
  shop: { VIP_0_PUBLISH: String(PUBLISHED_PORTS.shop) },
}

/** A Mesos task. Except for `shop`, its server runs in its host's first container. */
interface RunningTask {
  readonly service: string
  readonly kind: ServerKind
  readonly host: ClusterHost
  readonly taskId: string
  readonly addresses: readonly string[]
}

export class ChaosWorkload {
  readonly #cluster: Cluster
  #tasks: readonly RunningTask[] = []
  readonly #servers = new Map<string, SupervisedProcess>()
  /** The overlay container in which each host runs a server and a client. */
  readonly #containers = new Map<ClusterHost, OverlayContainer>()
  /** The addresses of all overlay containers that were ever attached. None is ever detached. */
  readonly #addresses: string[] = []
  /** The service that each VIP address has belonged to. */
  readonly #vipOwners = new Map<string, string>()
  #canaries = 0

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  /**
   * Starts the servers and tasks of a host, after its daemon has started or its power has returned.
   * Returns the network namespaces in which its clients are to run.
   */
  async startOn(host: ClusterHost): Promise<readonly string[]> {
    const container = this.#containers.get(host) ?? (await this.attachContainer(host))
    this.#containers.set(host, container)
    const shop = host.number % 2 === 1 ? container : { ...host.sandbox, address: host.ip }
    await Promise.all([
      ...(['web', 'db', 'canary'] as const).map((kind) => this.startServer(host, kind)),
      this.startServer(host, 'overlay', { namespace: container.namespace }),
      this.startServer(host, 'shop', { namespace: shop.namespace }),
    ])
    this.#tasks = this.#tasks.filter((task) => task.host !== host)
    await this.#launch(host, 'web', 'web')
    await this.#launch(host, 'db', `db-${host.name}`)
    await this.#launch(host, 'shop', 'shop', shop.address)
    return [host.sandbox.namespace, container.namespace]
  }

  /** Starts a server. By default it answers with a name such as `web@h1`. */
  async startServer(
    { name: hostName, sandbox }: ClusterHost,
    kind: ServerKind,
    { namespace = sandbox.container(1), name = `${kind}@${hostName}` } = {},
  ): Promise<void> {
    const flags = ['--port', String(PORTS[kind]), '--name', name]
    if (kind === 'shop') flags.push('--shows-client')
    const command = testbedCommand('chaos/server-main.ts', ...flags)
    const child = spawnOnHost(sandbox, command, { namespace, stdio: 'capture' })
    const server = new SupervisedProcess(`server ${name}`, child, { cgroup: sandbox.cgroup })
    this.#servers.set(`${kind}@${hostName}`, server)
    await server.waitForOutput(/^ready/m)
  }

  /** Kills a server. Its Mesos task stays in the state running. */
  async killServer(host: ClusterHost, kind: ServerKind): Promise<void> {
    await this.#servers.get(`${kind}@${host.name}`)?.stop()
  }

  /** Attaches a new overlay container. @throws Error if another container has its address */
  async attachContainer(host: ClusterHost): Promise<OverlayContainer> {
    const container = await host.overlay.attachEmpty('dcos', `o${this.#addresses.length}`)
    if (this.#addresses.includes(container.address))
      throw new Error(`${host.name} assigned ${container.address} to a second container`)
    this.#addresses.push(container.address)
    return container
  }

  /** Ends the canary service and starts one with a new name on the given host. */
  async replaceCanary(host: ClusterHost): Promise<void> {
    for (const { kind, taskId } of this.#tasks)
      if (kind === 'canary') await this.#cluster.mesos.kill(taskId)
    this.#tasks = this.#tasks.filter(({ kind }) => kind !== 'canary')
    await this.#launch(host, 'canary', `canary-${++this.#canaries}`)
  }

  /** Returns why a host's daemon has not converged, or undefined if it has. */
  async findDivergence(host: ClusterHost): Promise<string | undefined> {
    const text = await host.ask('/v1/navstar/status')
    if (text === undefined) return 'its API does not answer'
    const status = JSON.parse(text) as StatusView
    const { members, isComplete } = status.gossip
    const listed = Object.values(members).reduce((sum, count) => sum + count)
    const { length } = this.#cluster.hosts
    if (members.alive !== length || listed !== length) return `members ${JSON.stringify(members)}`
    if (!isComplete || !status.l4lb.isInSync || !isNodeHealthy(status)) return `status ${text}`
    if (status.overlay?.nodes !== length - 1) return `overlay ${JSON.stringify(status.overlay)}`
    const served = (await readVips(host)).flatMap(describeActiveBackends)
    const wanted = this.#tasks.flatMap(describeTaskBackends)
    const missing = wanted.filter((each) => !served.includes(each))
    const extra = served.filter((each) => !wanted.includes(each))
    return missing.length + extra.length > 0 ? `missing [${missing}], extra [${extra}]` : undefined
  }

  /**
   * Returns the targets for the clients, without the canary and `shop`. Call it after convergence.
   *
   * @throws Error if two hosts disagree about a VIP's address, or an address has changed service
   */
  async listTargets(): Promise<Pick<ClientPlan, 'calls' | 'lookups'>> {
    const vips = new Map<string, string>()
    for (const host of this.#cluster.hosts) {
      for (const vip of await readVips(host)) {
        const [service, address] = [serviceOf(vip), parseEndpoint(vip.address)?.address ?? '']
        const owner = this.#vipOwners.get(address) ?? service
        if (owner !== service) throw new Error(`${address} served ${owner} and now ${service}`)
        this.#vipOwners.set(address, service)
        if (!/^(canary|shop)/.test(service)) vips.set(address, service)
      }
    }
    const services = new Set(vips.values())
    if (vips.size !== 2 * services.size) throw new Error(`the hosts disagree: ${[...vips]}`)
    const containers = [...this.#containers].map(([{ name }, { address }]): CallTarget => {
      const label = `overlay@${name}`
      return { label, address, port: PORTS.overlay, servers: [label] }
    })
    const calls = [...vips].map(([address, label]): CallTarget => {
      const tasks = this.#tasks.filter(({ service }) => service === label)
      const servers = tasks.map(({ kind, host }) => `${kind}@${host.name}`)
      return { label, address, port: VIP_PORT, servers }
    })
    const taskNames = this.#cluster.hosts.map(({ name, ip }): LookupTarget => {
      const label = `db-${name}`
      return { label, name: `${label}.marathon.agentip.dcos.thisdcos.directory`, address: ip }
    })
    const vipNames = [...vips].map(([address, label]) => ({
      label,
      name: label + VIP_ZONE,
      address,
    }))
    return { calls: [...calls, ...containers], lookups: [...vipNames, ...taskNames] }
  }

  /** Returns the clients' namespaces, and addresses that lead to `server` directly, by its own VIP, and often by `shop`. */
  describePaths(client: ClusterHost, server: ClusterHost) {
    const vipOf = (service: string) =>
      `${[...this.#vipOwners].find(([address, owner]) => owner === service && !address.includes(':'))?.[0]}:${VIP_PORT}`
    const direct = `${this.#containers.get(server)?.address}:${PORTS.overlay}`
    return {
      namespaces: [client.sandbox.namespace, `${this.#containers.get(client)?.namespace}`],
      targets: [
        direct,
        vipOf(`db-${server.name}`),
        ...Array.from({ length: 20 }, () => vipOf('shop')),
      ],
    }
  }

  async #launch(
    host: ClusterHost,
    kind: ServerKind,
    service: string,
    address?: string,
  ): Promise<void> {
    const { ip, ip6 } = host.addresses.container(1)
    const addresses = address === undefined ? [ip, ip6] : [address]
    const labels = LABELS[kind] ?? {}
    const ports = (['tcp', 'udp'] as const).map((protocol) => {
      return { protocol, port: PORTS[kind], vips: [`/${service}:${VIP_PORT}`], labels }
    })
    const network = address === host.ip ? 'host' : 'container'
    const { taskId } = await host.launch({ name: service, network, addresses, ports })
    this.#tasks = [...this.#tasks, { service, kind, host, taskId, addresses }]
  }
}

/** Leaves out the published ports, which have no name. */
async function readVips(host: ClusterHost): Promise<readonly VipSummary[]> {
  const text = await host.ask('/v1/navstar/vips')
  return text === undefined ? [] : (JSON.parse(text) as VipsView).vips.filter(({ name }) => name)
}

function serviceOf({ name = '' }: VipSummary): string {
  return name.slice(0, name.indexOf('.'))
}

/** Lists a VIP's backends that get new connections, as in `web tcp 172.31.1.11:7000`. */
function describeActiveBackends(vip: VipSummary): readonly string[] {
  const active = vip.state === 'served' ? vip.backends.filter(({ weight }) => weight > 0) : []
  return active.map(({ address }) => `${serviceOf(vip)} ${vip.protocol} ${address}`)
}

function describeTaskBackends({ service, kind, addresses }: RunningTask): readonly string[] {
  const hosts = addresses.map((each) => (each.includes(':') ? `[${each}]` : each))
  return ['tcp', 'udp'].flatMap((protocol) =>
    hosts.map((address) => `${service} ${protocol} ${address}:${PORTS[kind]}`),
  )
}
