/**
 * The Docker step of `navstar setup`. It makes the daemon create a Docker network for each overlay
 * network and keep it up to date, also if Docker is installed or started later.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import * as v from 'valibot'
import { DAEMON_UNAVAILABLE, fetchApi } from '../../api/client.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { systemClock } from '../../base/clock.ts'
import { errorMessageOf, ignoreError, NavstarError, toNavstarError } from '../../base/errors.ts'
import { replaceFile, tryReadTextSync } from '../../base/files.ts'
import { parseJson } from '../../base/schema.ts'
import { encodeState, openStateFile } from '../../base/state-files.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { DOCKER_SOCKET, PODMAN_SOCKET } from '../../discovery/config.ts'
import {
  applyNetworkChange,
  changeEndpoint,
  type DockerNetworksView,
  dockerNetworksMarkerPath,
  isOwn,
  listOwnEndpoints,
  type NetworkChange,
  planDockerNetworks,
  readDocker,
  toConflictError,
} from '../../discovery/discovery.ts'
import { callDaemonApi, type ParsedArgs, printErrors, SETUP_API_OPTIONS } from '../command.ts'

/** How long the set-up waits for this node's subnets. */
const SUBNET_TIMEOUT_MS = 60_000
const RETRY_MS = 200

/**
 * Creates the Docker networks. Without `isWriting`, it only lists the changes.
 *
 * @returns the lines to print
 * @throws NavstarError `ADMIN_UNREACHABLE`, `DOCKER_NETWORK_FAILED`, `DOCKER_UNREACHABLE`
 */
export async function setUpDocker(
  args: ParsedArgs,
  { docker, api, overlay: { store } }: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  if (docker === undefined) return []
  const podman = describePodman(docker)
  if (store?.kind === 'mesos') return podman
  // The daemon may take its options from flags.
  const status = fetchApi<StatusView>(api.listen, '/v1/navstar/status', SETUP_API_OPTIONS)
  const { overlay } =
    (await (store ? status : status.catch(ignoreError(...DAEMON_UNAVAILABLE)))) ?? {}
  if (overlay === undefined) return podman
  const { isDockerRunning, changes = [] } = isWriting
    ? await enableDocker(args)
    : await callDaemonApi<DockerNetworksView>(args, 'docker/networks')
  if (!isDockerRunning) return [describeAbsence(docker, isWriting), ...podman]
  const lines = changes.map((change) => describeChange(change, isWriting))
  return [...(lines.length > 0 ? lines : ['Docker: no overlay network is known yet.']), ...podman]
}

/** Repeats the request until this node has its subnets. Returns the first change of each network. */
async function enableDocker(args: ParsedArgs): Promise<DockerNetworksView> {
  const deadlineMs = systemClock.nowMs() + SUBNET_TIMEOUT_MS
  const request = { body: {}, timeoutMs: 2 * SUBNET_TIMEOUT_MS }
  const done = new Map<string, NetworkChange>()
  for (;;) {
    const view = await callDaemonApi<DockerNetworksView>(args, 'docker/networks', request)
    const missing = view.changes?.find(({ kind }) => kind === 'wait')
    const ended = view.changes?.filter(({ kind, name }) => kind !== 'wait' && !done.has(name))
    for (const change of ended ?? []) done.set(change.name, change)
    if (!view.isDockerRunning || (view.changes && !missing))
      return { ...view, changes: [...done.values()] }
    if (systemClock.nowMs() >= deadlineMs)
      throw new NavstarError('DOCKER_NETWORK_FAILED', {
        attempt: 'create the Docker networks',
        cause: missing
          ? `this node has no subnet of network ${missing.name} yet`
          : 'the daemon has not read the allocation store yet',
        hint: 'See navstar status. navstar creates the networks as soon as the node has its subnets.',
      })
    await systemClock.sleep(RETRY_MS, { signal: new AbortController().signal })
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
    case 'conflict': {
      const { message, hint } = toConflictError(change)
      return `warning: ${message}. ${hint}`
    }
    default:
      return change satisfies never
  }
}

/**
 * Removes the marker and navstar's Docker networks. A network that cannot be removed causes only a
 * warning, so that it does not stop the removal of the package.
 */
export async function undoDocker(
  config: DaemonConfig,
  mayDisconnect: boolean,
): Promise<{ readonly lines: readonly string[]; readonly hasNetworks: boolean }> {
  const { docker, api, gossip } = config
  const status = await fetchApi<StatusView>(api.listen, '/v1/navstar/status').catch(
    ignoreError(...DAEMON_UNAVAILABLE),
  )
  const marker = dockerNetworksMarkerPath(status?.state.directory ?? gossip.stateDirectory)
  const wasEnabled = existsSync(marker)
  if (wasEnabled) await rm(marker)
  const lines = wasEnabled ? [`removed ${marker}`] : []
  const engine = docker && (await readDocker(docker).catch(ignoreError('DOCKER_UNREACHABLE')))
  if (!engine) {
    const warning =
      'warning: Docker does not answer. If it has navstar’s networks, start it and run: docker network prune --filter label=navstar.managed'
    return {
      lines: wasEnabled ? [...lines, warning] : lines,
      hasNetworks: docker !== undefined && hasDockerRun(),
    }
  }
  let hasNetworks = false
  const warn = (error: unknown): void => {
    hasNetworks = true
    lines.push(`warning: ${errorMessageOf(error)}. ${toNavstarError(error, 'undo').hint}`)
  }
  const names = mayDisconnect ? await disconnectContainers(config, true).catch(warn) : []
  for (const name of names ?? []) lines.push(`Docker: disconnected container ${name}.`)
  for (const change of planDockerNetworks(engine, []))
    await applyNetworkChange(engine, change).then(
      () => lines.push(describeChange(change, true)),
      warn,
    )
  return { lines, hasNetworks }
}

/** True if Docker has ever run on this host, and so may have stored networks. */
function hasDockerRun(): boolean {
  const schema = v.object({ 'data-root': v.string() })
  const configured = parseJson(schema, tryReadTextSync('/etc/docker/daemon.json'))?.['data-root']
  const paths = [`${configured ?? '/var/lib/docker'}/network`, '/run/docker', '/var/snap/docker']
  return paths.some(existsSync)
}

const DISCONNECTED_FILE = 'disconnected-containers.json'

const endpointsSchema = v.array(
  v.object({ network: v.string(), id: v.string(), name: v.string(), settings: v.unknown() }),
)

/**
 * Disconnects the running containers from navstar's networks, which Docker could otherwise not remove,
 * and saves their endpoints. Returns their names. Without `isWriting`, it only lists them.
 */
export async function disconnectContainers(
  { docker, gossip }: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  const engine = docker && (await readDocker(docker).catch(ignoreError('DOCKER_UNREACHABLE')))
  const endpoints = engine ? await listOwnEndpoints(engine) : []
  if (engine && isWriting && endpoints.length > 0) {
    const file = openStateFile(gossip, DISCONNECTED_FILE, endpointsSchema)
    const all = [...(file.take() ?? []), ...endpoints]
    await replaceFile(file.path, encodeState(DISCONNECTED_FILE, all))
    for (const each of endpoints) await changeEndpoint(engine.connection, 'disconnect', each)
  }
  return [...new Set(endpoints.map(({ name }) => name))]
}

/** Reverts {@link disconnectContainers} for the networks that exist again. Returns the exit code. */
export async function reconnectContainers({ docker, gossip }: DaemonConfig): Promise<number> {
  const file = openStateFile(gossip, DISCONNECTED_FILE, endpointsSchema)
  const engine = file.status === 'valid' && docker && (await readDocker(docker))
  if (!engine) return 0
  // A host that has no networks yet keeps the list for its next join.
  if (!engine.networks.some(isOwn)) return 0
  const connected = (await listOwnEndpoints(engine)).map(({ network, id }) => network + id)
  const failures: NavstarError[] = []
  for (const endpoint of file.take() ?? []) {
    const { network, id, name } = endpoint
    if (connected.includes(network + id)) continue
    try {
      const isFound = await changeEndpoint(engine.connection, 'connect', endpoint)
      const outcome = isFound ? 'is back on' : 'is gone, or has lost'
      console.log(`Docker: container ${name} ${outcome} network ${network}.`)
      connected.push(network + id)
    } catch (cause) {
      const [attempt, hint] = [
        `reconnect ${name}`,
        `Run: docker network connect ${network} ${name}`,
      ]
      failures.push(new NavstarError('DOCKER_NETWORK_FAILED', { attempt, cause, hint }))
    }
  }
  await rm(file.path)
  return printErrors(failures)
}
