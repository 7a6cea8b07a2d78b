/** Waits until the cluster's hosts can start containers on new networks. */
import { systemClock } from '../base/clock.ts'
import { errorMessageOf, NavstarError } from '../base/errors.ts'
import { formatList } from '../base/text.ts'
import type { CniFilesView } from '../cni/cni.ts'
import type { DockerNetworksView } from '../discovery/discovery.ts'
import type { NodeRow, NodesView } from '../model/cluster-view.ts'
import { callDaemonApi, type ParsedArgs } from './command.ts'
import { withQuery } from './watch.ts'

export interface HostState {
  readonly host: string
  /** A host is `skipped` if waiting cannot help. It creates the networks once the cause is gone. */
  readonly state: 'ready' | 'skipped' | 'pending'
  readonly reason?: string
}

const TIMEOUT_MS = 60_000
const NO_DOCKER = 'Docker is not running'
const POLL_MS = 250
const CONCURRENCY = 16

/** Returns the state of each host once none is pending, or after a minute. */
export async function waitForHosts(
  args: ParsedArgs,
  networks: readonly string[],
  { isDockerOnly = false } = {},
): Promise<readonly HostState[]> {
  const { nodes } = await callDaemonApi<NodesView>(args, 'cluster/nodes')
  const deadlineMs = systemClock.nowMs() + TIMEOUT_MS
  const { signal } = new AbortController()
  const queue = nodes.filter(({ state }) => state !== 'left').values()
  const states: HostState[] = []
  const read = isDockerOnly ? readDockerState : readHost
  const work = async (): Promise<void> => {
    for (const node of queue) {
      let found = await read(args, node, networks)
      while (found.state === 'pending' && systemClock.nowMs() < deadlineMs) {
        await systemClock.sleep(POLL_MS, { signal })
        found = await read(args, node, networks)
      }
      states.push({ host: node.hostname ?? node.host, ...found })
    }
  }
  await Promise.all(Array.from({ length: CONCURRENCY }, work))
  return states.sort((left, right) => left.host.localeCompare(right.host))
}

/** Returns the lines that name the ready and the skipped hosts. */
export function describeHosts(hosts: readonly HostState[]): readonly string[] {
  return [
    ...describeGroups(hosts, 'ready').map((text) => `Ready: ${text}`),
    ...describeGroups(hosts, 'skipped').map((text) => `Skipped ${text}`),
  ]
}

/** @throws NavstarError `NETWORK_NOT_READY` */
export function assertNonePending(hosts: readonly HostState[]): void {
  const cause = describeGroups(hosts, 'pending').join('; ')
  if (cause !== '')
    throw new NavstarError('NETWORK_NOT_READY', { attempt: 'prepare all hosts', cause })
}

function describeGroups(hosts: readonly HostState[], state: HostState['state']): string[] {
  const matching = hosts.filter((each) => each.state === state)
  return [...Map.groupBy(matching, ({ reason }) => reason)].map(([reason, all]) => {
    const names = all.map(({ host }) => host)
    return [formatList(names, 8), reason].filter(Boolean).join(': ')
  })
}

/** A host with Mesos or Nomad needs no Docker. */
async function readHost(
  args: ParsedArgs,
  node: NodeRow,
  networks: readonly string[],
): Promise<Omit<HostState, 'host'>> {
  const docker = await readDockerState(args, node, networks)
  if (node.state !== 'alive' || docker.state === 'pending') return docker
  const path = withQuery('cni', { node: node.isSelf ? undefined : node.host })
  const view = await callDaemonApi<CniFilesView>(args, path).catch(errorMessageOf)
  if (typeof view === 'string') return { state: 'skipped', reason: view }
  for (const { runtime, names, outdated } of view.runtimes) {
    const missing = networks.find((name) => !names.includes(name))
    if (missing) return { state: 'pending', reason: `${runtime} has no network ${missing}` }
    if (outdated.length > 0) return { state: 'pending', reason: `${outdated[0]} is outdated` }
  }
  const advice = view.runtimes.find((each) => each.advice)?.advice
  if (advice) return { state: 'skipped', reason: advice }
  return view.runtimes.length > 0 && docker.reason === NO_DOCKER ? { state: 'ready' } : docker
}

async function readDockerState(
  args: ParsedArgs,
  node: NodeRow,
  networks: readonly string[],
): Promise<Omit<HostState, 'host'>> {
  if (node.state !== 'alive') return { state: 'skipped', reason: 'its daemon does not respond' }
  const path = withQuery('docker/networks', { node: node.isSelf ? undefined : node.host })
  const view = await callDaemonApi<DockerNetworksView>(args, path).catch(errorMessageOf)
  if (typeof view === 'string') return { state: 'skipped', reason: view }
  if (!view.isDockerRunning) return { state: 'skipped', reason: NO_DOCKER }
  if (!view.isEnabled) return { state: 'skipped', reason: 'run navstar setup --yes there' }
  for (const name of networks) {
    const change = view.changes?.find((each) => each.name === name)
    if (change?.kind === 'keep') continue
    if (change?.kind === 'skip') return { state: 'skipped', reason: change.reason }
    if (change && 'reason' in change) return { state: 'pending', reason: change.reason }
    const lacking = change?.kind === 'wait' ? 'subnet of' : 'Docker network'
    return { state: 'pending', reason: `it has no ${lacking} ${name}` }
  }
  return { state: 'ready' }
}
