import { readdir } from 'node:fs/promises'
import { fileURLToPath } from 'node:url'
import { afterAll, expect, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { RETURN_SETS } from '../../../src/l4lb/dataplane/return-path.ts'
import type { SimulatedTask } from '../../../testbed/mesos/task.ts'
import { requireFeature } from '../../feature.ts'
import { openCluster, type TestCluster } from './cluster.ts'

const VIPS = 500
const BACKENDS = 3
/** Allows half a KiB per VIP over two rounds. */
const LEAK_MIB = 0.5

let cluster: TestCluster | undefined
afterAll(() => cluster?.close())

test.for(['ebpf', 'nftables'] as const)(
  `a daemon with dataplane %s adds and removes ${VIPS} VIPs × ${BACKENDS} backends without a leak`,
  async (dataplane, ctx) => {
    for (const feature of ['root', dataplane] as const) await requireFeature(ctx, feature)
    cluster ??= await openCluster({ containers: 0, dataplane })
    const { host } = cluster
    if (host.daemonPid === undefined) await host.startDaemon()
    else await host.setDataplane(dataplane)
    await serveAndForget(cluster) // Fills caches and pools.
    await serveAndForget(cluster)
    const before = await resourcesOf(cluster, dataplane)
    await serveAndForget(cluster)
    await serveAndForget(cluster)
    const after = await resourcesOf(cluster, dataplane)
    expect(after.kernelObjects).toBe(0)
    // The descriptor of a connection that has just closed may still be open.
    const descriptors = () => descriptorsOf({ host })
    await expect.poll(descriptors, { timeout: 5_000 }).toBeLessThanOrEqual(before.descriptors)
    expect(after.liveMiB).toBeLessThan(before.liveMiB + LEAK_MIB)
  },
)

const heapProgram = fileURLToPath(new URL('heap-main.ts', import.meta.url))

interface Resources {
  readonly descriptors: number
  /** The number of BPF map entries or nftables set elements for services. */
  readonly kernelObjects: number
  /** Live objects after a garbage collection. */
  readonly liveMiB: number
}

async function serveAndForget(cluster: TestCluster): Promise<void> {
  const ids = await addTasks(cluster)
  await cluster.host.waitFor('/metrics', isServing(VIPS))
  await Promise.all(ids.map((taskId) => cluster.mesos.kill(taskId)))
  await cluster.host.waitFor('/metrics', isServing(0))
  await cluster.untilSync(({ isInSync }) => isInSync)
}

async function addTasks({ host }: TestCluster): Promise<string[]> {
  const tasks = Array.from({ length: VIPS }, (_, vip): SimulatedTask => {
    const addresses = Array.from(
      { length: BACKENDS },
      (_each, index) => `172.20.${vip >> 4}.${(vip & 15) * 16 + index}`,
    )
    const ports = [{ port: 8080, vips: [`/app-${vip}:80`] }]
    return { name: `app-${vip}`, network: 'container', addresses, ports }
  })
  const started = await Promise.all(tasks.map((task) => host.launch(task)))
  return started.map(({ taskId }) => taskId)
}

/** The zone has the apex, each VIP's name, which outlives its tasks, and a name for each served port. */
function isServing(count: number): (metrics: string) => boolean {
  const names = `navstar_dns_zone_names{zone="l4lb.thisdcos.directory"} ${1 + VIPS + count}`
  return (metrics) =>
    metrics.includes(`\nnavstar_l4lb_vips ${count}\n`) && metrics.includes(`\n${names}\n`)
}

async function resourcesOf({ host }: TestCluster, dataplane: string): Promise<Resources> {
  // This opens the inspector, which also uses file descriptors.
  const liveBytes = await host.run([process.execPath, heapProgram, String(host.daemonPid)])
  return {
    liveMiB: Number(liveBytes) / 2 ** 20,
    descriptors: await descriptorsOf({ host }),
    kernelObjects:
      dataplane === 'ebpf'
        ? await bpfEntries(host.sandbox.pinDirectory)
        : await elements(host.sandbox.namespace),
  }
}

async function descriptorsOf({ host }: Pick<TestCluster, 'host'>): Promise<number> {
  return (await readdir(`/proc/${host.daemonPid}/fd`)).length
}

async function bpfEntries(pinDirectory: string): Promise<number> {
  let count = 0
  for (const map of ['vips', 'slots', 'members']) {
    const pin = `${pinDirectory}/${LAYOUT_VERSION}/${map}`
    const dump = await execCommand('bpftool', ['-j', 'map', 'dump', 'pinned', pin])
    count += (JSON.parse(dump) as unknown[]).length
  }
  return count
}

async function elements(namespace: string): Promise<number> {
  const list = ['nft', '-j', 'list', 'table', 'inet', 'navstar']
  const text = await execCommand('ip', ['netns', 'exec', namespace, ...list])
  const { nftables } = JSON.parse(text) as {
    nftables: {
      map?: { name: string; elem?: unknown[] }
      set?: { name: string; elem?: unknown[] }
    }[]
  }
  const hostSets = [...Object.keys(RETURN_SETS), 'ranges4', 'ranges6', 'fingerprint']
  return nftables.flatMap(({ map, set }) =>
    hostSets.includes((map ?? set)?.name ?? '') ? [] : (map?.elem ?? set?.elem ?? []),
  ).length
}
