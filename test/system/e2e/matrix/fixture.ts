/** Two hosts with real daemons: all tasks on the first, clients on every network of both. */
import type { VipsView } from '../../../../src/api/routes/vips.ts'
import { findCgroupRoot } from '../../../../src/kernel/procfs.ts'
import type { DataplaneKind } from '../../../../src/l4lb/dataplane/dataplane.ts'
import { Cluster } from '../../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../../testbed/host/cluster-host.ts'
import type { HostSandbox, Sandbox } from '../../../../testbed/sandbox/layout.ts'
import { createSandbox } from '../../../../testbed/sandbox/sandbox.ts'
import {
  exemptVipsFromPortMaps,
  masqueradeHairpin,
  supportsInetTables,
} from '../../conformance/masquerade.ts'
import { TrafficAgent } from '../../conformance/traffic-agent.ts'
import { addBridge, bridged, mapPorts } from './bridge.ts'
import { type Cell, NETWORKS, type Network } from './cells.ts'
import { MatrixClient } from './client.ts'
import { ADDRESS_PORT, equalPortTask, type MatrixTask, matrixTasks } from './tasks.ts'

/** The networks that have guest clients. */
export const GUEST_NETWORKS = ['bridge', 'container'] as const
type GuestNetwork = (typeof GUEST_NETWORKS)[number]

export interface MatrixFixture {
  /** Restarts both daemons with the dataplane unless it is already active. */
  serveBy(dataplane: DataplaneKind): Promise<void>
  /** Returns a client outside its host's cgroup, like a virtual machine. */
  guest(place: Cell['place'], network: GuestNetwork): MatrixClient
  client(place: Cell['place'], network: Network): MatrixClient
  close(): Promise<void>
}

/** Containers per host and network. Container 1 is the client's. */
const CONTAINERS = 4
/** The name of a server behind a mapped port on the other host that equals the VIPs' port. */
export const DECOY = 'decoy'

/** Creates hosts, networks, tasks and clients, and starts the daemons with this dataplane. */
export async function openMatrix(dataplane: DataplaneKind): Promise<MatrixFixture> {
  const owned = await createSandbox(`m${process.pid.toString(36)}`)
  let serving = dataplane
  try {
    const { hosts, clients } = await build(owned.sandbox, dataplane)
    const find = (name: string): MatrixClient => {
      const client = clients.get(name)
      if (client === undefined) throw new Error(`there is no client ${name}`)
      return client
    }
    return {
      serveBy: async (wanted) => {
        if (serving === wanted) return
        await Promise.all(hosts.map((host) => host.setDataplane(wanted)))
        serving = wanted
      },
      client: (place, network) => find(`${place}/${network}`),
      guest: (place, network) => find(`${place}/${network}/guest`),
      close: async () => {
        for (const client of clients.values()) await client.close()
        await owned.close()
      },
    }
  } catch (error) {
    await owned.close()
    throw error
  }
}

interface Built {
  readonly hosts: readonly ClusterHost[]
  readonly clients: ReadonlyMap<string, MatrixClient>
}

async function build(demo: Sandbox, dataplane: DataplaneKind): Promise<Built> {
  const cluster = await Cluster.open({
    sandbox: demo,
    hosts: 2,
    dataplane,
    backendsPerHost: 0,
    containersPerHost: CONTAINERS,
  })
  const { hosts } = cluster
  const [first, second] = [cluster.host('h1'), cluster.host('h2')]
  for (const host of hosts) await addBridge(host.sandbox, CONTAINERS)
  const tasks = [...matrixTasks(first.sandbox, 1), equalPortTask(first.sandbox, 1)]
  const tables = (await supportsInetTables(first.sandbox.namespacePath)) ? 'nft' : 'legacy'
  const mappings = tasks.flatMap(({ mapping }) => mapping ?? [])
  await mapPorts(first.sandbox, mappings, tables)
  const decoy = bridged(second.sandbox, 2)
  await mapPorts(
    second.sandbox,
    [{ hostPort: ADDRESS_PORT, address: decoy.ip, port: 8080 }],
    tables,
  )
  if (dataplane === 'ipvs' && tables === 'legacy') await guardIpvs(hosts)
  const decoyTask = { name: DECOY, ports: [{ port: 8080 }] }
  await Promise.all([
    serveTasks(second.sandbox, [{ ...decoy, task: decoyTask, addresses: [decoy.ip] }]),
    serveTasks(first.sandbox, tasks),
    ...tasks.map(({ task }) => first.launch(task)),
    cluster.startDaemons({ followsMasters: false }),
  ])
  for (const host of hosts) await untilServed(host, tasks)
  return { hosts, clients: startClients(first, second, (await findCgroupRoot()) ?? '') }
}

/**
 * Applies the manual rules that `navstar doctor` recommends when IPVS cannot have its own table.
 */
async function guardIpvs(hosts: readonly ClusterHost[]): Promise<void> {
  for (const { sandbox, addresses } of hosts) {
    const { containers, containers6 } = addresses
    const bridges = ['192.168.77.0/24', 'fd77::/64', containers, containers6]
    await masqueradeHairpin(sandbox.namespace, bridges)
    await exemptVipsFromPortMaps(sandbox.namespace, [
      '11.0.0.0/8',
      'fd01:c::/64',
      '198.51.100.0/24',
    ])
  }
}

/** Starts clients on every network of both hosts, keyed like `same host/bridge[/guest]`. */
function startClients(first: ClusterHost, second: ClusterHost, noHost: string) {
  const clients = new Map<string, MatrixClient>()
  for (const [place, host] of [
    ['same host', first.sandbox],
    ['other host', second.sandbox],
  ] as const) {
    for (const network of NETWORKS) {
      const client = new MatrixClient(namespaceOf(host, network), host.cgroup)
      clients.set(`${place}/${network}`, client)
    }
    for (const network of GUEST_NETWORKS) {
      const guest = new MatrixClient(namespaceOf(host, network), noHost)
      clients.set(`${place}/${network}/guest`, guest)
    }
  }
  return clients
}

function namespaceOf(host: HostSandbox, network: Network): string {
  if (network === 'host') return host.namespace
  return network === 'bridge' ? bridged(host, 1).namespace : host.container(1)
}

/** Starts one process per namespace that responds on the tasks' ports with their names. */
async function serveTasks(
  host: HostSandbox,
  tasks: readonly Pick<MatrixTask, 'task' | 'namespace' | 'addresses'>[],
): Promise<void> {
  for (const [name, own] of Map.groupBy(tasks, ({ namespace }) => namespace)) {
    const agent = new TrafficAgent({ namespace: `/run/netns/${name}`, cgroup: host.cgroup })
    for (const { task, addresses } of own) {
      for (const { port, protocol = 'tcp' } of task.ports ?? []) {
        for (const address of addresses) {
          await agent.call({ call: 'serve', protocol, name: task.name, address, port })
        }
      }
    }
  }
}

/** Waits until the host serves every VIP of the tasks, and its DNS every name. */
async function untilServed(host: ClusterHost, tasks: readonly MatrixTask[]): Promise<void> {
  const ports = tasks.flatMap(({ task }) => task.ports ?? [])
  const names = new Set(
    ports.flatMap(({ protocol = 'tcp', vips = [] }) =>
      vips
        .filter((label) => label.startsWith('/'))
        .flatMap((label) => [nameOf(label), `${protocol} ${label}`]),
    ),
  )
  const backends = tasks.reduce((sum, task) => sum + countOf(task), 0)
  await host.waitFor('/v1/navstar/vips', (text) => {
    const { vips } = JSON.parse(text) as VipsView
    const served = vips.filter(({ state }) => state === 'served')
    return served.reduce((sum, vip) => sum + vip.backends.length, 0) === backends
  })
  // The zone's apex also counts as a name.
  const known = `\nnavstar_dns_zone_names{zone="l4lb.thisdcos.directory"} ${names.size + 1}\n`
  await host.waitFor('/metrics', (text) => text.includes(known))
}

function nameOf(label: string): string {
  return label.slice(0, label.lastIndexOf(':'))
}

/** Counts a task's backends. A named VIP has one per address family. */
function countOf({ task, mapping, addresses }: MatrixTask): number {
  const labels = task.ports?.flatMap(({ vips = [] }) => vips) ?? []
  const perName = mapping === undefined ? addresses.length : 1
  return labels.reduce((sum, label) => sum + (label.startsWith('/') ? perName : 1), 0)
}
