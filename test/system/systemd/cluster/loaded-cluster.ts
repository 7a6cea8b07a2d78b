/**
 * Three systemd hosts that run a given package under the chaos test's load. Host 3 uses
 * systemd-resolved.
 *
 * Each host has three servers, which answer TCP and UDP with a name such as `cni@2`:
 *
 * - `published` is a container on Docker's own bridge, and the only backend of the VIP `db-N`. That
 *   VIP resets the connections of a removed backend, so a removal by mistake breaks them.
 * - `docker` is a Docker container on the overlay network.
 * - `cni` is a network namespace that navstar-cni attaches to the overlay network.
 *
 * The VIP `web` of the services file has one overlay container of each host as its backends. Clients
 * run on each host and in both overlay containers. They call every VIP by address and by name, and
 * every overlay container directly.
 */
import { copyFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, vi } from 'vitest'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import type { CallTarget, LookupTarget } from '../../../../testbed/chaos/client-protocol.ts'
import { ChaosClients, type HostRequestFailure } from '../../../../testbed/chaos/clients.ts'
import { quoteCommand, testbedCommand } from '../../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../../testbed/host/supervised-process.ts'
import { type Lan, USE_RESOLVED } from '../../../../testbed/lan/lan.ts'
import { ENTER_CGROUP } from '../../../../testbed/lan/machine.ts'
import { monotonicMs } from '../../../../testbed/load/monotonic.ts'
import { POLL_OPTIONS } from './poll.ts'

export const HOSTS: readonly number[] = [1, 2, 3]

/** About ten seconds of load, in which the late effects of a step show. */
const REQUESTS_AFTER_STEP = 10_000
const WEB = 'web.services.l4lb.thisdcos.directory'
const PORT = 7000
/** This mount lets the busybox image run Node. */
const DOCKER_RUN = `docker run --detach -v '${CHECKOUT}:${CHECKOUT}:ro'`

const serve = (name: string) =>
  quoteCommand(testbedCommand('chaos/server-main.ts', '--port', `${PORT}`, '--name', name))
const dbName = (number: number) => `db-${number}.docker.l4lb.thisdcos.directory`
const onEachHost = (kind: string) => HOSTS.map((number) => `${kind}@${number}`)

export class LoadedCluster {
  readonly lan: Lan
  readonly clients: ChaosClients = new ChaosClients()
  readonly #clientProcesses: SupervisedProcess[] = []
  /** The address of each overlay container, by the name of its server. */
  readonly #addresses = new Map<string, string>()
  /** The time on the machine's monotonic clock in which `web` lost its first backends. */
  #removal = { fromMs: 0, toMs: 0 }

  constructor(lan: Lan) {
    this.lan = lan
  }

  /** Installs the package, forms the cluster, and starts the load once every target answers. */
  async start(deb: string, dataplane: string): Promise<void> {
    await this.#form(deb, dataplane)
    for (const number of HOSTS) {
      const vip = `/db-${number}:80`
      await this.lan.host(number).sh(`
        ${DOCKER_RUN} -p ${PORT}:${PORT} -l VIP_0=${vip} -l VIP_0_PORT=${PORT}/tcp -l VIP_0_DRAIN=reset \\
          -p ${PORT}:${PORT}/udp -l VIP_1=${vip} -l VIP_1_PORT=${PORT}/udp busybox ${serve(`published@${number}`)}`)
      await this.#startDockerServer(number, 'docker')
      await this.#startCniServer(number)
    }
    await this.#setWebBackends('cni')
    this.clients.setTargets(await this.#listTargets())
    for (const number of HOSTS) {
      const pid = await this.lan.host(number).sh("docker inspect --format '{{.State.Pid}}' docker")
      this.#startClient(number, 'host', [])
      this.#startClient(number, 'cni', ['nsenter', '--net=/run/netns/cni'])
      this.#startClient(number, 'docker', ['nsenter', '--net', '--mount', `--target=${pid}`])
    }
  }

  /** Installs a `.deb` of this machine on a host. Returns its version. */
  async install(number: number, deb: string): Promise<string> {
    const copy = join(this.lan.folder, 'package.deb')
    await copyFile(deb, copy)
    // The scheduler may share CPU time by session, and all clients are in the test's session.
    await this.lan.host(number).sh(`setsid --wait dpkg --install '${copy}'`)
    return this.lan.host(number).sh(`dpkg-deb --field '${copy}' Version`)
  }

  /** Moves `web` to a new container on each host. The old backends keep their TCP connections. */
  async replaceWebBackends(): Promise<void> {
    for (const number of HOSTS) await this.#startDockerServer(number, 'new')
    const fromMs = monotonicMs()
    await this.#setWebBackends('new')
    this.#removal = { fromMs, toMs: monotonicMs() }
  }

  /**
   * Checks that every host is healthy on this dataplane, and that no request has failed since the last
   * call. Only {@link replaceWebBackends} may lose UDP replies, as many as there are hosts.
   */
  async expectUndisturbed(step: string, dataplane: string): Promise<void> {
    const { lan, clients } = this
    const wanted = clients.requests + REQUESTS_AFTER_STEP
    await expect.poll(() => clients.requests, POLL_OPTIONS).toBeGreaterThan(wanted)
    for (const number of HOSTS) {
      const status = await vi.waitFor(() => lan.host(number).sh('navstar status'), POLL_OPTIONS)
      expect(status).toContain(dataplane)
      expect(status).toContain('3 alive')
    }
    const failures = await clients.collectFailures()
    console.log(`${step}: ${failures.length} failures; ${clients.requests} requests so far`)
    const others = failures.filter((failure) => !this.#isReplyOfMovedFlow(failure))
    expect.soft(describeFailures(others), step).toEqual([])
    expect.soft(failures.length - others.length, step).toBeLessThanOrEqual(HOSTS.length)
  }

  /** Saves the hosts' journals under this name, and powers them off. */
  async close(name: string): Promise<void> {
    for (const client of this.#clientProcesses) client.expectExit()
    try {
      await this.lan.saveJournals(name)
    } finally {
      await this.lan.close()
    }
  }

  /** The UDP flows of a removed backend move at once, and so lose a reply that is under way. */
  #isReplyOfMovedFlow({ kind, label, cause, startedMs }: HostRequestFailure): boolean {
    const { fromMs, toMs } = this.#removal
    const isLost = kind.endsWith('udp') && label === WEB && cause === 'Error: timeout'
    return isLost && startedMs >= fromMs && startedMs <= toMs
  }

  async #form(deb: string, dataplane: string): Promise<void> {
    const { lan } = this
    await lan.setNames(['192.0.2.7 wiki.corp.example'])
    await lan.host(3).sh(USE_RESOLVED)
    for (const number of HOSTS) {
      await lan
        .host(number)
        .sh(`mkdir /etc/navstar; echo 'dataplane: ${dataplane}' >/etc/navstar/config.yaml`)
      await this.install(number, deb)
    }
    await lan.host(1).sh('navstar init')
    const { token } = JSON.parse(await lan.host(1).sh('navstar cluster tokens create --json'))
    for (const number of HOSTS.slice(1)) await lan.host(number).sh(`navstar join ${token}`)
  }

  async #startDockerServer(number: number, kind: string): Promise<void> {
    const address = await this.lan.host(number).sh(`
      ${DOCKER_RUN} --network navstar --name ${kind} busybox ${serve(`${kind}@${number}`)} >/dev/null
      docker inspect --format '{{.NetworkSettings.Networks.navstar.IPAddress}}' ${kind}`)
    await this.#addOverlayServer(`${kind}@${number}`, address)
  }

  async #startCniServer(number: number): Promise<void> {
    const result = await this.lan.host(number).sh(`
      ip netns add cni
      echo '{"cniVersion":"1.0.0","name":"navstar","type":"navstar-cni"}' | CNI_COMMAND=ADD CNI_CONTAINERID=cni \\
        CNI_NETNS=/run/netns/cni CNI_IFNAME=eth0 CNI_PATH=/ /opt/navstar/current/bin/navstar-cni
      systemd-run --quiet nsenter --net=/run/netns/cni ${serve(`cni@${number}`)}`)
    await this.#addOverlayServer(`cni@${number}`, JSON.parse(result).ips[0].address.split('/')[0])
  }

  async #addOverlayServer(name: string, address: string): Promise<void> {
    this.#addresses.set(name, address)
    await this.#waitForServers(address, PORT, [name])
  }

  /** Each host lists only its own container, so the other hosts depend on gossip for it. */
  async #setWebBackends(kind: string): Promise<void> {
    for (const number of HOSTS) {
      const backends = [`${this.#addresses.get(`${kind}@${number}`)}:${PORT}`]
      const services = ['tcp', 'udp'].map((protocol) => ({
        name: 'web',
        port: 80,
        protocol,
        backends,
      }))
      await this.lan
        .host(number)
        .sh('cd /etc/navstar; cat >draft; mv draft services.yaml', JSON.stringify({ services }))
    }
    await this.#waitForServers(WEB, 80, onEachHost(kind))
  }

  /** Waits until the new connections of every host reach all of these servers, and no other. */
  async #waitForServers(address: string, port: number, servers: readonly string[]): Promise<void> {
    const script = `for _ in $(seq ${servers.length ** 3}); do
      echo | timeout 3 busybox nc ${address} ${port} || echo failed; echo; done | sort -u`
    for (const number of HOSTS) {
      const options = { ...POLL_OPTIONS, message: `${address} from host ${number}` }
      await expect.poll(() => this.lan.host(number).sh(script), options).toBe(servers.join('\n'))
    }
  }

  async #listTargets() {
    const vips = new Map([[WEB, [...onEachHost('cni'), ...onEachHost('new')]]])
    for (const number of HOSTS) {
      const [name, servers] = [dbName(number), [`published@${number}`]]
      await this.#waitForServers(name, 80, servers)
      vips.set(name, servers)
    }
    const calls = [...this.#addresses].map(
      ([label, address]): CallTarget => ({ label, address, port: PORT, servers: [label] }),
    )
    const lookups: LookupTarget[] = [
      { label: 'upstream', name: 'wiki.corp.example', address: '192.0.2.7' },
    ]
    for (const [name, servers] of vips) {
      const vip = await this.lan.host(1).sh(`dig +short ${name}`)
      lookups.push({ label: name, name, address: vip })
      // A name goes through the C library, and so through the client's own resolv.conf.
      calls.push(...[vip, name].map((address) => ({ label: name, address, port: 80, servers })))
    }
    return { calls, lookups }
  }

  #startClient(number: number, place: string, enter: readonly string[]): void {
    const inCgroup = ['sh', '-ec', `${ENTER_CGROUP}; exec "$@"`, 'sh']
    const command = [...inCgroup, ...enter, ...testbedCommand('chaos/client-main.ts')]
    const name = `${place}@${number}`
    const client = new SupervisedProcess(
      `client ${name}`,
      this.lan.host(number).systemd.spawn(command),
    )
    this.#clientProcesses.push(client)
    this.clients.add(name, client)
  }
}

/** Returns one line for each group of similar failures. */
function describeFailures(failures: readonly HostRequestFailure[]): readonly string[] {
  const groups = Map.groupBy(
    failures,
    ({ kind, host, label, cause }) => `${kind} from ${host} to ${label}: ${cause}`,
  )
  return [...groups].map(([text, group]) => {
    const seconds = group.map(({ startedMs }) => (startedMs / 1000).toFixed(3))
    return `${group.length} × ${text}, from ${seconds[0]} to ${seconds.at(-1)} s`
  })
}
