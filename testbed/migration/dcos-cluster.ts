/**
 * A DC/OS cluster with the stand-in for dcos-net: the master h1 and the agents h2 and h3. Each host has
 * a client in an overlay container, and each agent a server. dcos-net also remembers a fourth node that is gone.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { execCommand } from '../../src/base/exec.ts'
import { RESOLVER_IPS } from '../../src/dns/config.ts'
import { createKeyFile } from '../../src/gossip/gossip.ts'
import { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { firstLine, navstarCommand, spawnOnHost } from '../host/host-process.ts'
import { addContainer } from '../network/bridged-namespace.ts'
import { ipIn } from '../network/ip-command.ts'
import type { Sandbox } from '../sandbox/layout.ts'

const PYTHON = '/usr/bin/python3'
const MASTER = '10.99.0.1'
const GONE_NODE = '10.99.0.9'
const PORT = 7000
const NAME = 'web.marathon.l4lb.thisdcos.directory'
/** The addresses that dcos-net derives from that name. */
const NAMED_VIPS = ['11.225.36.193', 'fd01:c::cb8:74fe:906b:dee'] as const
/** A public address, which needs `vip-allow`. */
export const LITERAL_VIP = '1.2.3.4'

/** The requests by kind, and a line for each failure, since the load started. */
export interface LoadReport {
  readonly counts: Readonly<Record<string, number>>
  readonly failures: readonly string[]
}

function containerAddresses({ number }: ClusterHost, index: number): readonly [string, string] {
  return [`9.0.${number}.${index + 1}`, `fd01:b::${number}:0:0:${index + 1}`]
}

/** Runs a shell script in a host's network namespace, and returns its output. */
export function shell({ sandbox }: ClusterHost, script: string): Promise<string> {
  return execCommand('nsenter', [`--net=${sandbox.namespacePath}`, 'sh', '-ec', script])
}

export interface DcosOptions {
  /** True in a guest kernel. Otherwise the stand-in balances with DNAT. */
  readonly hasIpvs: boolean
  /** Receives each navstar command with its output. */
  readonly print?: (text: string) => void
}

export class DcosCluster {
  readonly cluster: Cluster
  readonly hasIpvs: boolean
  readonly #print: DcosOptions['print']
  readonly #directory: string
  readonly #standIns = new Map<ClusterHost, ChildProcess>()

  private constructor(cluster: Cluster, directory: string, { hasIpvs, print }: DcosOptions) {
    this.#print = print
    this.hasIpvs = hasIpvs
    this.cluster = cluster
    this.#directory = directory
  }

  /** Starts everything except navstar and the load. */
  static async open(sandbox: Sandbox, options: DcosOptions): Promise<DcosCluster> {
    const cluster = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 0, dataplane: 'auto' })
    const dcos = new DcosCluster(cluster, sandbox.stateDirectory, options)
    await createKeyFile(join(sandbox.stateDirectory, 'keys.json'))
    for (const host of cluster.hosts) await addContainers(host)
    for (const agent of dcos.agents) await launchServerTask(agent)
    await dcos.#writeClusterFile()
    for (const host of cluster.hosts) {
      // Closed connections and idle flows leave IPVS sooner than by default, to shorten the test.
      if (dcos.hasIpvs)
        await shell(host, 'ipvsadm --set 900 5 15; sysctl -qw net.ipv4.vs.conntrack=1')
      await dcos.startDcosNet(host)
    }
    return dcos
  }

  get agents(): readonly ClusterHost[] {
    return this.cluster.hosts.slice(1)
  }

  async startDcosNet(host: ClusterHost): Promise<void> {
    const program = join(import.meta.dirname, 'dcos_net.py')
    const child = spawnOnHost(host.sandbox, [
      PYTHON,
      program,
      host.ip,
      join(this.#directory, 'dcos.json'),
      this.hasIpvs ? 'ipvs' : 'nat',
    ])
    this.#standIns.set(host, child)
    await firstLine(child, 'ready')
  }

  /** Ends the stand-in with the signal of dcos-net's unit. */
  async stopDcosNet(host: ClusterHost): Promise<void> {
    this.#print?.(
      `(killing dcos-net on ${host.name}; with systemd, navstar migrate finish stops it itself)`,
    )
    const child = this.#standIns.get(host)
    if (child?.kill('SIGKILL')) await once(child, 'exit')
  }

  /** Writes the configuration of the guide. An option whose value is undefined is left out. */
  async configure(
    host: ClusterHost,
    changes: Readonly<Record<string, unknown>> = {},
  ): Promise<void> {
    const options = {
      'cluster-id': 'dcos',
      'gossip-key-file': join(this.#directory, 'keys.json'),
      'gossip-seed': [MASTER],
      ip: host.ip,
      'state-directory': host.statePath,
      'overlay-store': 'mesos',
      'dns-upstream': ['10.99.0.254'],
      'vip-allow': [`${LITERAL_VIP}/32`],
      // An emulated CPU cannot answer probes at the default rate.
      ...(this.hasIpvs && { 'gossip-probe-interval-ms': 2000 }),
      ...(host.ip === MASTER && {
        masters: `http://${MASTER}:5050`,
        'dns-listen': [...RESOLVER_IPS, MASTER, '127.0.0.1'],
        'dns-allow': ['10.99.0.0/24', '9.0.0.0/8'],
      }),
      ...changes,
    }
    const wrong = Object.keys(changes).join(' and ')
    this.#print?.(
      `(configuring ${host.name} ${wrong ? `with an incomplete ${wrong}` : 'as in the guide'})`,
    )
    await writeFile(`${host.statePath}.yaml`, JSON.stringify(options))
  }

  startNavstar(host: ClusterHost): Promise<void> {
    return host.startDaemon(
      '--config',
      `${host.statePath}.yaml`,
      ...(host.ip === MASTER ? ['--mesos', 'none'] : []),
    )
  }

  /** Runs a command line. Returns both outputs, and a last line such as `exit 0`. */
  async navstar(host: ClusterHost, line: string): Promise<string> {
    const output = await shell(
      host,
      `${navstarCommand()} ${line} --config ${host.statePath}.yaml 2>&1 && echo exit 0 || echo exit $?`,
    )
    this.#print?.(`${host.name}# navstar ${line}\n${output}`)
    return output.trim()
  }

  /** Starts the servers and clients. Returns a function that runs a command of `load.py`. */
  startLoad(): (command: string) => Promise<LoadReport> {
    const clients = this.cluster.hosts.flatMap((host) => {
      const remote = this.agents
        .filter((agent) => agent !== host)
        .flatMap((agent) => containerAddresses(agent, 1))
      const [containers, { namespace }] = [remote.slice(0, 2), host.sandbox]
      // dcos-net does not masquerade IPv6, so only a container without a local backend reaches such a VIP.
      const hasIpv6 = host.ip === MASTER
      const resolvers = ['198.51.100.2', 'fd01:d::c633:6401', MASTER]
      return [
        {
          namespace,
          containers,
          resolvers: ['198.51.100.1', host.ip === MASTER ? '127.0.0.1' : MASTER],
          hasIpv6: false,
        },
        { namespace: host.sandbox.container(2), containers, resolvers, hasIpv6 },
      ]
    })
    const servers = this.agents.map(({ sandbox }) => sandbox.container(1))
    const plan = JSON.stringify({
      name: NAME,
      pauseSeconds: this.hasIpvs ? 0.1 : 0.02,
      vips: [...NAMED_VIPS, LITERAL_VIP],
      servers,
      clients,
    })
    const child = spawnOnHost(this.cluster.host('h1').sandbox, [
      PYTHON,
      join(import.meta.dirname, 'load.py'),
      plan,
    ])
    const { stdin, stdout } = child
    if (stdin === null || stdout === null) throw new Error('the load has no pipes')
    const lines = createInterface(stdout)[Symbol.asyncIterator]()
    return async (command) => {
      stdin.write(`${command}\n`)
      return JSON.parse((await lines.next()).value ?? 'the load has ended')
    }
  }

  async #writeClusterFile(): Promise<void> {
    const live = this.agents.flatMap((agent) =>
      containerAddresses(agent, 1).map((ip) => ({ node: agent.ip, ip, port: PORT })),
    )
    // Only IPVS shows that dcos-net does not use such a backend.
    const gone = this.hasIpvs ? [{ node: GONE_NODE, ip: '9.0.9.2', port: PORT }] : []
    const vips = ['tcp', 'udp'].flatMap((protocol) => [
      {
        host: NAME,
        port: 80,
        protocol,
        addresses: NAMED_VIPS,
        backend: [...live, ...gone],
      },
      {
        host: LITERAL_VIP,
        port: 80,
        protocol,
        addresses: [LITERAL_VIP],
        backend: live.filter(({ ip }) => !ip.includes(':')),
      },
    ])
    const names = {
      [NAME]: NAMED_VIPS,
      'web.marathon.containerip.dcos.thisdcos.directory': live.map(({ ip }) => ip),
      'web.marathon.mesos.thisdcos.directory': this.agents.map(({ ip }) => ip),
      'master.dcos.thisdcos.directory': [MASTER],
      'ready.spartan': ['127.0.0.1'],
    }
    const records = Object.entries(names).flatMap(([name, hosts]) =>
      hosts.map((host) => ({ name, host, rtype: host.includes(':') ? 'AAAA' : 'A' })),
    )
    const nodes = [...this.cluster.hosts.map(({ ip }) => ip), GONE_NODE]
    await writeFile(
      join(this.#directory, 'dcos.json'),
      JSON.stringify({ master: MASTER, nodes, vips, records }),
    )
  }
}

/** Does the work of the overlay module and the CNI plugins. */
async function addContainers(host: ClusterHost): Promise<void> {
  const { sandbox } = host
  const withPrefix = ([ip, ip6]: readonly [string, string]) => [`${ip}/25`, `${ip6}/81`]
  const gateways = containerAddresses(host, 0)
  await ipIn(sandbox.namespace, [
    'link add name m-dcos address 02:00:00:00:00:01 mtu 1420 up type bridge',
    ...withPrefix(gateways).map((address) => `address add ${address} dev m-dcos`),
  ])
  for (const index of [1, 2]) {
    const addresses = withPrefix(containerAddresses(host, index))
    await addContainer({
      namespace: sandbox.container(index),
      bridge: [sandbox.namespace, 'm-dcos'],
      port: `veth${index}`,
      addresses,
      gateways,
      mtu: 1420,
    })
  }
}

async function launchServerTask(agent: ClusterHost): Promise<void> {
  const ports = (['tcp', 'udp'] as const).map((protocol) => ({
    protocol,
    port: PORT,
    vips: ['/web:80', `${LITERAL_VIP}:80`],
  }))
  await agent.launch({
    name: 'web',
    network: 'container',
    addresses: containerAddresses(agent, 1),
    ports,
  })
}
