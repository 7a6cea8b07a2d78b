/** Restarts a daemon with other values of the option `dataplane`. The case with IPVS runs in a guest. */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { expect, it } from 'vitest'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { requireFeature } from '../../feature.ts'
import { openCluster, startBackends } from './cluster.ts'

/** The host forwards, so `ebpf` has the nftables table too. */
const OBJECTS = {
  ebpf: ['pins', 'proto 117', 'table inet navstar'],
  nftables: ['proto 117', 'table inet navstar'],
  ipvs: ['TCP', 'proto 118', 'table inet navstar-ipvs'],
}

it.for([{ order: ['ebpf', 'nftables', 'ebpf'] }, { order: ['ebpf', 'ipvs', 'nftables'] }] as const)(
  'each of $order removes its predecessor, serves, and watches its table',
  { timeout: 900_000 },
  async ({ order }, ctx) => {
    for (const feature of ['root', ...order] as const) await requireFeature(ctx, feature)
    const [first, ...others] = order
    const cluster = await openCluster({ containers: 1, dataplane: first })
    ctx.onTestFinished(cluster.close)
    const { host } = cluster
    const url = `http://${await startBackends(cluster, 1)}/`
    for (const dataplane of others) {
      await host.setDataplane(dataplane)
      await expect.poll(() => listObjects(host), { timeout: 30_000 }).toEqual(OBJECTS[dataplane])
      expect((await host.sendRequests(5, [url])).spread).toEqual({ 'h1-web-1': 5 })
      // The repair must follow the kernel's notification, and not wait for a poll.
      const { length } = await readFile(host.logPath, 'utf8')
      await host.run(['nft', 'flush', 'ruleset'])
      const readLog = async () => (await readFile(host.logPath, 'utf8')).slice(length)
      await expect.poll(readLog, { timeout: 30_000 }).toMatch(/"found":"nftables navstar(-ipvs)?"/)
    }
  },
)

async function listObjects(host: ClusterHost): Promise<readonly string[]> {
  const state = await host.run([
    'sh',
    '-c',
    'cat /proc/net/ip_vs; ip route show table all; nft list tables',
  ])
  const found = new Set(state.match(/^TCP|proto 11[78]|^table inet navstar(-ipvs)?$/gm))
  return [...(existsSync(host.sandbox.pinDirectory) ? ['pins'] : []), ...found]
}
