/**
 * The Docker step of `navstar setup`. It creates a Docker network for each overlay network, and
 * leaves a marker in the state directory with which the daemon keeps those networks up to date. The
 * marker also makes the daemon create them if Docker is installed or started later.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { fetchApi } from '../../api/client.ts'
import type { NetworkDetails, NetworksView } from '../../api/routes/networks.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { systemClock } from '../../base/clock.ts'
import { errorMessageOf, NavstarError, toNavstarError } from '../../base/errors.ts'
import { DOCKER_IPAM_SOCKET, dockerIpamDriverNameOf } from '../../cni/config.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { DOCKER_SOCKET, PODMAN_SOCKET } from '../../discovery/config.ts'
import {
  applyNetworkChange,
  dockerNetworksMarkerPath,
  type EngineSnapshot,
  isEngineDown,
  type NetworkChange,
  type OverlayBridge,
  planDockerNetworks,
  readEngine,
  readOverlayBridges,
  writeDockerNetworksMarker,
} from '../../discovery/discovery.ts'
import { parseCidr } from '../../model/cidr.ts'
import { parseNetworkNames } from './cni.ts'

/** How long the set-up waits for this node's subnets. */
const SUBNET_TIMEOUT_MS = 60_000
const RETRY_MS = 200
/** The daemon may create the same network at the same time, and Docker then rejects one request. */
const MAX_ATTEMPTS = 3

/**
 * Creates the Docker networks. Without `isWriting`, it only lists the changes.
 *
 * @returns the lines to print
 * @throws NavstarError `ADMIN_UNREACHABLE`, `DOCKER_NETWORK_FAILED`, `DOCKER_UNREACHABLE`
 */
export async function setUpDocker(
  config: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  const { docker, cni, api } = config
  if (docker === undefined) return []
  // A daemon that takes its options from flags is recognized by its socket.
  const ipamSocket = cni.dockerSocketPath ?? [DOCKER_IPAM_SOCKET].find((path) => existsSync(path))
  const podman = describePodman(docker)
  const { kind } = config.overlay.store ?? {}
  if (ipamSocket === undefined || kind === 'mesos') {
    const advice = `Docker: skipped. For containers on overlay networks, set docker-ipam-socket to ${DOCKER_IPAM_SOCKET}.`
    return [...(kind && kind !== 'mesos' && existsSync(docker) ? [advice] : []), ...podman]
  }
  const { state, overlay } = await fetchApi<StatusView>(api.listen, '/v1/navstar/status')
  if (overlay === undefined) return ['Docker: skipped, overlay-store is none.', ...podman]
  const driver = dockerIpamDriverNameOf(ipamSocket)
  try {
    const engine = await readDocker(docker)
    if (engine === undefined) return [describeAbsence(docker, isWriting), ...podman]
    const changes = isWriting
      ? await applyAll(config, engine, driver)
      : planDockerNetworks(engine, (await fetchBridges(config)) ?? [], driver)
    const lines = changes.map((change) => describeChange(change, isWriting))
    return [...(lines.length > 0 ? lines : ['Docker: no overlay network is known yet.']), ...podman]
  } finally {
    // After a failure, too, the daemon completes the set-up as soon as that is possible.
    if (isWriting) await writeDockerNetworksMarker(state.directory)
  }
}

/** Returns undefined if Docker is not running, or if the socket is Podman's. */
async function readDocker(socketPath: string): Promise<EngineSnapshot | undefined> {
  try {
    const engine = await readEngine(socketPath)
    return engine.facts.isPodman ? undefined : engine
  } catch (cause) {
    if (isEngineDown(cause)) return undefined
    const hint = 'Run this command as root, and check that `docker info` works.'
    throw new NavstarError('DOCKER_UNREACHABLE', { attempt: `read ${socketPath}`, cause, hint })
  }
}

function describeAbsence(socketPath: string, isWriting: boolean): string {
  const verb = isWriting ? 'creates' : 'would create'
  return `Docker: not installed or not running (${socketPath}). navstar ${verb} the Docker networks when Docker starts.`
}

function describePodman(dockerHost: string): readonly string[] {
  const isInstalled = dockerHost === DOCKER_SOCKET && existsSync('/usr/bin/podman')
  if (!isInstalled || existsSync(PODMAN_SOCKET)) return []
  return ['Podman: to give its containers VIPs, run: systemctl enable --now podman.socket']
}

/** Waits for this node's subnets, and applies the changes. Returns them. */
async function applyAll(
  config: DaemonConfig,
  first: EngineSnapshot,
  driver: string,
): Promise<readonly NetworkChange[]> {
  const bridges = await waitForBridges(config, first.connection.signal)
  for (let attempt = 1; ; attempt++) {
    const engine = (await readDocker(first.connection.socketPath)) ?? first
    const changes = planDockerNetworks(engine, bridges, driver)
    const errors: unknown[] = []
    for (const change of changes)
      await applyNetworkChange(engine, change).catch((error) => errors.push(error))
    if (errors.length === 0) return changes
    if (attempt === MAX_ATTEMPTS) throw errors[0]
    await systemClock.sleep(attempt * 500, { signal: engine.connection.signal })
  }
}

async function waitForBridges(
  config: DaemonConfig,
  signal: AbortSignal,
): Promise<readonly OverlayBridge[]> {
  const deadlineMs = systemClock.nowMs() + SUBNET_TIMEOUT_MS
  for (;;) {
    const bridges = await fetchBridges(config)
    const missing = bridges?.find(({ subnets, mtu }) => subnets.length === 0 || mtu === undefined)
    if (bridges !== undefined && missing === undefined) return bridges
    if (systemClock.nowMs() >= deadlineMs)
      throw new NavstarError('DOCKER_NETWORK_FAILED', {
        attempt: 'create the Docker networks',
        cause: missing
          ? `this node has no subnet of network ${missing.network} yet`
          : 'the daemon has not read the allocation store yet',
        hint: 'See navstar status. navstar creates the networks as soon as the node has its subnets.',
      })
    await systemClock.sleep(RETRY_MS, { signal })
  }
}

/** Returns undefined until the daemon has read the networks from the store. */
async function fetchBridges({ api }: DaemonConfig): Promise<readonly OverlayBridge[] | undefined> {
  const { isComplete, networks } = await fetchApi<NetworksView>(api.listen, '/v1/navstar/networks')
  if (!isComplete) return undefined
  const own = networks
    .flatMap(({ name }) => parseNetworkNames(name))
    .map(async (network) => {
      const path = `/v1/navstar/networks/show?name=${network}`
      const { nodes } = await fetchApi<NetworkDetails>(api.listen, path)
      const leases = nodes.find(({ isSelf }) => isSelf)?.leases ?? []
      const subnets = leases.map((lease) => lease.subnets.flatMap((text) => parseCidr(text) ?? []))
      return { network, subnets }
    })
  return readOverlayBridges(await Promise.all(own))
}

function describeChange(change: NetworkChange, isDone: boolean): string {
  const network = `network ${change.name}`
  switch (change.kind) {
    case 'keep':
      return `Docker: ${network} is in place.`
    case 'wait':
      return `Docker: would create ${network}, once this node has a subnet.`
    case 'skip':
      return `Docker: skipped ${network}. ${change.reason}.`
    case 'create':
      return `Docker: ${isDone ? 'created' : 'would create'} ${network} (${change.subnets.join(', ')}).`
    case 'replace':
      return `Docker: ${isDone ? 'replaced' : 'would replace'} ${network}, because ${change.reason}.`
    case 'remove':
      return `Docker: ${isDone ? 'removed' : 'would remove'} ${network}.`
    case 'conflict':
      return `warning: ${change.error.message}. ${change.error.hint}`
    default:
      return change satisfies never
  }
}

/**
 * Removes the marker and navstar's Docker networks. A network that cannot be removed causes only a
 * warning, so that it does not stop the removal of the package.
 */
export async function undoDocker(config: DaemonConfig): Promise<readonly string[]> {
  const { docker, api, gossip } = config
  const status = await fetchApi<StatusView>(api.listen, '/v1/navstar/status').catch(() => undefined)
  const marker = dockerNetworksMarkerPath(status?.state.directory ?? gossip.stateDirectory)
  const wasEnabled = existsSync(marker)
  if (wasEnabled) await rm(marker)
  const lines = wasEnabled ? [`removed ${marker}`] : []
  const engine = docker && (await readDocker(docker).catch(() => undefined))
  if (!engine) {
    const warning =
      'warning: Docker does not answer. If it has navstar’s networks, start it and run: docker network prune --filter label=navstar.managed'
    return wasEnabled ? [...lines, warning] : lines
  }
  for (const change of planDockerNetworks(engine, [], '')) {
    const line = await applyNetworkChange(engine, change).then(
      () => describeChange(change, true),
      (error) => `warning: ${errorMessageOf(error)}. ${toNavstarError(error, 'undo').hint}`,
    )
    lines.push(line)
  }
  return lines
}
