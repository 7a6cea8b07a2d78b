/** Generates light background traffic, so that the UI's charts have data. */
import type { ChildProcess } from 'node:child_process'
import { clearInterval, setInterval } from 'node:timers'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { spawnOnHost, testbedCommand } from '../host/host-process.ts'

const CLIENT_HOSTS = 3
const RESTART_MS = 5_000

/** Starts a client in one of the host's containers. It exits with its host. */
export function startCalls(
  host: Pick<ClusterHost, 'sandbox'>,
  namespace: string,
  services: readonly string[],
): ChildProcess {
  const program = testbedCommand('ui/traffic-main.ts', ...services)
  return spawnOnHost(host.sandbox, program, { namespace, isClient: true, stdio: 'ignore' })
}

/**
 * Keeps a client running on each of the first hosts while that host is powered on. `close` stops
 * restarting clients; running ones exit with their hosts.
 *
 * @param services names of VIPs with port 80, the busiest first, e.g. `web`
 */
export function startBackgroundTraffic(
  cluster: Cluster,
  services: readonly string[],
): { close(): void } {
  const program = testbedCommand('ui/traffic-main.ts', ...services)
  const visiting = new Set<ClusterHost>()
  const startMissing = () => {
    for (const host of cluster.hosts.slice(0, CLIENT_HOSTS)) {
      if (!host.isPoweredOn || visiting.has(host)) continue
      visiting.add(host)
      const client = spawnOnHost(host.sandbox, program, { isClient: true, stdio: 'ignore' })
      client.once('exit', () => visiting.delete(host))
    }
  }
  startMissing()
  const timer = setInterval(startMissing, RESTART_MS).unref()
  return { close: () => clearInterval(timer) }
}
