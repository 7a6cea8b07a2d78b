/** Demo scenario: containers on two overlay networks, one of which is isolated. */
import type { StatusView } from '../../src/api/routes/status-view.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { OVERLAY_PORT } from '../host/host-overlay.ts'
import { type CheckFailure, formatCounts, type ScenarioContext } from './scenario.ts'

const OPEN = 'dcos'
const ISOLATED = 'blue'
const REQUESTS_PER_TARGET = 10
const VIP = 'http://api.marathon.l4lb.thisdcos.directory/'

/** Adds an isolated container to every host, next to that of the story, and checks connectivity. */
export async function showOverlay({
  cluster,
  first,
  print,
}: ScenarioContext): Promise<CheckFailure[]> {
  const hosts = cluster.running
  await Promise.all(hosts.map((host) => host.overlay.attach(ISOLATED, [])))
  const addresses = hosts.map((host) => `${host.name} ${host.overlay.containerIn(OPEN).address}`)
  print(`each host has a container in network ${OPEN} and one in ${ISOLATED}, which is isolated:`)
  print(`  ${OPEN}: ${addresses.join(', ')}`)
  const { store } =
    (JSON.parse(await first.waitFor('/v1/navstar/status')) as StatusView).overlay ?? {}
  print(
    `  their subnets come from the embedded store at ${store?.location}; see navstar cluster store show`,
  )
  const within = await reach(first, OPEN, urlsOf(hosts, OPEN))
  const isolated = await reach(first, ISOLATED, urlsOf(hosts, ISOLATED))
  const across = await reach(first, ISOLATED, urlsOf(hosts, OPEN))
  const byName = await reach(first, OPEN, [VIP])
  print(`  from ${first.name}, ${OPEN} to ${OPEN}: ${within.text}; by VIP api: ${byName.text}`)
  print(`  ${ISOLATED} to ${ISOLATED}: ${isolated.text}; ${ISOLATED} to ${OPEN}: ${across.text}`)
  const { fastPath } =
    (JSON.parse(await first.waitFor('/v1/navstar/status')) as StatusView).overlay ?? {}
  print(`  the eBPF fast path between these containers is ${fastPath?.state ?? 'off'}`)
  return [
    within.failed + isolated.failed + byName.failed > 0
      ? 'MISSED: containers of one network should reach each other'
      : undefined,
    across.answered > 0 ? 'MISSED: traffic left an isolated network' : undefined,
  ]
}

function urlsOf(hosts: readonly ClusterHost[], network: string): string[] {
  return hosts.map((host) => `http://${host.overlay.containerIn(network).address}:${OVERLAY_PORT}/`)
}

/** Sends requests from the host's container in a network. */
async function reach(host: ClusterHost, network: string, urls: readonly string[]) {
  const count = REQUESTS_PER_TARGET * urls.length
  const { spread, failures } = await host.overlay.sendRequests(network, count, urls)
  const answered = Object.values(spread).reduce((sum, each) => sum + each, 0)
  const failed = count - answered
  const reasons = failed === 0 ? '' : ` (${formatCounts(Object.entries(failures))})`
  return { answered, failed, text: `${answered} of ${count} answered${reasons}` }
}
