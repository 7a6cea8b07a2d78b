/**
 * Hosts for the overlay's tests: namespaces on one bridge. Each can have containers on the
 * bridges that the VXLAN reconciler creates.
 *
 * ```
 *  fabric: br0 ── eth0 host 1 (10.99.0.1, fd99::1) ── vtep1024, m-dcos (9.0.1.1) ── containers 9.0.1.2 …
 *           └──── eth0 host 2 (10.99.0.2, fd99::2) ── …
 * ```
 */
import { existsSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { execCommand } from '../../../../src/base/exec.ts'
import type { AttachedAddress } from '../../../../src/model/attachment.ts'
import type { Ip } from '../../../../src/model/ip.ts'
import { hostAddresses } from '../../../../testbed/network/addresses.ts'
import { addBridgedNamespace, addContainer } from '../../../../testbed/network/bridged-namespace.ts'
import {
  addNamespaces,
  ipIn,
  removeNamespaces,
  setSysctls,
} from '../../../../testbed/network/ip-command.ts'

/** A container's network namespace and addresses. */
interface Container {
  /** The path of the namespace. */
  readonly namespace: string
  readonly addresses: readonly Ip[]
}

/** The underlay of a test. */
export interface Fabric {
  /** Adds a host and returns the path of its namespace. */
  addHost(number: number): Promise<string>
  hostName(number: number): string
  /** Attaches a container to a host's bridge, as a runtime would. */
  addContainer(
    host: number,
    bridge: string,
    addresses: readonly AttachedAddress[],
  ): Promise<Container>
  /** Runs a command on a host and returns its output. */
  on(host: number, ...command: readonly string[]): Promise<string>
  close(): Promise<void>
}

const PREFIX = 'nsv-tun-'
let count = 0

/**
 * Creates an empty underlay, after removing namespaces left by crashed tests.
 *
 * @param mtu the MTU of its links
 * @param names the prefix of its namespace names
 */
export async function openFabric(mtu = 1500, names = `${PREFIX}${process.pid}-`): Promise<Fabric> {
  await removeOrphans(PREFIX)
  const prefix = `${names}${count++}`
  const fabric = `${prefix}-f`
  const made = [fabric]
  const hostName = (number: number) => `${prefix}-h${number}`
  await addNamespaces(fabric)
  await setSysctls(fabric)
  await ipIn(fabric, [`link add name br0 mtu ${mtu} type bridge`, 'link set br0 up'])
  return {
    hostName,
    addHost: async (number) => {
      const namespace = hostName(number)
      made.push(namespace)
      const { ip, ip6 } = hostAddresses(number)
      const addresses = [`${ip}/24`, `${ip6}/64`]
      await addBridgedNamespace({
        namespace,
        bridge: [fabric, 'br0'],
        port: `h${number}`,
        addresses,
        mtu,
      })
      return `/run/netns/${namespace}`
    },
    addContainer: async (host, bridge, addresses) => {
      const outer = hostName(host)
      const port = `c${made.length}`
      const namespace = `${outer}${port}`
      made.push(namespace)
      const shown = await execCommand('ip', ['-n', outer, '-j', 'link', 'show', bridge])
      const [{ mtu: most }] = JSON.parse(shown)
      await addContainer({
        namespace,
        port,
        bridge: [outer, bridge],
        mtu: most,
        addresses: addresses.map(({ address, prefixLength }) => `${address}/${prefixLength}`),
        gateways: addresses.map(({ gateway }) => gateway),
      })
      return {
        namespace: `/run/netns/${namespace}`,
        addresses: addresses.map(({ address }) => address),
      }
    },
    on: (host, ...command) =>
      execCommand('nsenter', [`--net=/run/netns/${hostName(host)}`, ...command]),
    close: () => removeNamespaces(made),
  }
}

/**
 * Removes the namespaces whose name is the prefix followed by the PID of a process that has exited.
 */
export async function removeOrphans(prefix: string): Promise<void> {
  const names = await readdir('/run/netns').catch(() => [])
  const isOrphan = (name: string) => {
    const pid = new RegExp(`^${prefix}(\\d+)-`).exec(name)?.[1]
    return pid !== undefined && !existsSync(`/proc/${pid}`)
  }
  await removeNamespaces(names.filter(isOrphan))
}
