/**
 * Two hosts that are set up like DC/OS agents: a real Mesos, a real Docker with its firewall rules,
 * the bridge network `mesos-bridge` and the default overlay networks. Unlike DC/OS, they have no
 * firewall rule that accepts all forwarded traffic.
 */
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'vitest'
import { dockerNetworksMarkerPath } from '../../../src/discovery/discovery.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../testbed/host/host-process.ts'
import { startMesos } from '../../../testbed/mesos/proxy.ts'
import { addFabric } from '../../../testbed/network/fabric.ts'
import type { Sandbox } from '../../../testbed/sandbox/layout.ts'
import { docker, startDockerd } from '../docker/dockerd.ts'

export const SOON = { timeout: 60_000, interval: 200 }

export interface Agent {
  readonly host: ClusterHost
  /** Starts the daemon, after stopping it if it runs. */
  restartDaemon(dataplane: 'ebpf' | 'nftables'): Promise<void>
}

/** Returns the name of the cgroup in which a host's Mesos puts its containers. */
export function mesosCgroupOf({ id }: Sandbox, number: number): string {
  return `navstar-test-${id}-${number}`
}

/** Starts both hosts, with daemons on the dataplane `nftables`. */
export async function openAgents(sandbox: Sandbox): Promise<readonly [Agent, Agent]> {
  await addFabric(sandbox)
  await createKeyFile(join(sandbox.stateDirectory, 'cluster.key'))
  return await Promise.all([openAgent(sandbox, 1), openAgent(sandbox, 2)])
}

async function openAgent(sandbox: Sandbox, number: number): Promise<Agent> {
  const mesosDirectory = join(sandbox.stateDirectory, `mesos${number}`)
  const dockerDirectory = join(sandbox.stateDirectory, `docker${number}`)
  const { cgroup } = sandbox.host(`h${number}`)
  await mkdir(cgroup, { recursive: true })
  const mesos = await startMesos(sandbox, [
    // The tasks must be in the host's cgroup, to which the socket hooks are attached.
    ...['sh', '-c', `echo $$ > ${cgroup}/cgroup.procs && exec "$@"`, 'sh'],
    ...[process.execPath, join(import.meta.dirname, 'main.ts'), mesosDirectory],
    ...[mesosCgroupOf(sandbox, number), join(dockerDirectory, 'docker.sock')],
  ])
  const host = new ClusterHost(sandbox, { number, mesos, containers: 0, dataplane: 'nftables' })
  await host.create()
  await startDockerd(host.sandbox, dockerDirectory)
  // Docker sets this policy only if it is the program that enables forwarding.
  await host.run(['iptables', '-P', 'FORWARD', 'DROP'])
  await host.startAgent()
  const cniSocket = ['--cni-socket', join(sandbox.stateDirectory, `${host.name}.cni.sock`)]
  const restartDaemon = async (dataplane: string): Promise<void> => {
    await host.killDaemon('SIGTERM')
    await host.startDaemon(
      ...['--dataplane', dataplane, '--ip', host.ip, '--cluster-id', sandbox.id, ...cniSocket],
      ...['--gossip-key-file', join(sandbox.stateDirectory, 'cluster.key')],
      ...['--gossip-seed', '10.99.0.1,10.99.0.2', '--mesos-poll-interval-ms', '500'],
      ...['--overlay-store', join(sandbox.stateDirectory, 'claims.db')],
      ...['--docker-host', join(dockerDirectory, 'docker.sock')],
    )
    await host.waitFor('/readyz')
  }
  await restartDaemon('nftables')
  await host.run(
    navstarCommand(
      ...['host', 'cni', 'install', '--state-directory', host.statePath, ...cniSocket],
      ...['--config-directory', join(mesosDirectory, 'cni')],
      ...['--binary-directory', join(mesosDirectory, 'bin')],
    ),
  )
  await installMesosBridge(mesosDirectory)
  await writeFile(dockerNetworksMarkerPath(host.statePath), '')
  const listNetworks = () => docker(dockerDirectory, 'network', 'ls', '--format', '{{.Name}}')
  await expect.poll(listNetworks, SOON).toMatch(/dcos\ndcos6/)
  return { host, restartDaemon }
}

/** **Source:** dcos `gen/dcos-config.yaml` (`ucr-default-bridge.cni`) */
async function installMesosBridge(directory: string): Promise<void> {
  const ipam = {
    type: 'host-local',
    subnet: '172.31.254.0/24',
    routes: [{ dst: '0.0.0.0/0' }],
    dataDir: join(directory, 'ipam'),
  }
  const options = { isGateway: true, ipMasq: true, hairpinMode: true }
  const delegate = { type: 'bridge', bridge: 'ucr-br0', ...options, ipam }
  const type = 'mesos-cni-port-mapper'
  const network = { name: 'mesos-bridge', type, chain: 'UCR-DEFAULT-BRIDGE', delegate }
  await writeFile(join(directory, 'cni/mesos-bridge.conf'), JSON.stringify(network))
  const program = `${process.execPath} ${join(import.meta.dirname, 'port-mapper-main.ts')}`
  const script = `#!/bin/sh\nCNI_PATH=/usr/lib/cni PATH=/usr/sbin:/usr/bin exec ${program}\n`
  await writeFile(join(directory, 'bin', type), script, { mode: 0o755 })
}
