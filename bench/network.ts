/** The benchmark network: one server namespace, and client namespaces with a veth pair each. */
import { mkdir } from 'node:fs/promises'
import { execCommand } from '../src/base/exec.ts'
import type { Ip } from '../src/model/ip.ts'
import { addNamespaces, ipBatch } from '../testbed/network/ip-command.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'

/** Returns the addresses at both ends of a client's link. */
export function linkAddresses(number: number): { readonly client: Ip; readonly server: Ip } {
  return { client: `10.200.${number}.2` as Ip, server: `10.200.${number}.1` as Ip }
}

/** Creates an empty namespace and the host's cgroup. */
export async function addNamespace(host: HostSandbox): Promise<void> {
  await mkdir(host.cgroup, { recursive: true })
  await addNamespaces(host.namespace)
}

/** Creates a client's namespace and its link to the server. */
export async function addClient(
  client: HostSandbox,
  server: HostSandbox,
  number: number,
): Promise<void> {
  await addNamespace(client)
  const addresses = linkAddresses(number)
  await ipBatch([
    `link add name eth0 netns ${client.namespace} type veth peer name c${number} netns ${server.namespace}`,
  ])
  await ipIn(server, [
    `address add ${addresses.server}/24 dev c${number}`,
    `link set c${number} up`,
  ])
  await ipIn(client, [`address add ${addresses.client}/24 dev eth0`, 'link set eth0 up'])
  // A new namespace inherits this setting, and the eBPF dataplane enables conntrack if it is on.
  await inNamespace(client, 'echo 0 > /proc/sys/net/ipv4/ip_forward')
  // Use the whole port range, so that no source port is reused within one run.
  await inNamespace(client, 'echo 1024 65535 > /proc/sys/net/ipv4/ip_local_port_range')
}

/**
 * Makes conntrack expire closed connections after 10 s instead of 120 s. Otherwise the workloads
 * would overflow its table on every path.
 */
export async function shortenConntrackMemory(client: HostSandbox): Promise<void> {
  const name = 'nf_conntrack_tcp_timeout_time_wait'
  await inNamespace(client, `echo 10 > /proc/sys/net/netfilter/${name}`)
}

/** Runs a shell command in the host's namespace. */
export async function inNamespace(host: HostSandbox, line: string): Promise<string> {
  return execCommand('nsenter', [`--net=${host.namespacePath}`, 'sh', '-c', line])
}

async function ipIn(host: HostSandbox, lines: readonly string[]): Promise<void> {
  await execCommand('ip', ['-n', host.namespace, '-batch', '-'], `${lines.join('\n')}\n`)
}
