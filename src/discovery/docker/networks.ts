/**
 * Plans and applies the Docker networks through which containers join overlay networks. Such a
 * network has its overlay network's name, and uses the bridge that navstar has created. Docker assigns
 * the addresses itself, so that containers start while the daemon is down (ADR 33).
 *
 * Docker cannot change a network, so one with an outdated subnet, MTU or option is replaced, once no
 * container uses it. Only networks with navstar's label are ever replaced or removed.
 */
import { NavstarError } from '../../base/errors.ts'
import { type Cidr, cidrContains, formatCidr, parseCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint } from '../../model/ip.ts'
import { bridgeNameOf, dockerRangeOf, type NetworkName } from '../../model/network.ts'
import {
  createNetwork,
  type DockerNetwork,
  type EngineFacts,
  inspectNetwork,
  isEngineDown,
  listNetworks,
  readEndpointSettings,
  readEngineFacts,
  reconnectStoppedContainers,
  removeNetwork,
} from './api.ts'
import { BRIDGE_OPTION, PROJECT_LABEL } from './container.ts'
import type { EngineSnapshot } from './engine.ts'

const OWNER_LABEL = 'navstar.managed'
/**
 * Encryption lowers the tunnel's MTU by up to this much. The containers that already run adapt by path MTU
 * discovery, so their network is replaced only once it is idle.
 */
const MTU_TOLERANCE = 95
const MTU_OPTION = 'com.docker.network.driver.mtu'
const GATEWAY_MODE_OPTION = 'com.docker.network.bridge.gateway_mode_ipv'
/** From this version on, Docker drops packets from other links to a container's own address. */
const FIRST_FILTERING_VERSION = 28

/** This node's part of an overlay network. */
export interface OverlayBridge {
  readonly network: NetworkName
  /** The node's subnets, oldest first, each with one prefix per address family. */
  readonly subnets: readonly (readonly Cidr[])[]
  /** Undefined while the bridge does not exist. */
  readonly mtu: number | undefined
  /** The Compose project that owns the network. CNI does not use it, so Docker gets a whole subnet. */
  readonly project?: string | undefined
  /** The addresses that CNI has assigned on this network. */
  readonly taken?: readonly Ip[]
}

/** The state of one Docker network, and the change that it needs. */
export type NetworkChange = { readonly name: string } & (
  | { readonly kind: 'keep' }
  /** The node has no subnet or no bridge yet. Docker would delete a bridge that it has created. */
  | { readonly kind: 'wait' }
  | { readonly kind: 'skip'; readonly reason: string }
  | { readonly kind: 'create'; readonly subnets: readonly string[]; readonly request: object }
  | {
      readonly kind: 'replace'
      readonly id: string
      readonly reason: string
      readonly subnets: readonly string[]
      readonly request: object
    }
  | { readonly kind: 'remove'; readonly id: string }
  /** A network without navstar's label is in the way, or does not work. */
  | { readonly kind: 'conflict'; readonly reason: string }
)

/**
 * Reads Docker once, without the task source's connection. Returns undefined if it is not running, or
 * if the socket is Podman's.
 *
 * @throws NavstarError `DOCKER_UNREACHABLE`
 */
export async function readDocker(socketPath: string): Promise<EngineSnapshot | undefined> {
  const connection = { socketPath, signal: new AbortController().signal }
  try {
    const facts = await readEngineFacts(connection)
    if (facts.isPodman) return undefined
    return { connection, facts, networks: await listNetworks(connection), multihomed: [] }
  } catch (cause) {
    if (isEngineDown(cause)) return undefined
    throw new NavstarError('DOCKER_UNREACHABLE', { attempt: `read ${socketPath}`, cause })
  }
}

/**
 * Compares Docker's networks with the overlay networks.
 *
 * @param bridges all overlay networks. navstar's Docker networks for any other name are removed.
 */
export function planDockerNetworks(
  engine: Pick<EngineSnapshot, 'facts' | 'networks' | 'running'>,
  bridges: readonly OverlayBridge[],
): readonly NetworkChange[] {
  const surplus = engine.networks.filter(
    (each) => isOwn(each) && !bridges.some(({ network }) => network === each.Name),
  )
  return [
    ...surplus.map(({ Name: name, Id: id }) => ({ kind: 'remove', name, id }) as const),
    ...bridges.map((bridge) => planNetwork(bridge, engine)),
  ]
}

function planNetwork(
  bridge: OverlayBridge,
  { facts, networks, running }: Parameters<typeof planDockerNetworks>[0],
): NetworkChange {
  const { network: name, mtu } = bridge
  const [prefixes] = bridge.subnets
  if (prefixes === undefined || mtu === undefined) return { kind: 'wait', name }
  if (prefixes.length === 0) return { kind: 'skip', name, reason: 'this kernel has no IPv6' }
  const hasIpv4 = prefixes.some(({ base }) => familyOf(base) === 4)
  if (!hasIpv4 && facts.majorVersion < FIRST_FILTERING_VERSION)
    return { kind: 'skip', name, reason: 'Docker before 28 needs an IPv4 range' }
  const creation = {
    subnets: prefixes.map(formatCidr),
    request: buildRequest(bridge, prefixes, facts),
  }
  const existing =
    networks.find(({ Options }) => Options?.[BRIDGE_OPTION] === bridgeNameOf(name)) ??
    networks.find(({ Name }) => Name === name)
  if (existing === undefined) return { kind: 'create', name, ...creation }
  const isIdle = running?.every(
    ({ NetworkSettings }) => !NetworkSettings?.Networks?.[existing.Name],
  )
  const reason = findDefect(existing, { ...bridge, mtu: mtu + (isIdle ? 0 : MTU_TOLERANCE) }, facts)
  if (reason === undefined) return { kind: 'keep', name: existing.Name }
  if (isOwn(existing)) return { kind: 'replace', name, id: existing.Id, reason, ...creation }
  const conflict = `Docker has a network ${existing.Name} that navstar did not create, and ${reason}`
  return { kind: 'conflict', name, reason: conflict }
}

/** True if navstar has created the network. */
export function isOwn({ Labels }: DockerNetwork): boolean {
  return Labels?.[OWNER_LABEL] === 'true'
}

/** Lists the running containers on navstar's networks, with the settings of each endpoint. */
export async function listOwnEndpoints({ connection, networks }: EngineSnapshot) {
  const endpoints = []
  for (const { Id, Name: network } of networks.filter(isOwn)) {
    const containers = (await inspectNetwork(connection, Id))?.Containers ?? {}
    for (const [id, { Name }] of Object.entries(containers)) {
      const settings = await readEndpointSettings(connection, id, network)
      if (settings) endpoints.push({ network, id, name: Name ?? id, settings })
    }
  }
  return endpoints
}

/** Returns the reason why a Docker network does not fit an overlay network, if it does not. */
function findDefect(
  { Options, IPAM }: DockerNetwork,
  { network, subnets, mtu = 0, project }: OverlayBridge,
  facts: EngineFacts,
): string | undefined {
  if (Options?.[BRIDGE_OPTION] !== bridgeNameOf(network) || IPAM?.Driver !== 'default')
    return 'it does not use navstar’s bridge with Docker’s own IPAM'
  const actual = (IPAM.Config ?? []).flatMap(({ Subnet }) => parseCidr(Subnet ?? '') ?? [])
  const leased = new Set(subnets.flat().map(formatCidr))
  const lost = actual.map(formatCidr).find((subnet) => !leased.has(subnet))
  if (lost !== undefined) return `its subnet ${lost} does not belong to this node`
  const range = (project === undefined ? actual : [])
    .map((subnet) => formatCidr(dockerRangeOf(subnet)))
    .find((wanted) => !IPAM.Config?.some(({ IPRange }) => IPRange === wanted))
  if (range !== undefined)
    return `its IP range is not ${range}, so it may assign the addresses of CNI`
  // Containers that have a smaller MTU than their bridge work.
  if (!(Number(Options[MTU_OPTION]) <= mtu)) return 'its MTU exceeds that of the tunnel'
  const isFiltered = actual.some(
    ({ base }) => Options[GATEWAY_MODE_OPTION + familyOf(base)] !== 'nat-unprotected',
  )
  return isFiltered && facts.majorVersion >= FIRST_FILTERING_VERSION
    ? 'Docker 28 drops its traffic from other hosts, because its gateway mode is not nat-unprotected'
    : undefined
}

function buildRequest(
  bridge: OverlayBridge,
  prefixes: readonly Cidr[],
  facts: EngineFacts,
): object {
  const { network: name, mtu, project } = bridge
  const families = prefixes.map(({ base }) => familyOf(base))
  // An older Docker would store the option without applying it, also after an upgrade.
  const unfiltered = facts.majorVersion >= FIRST_FILTERING_VERSION ? families : []
  return {
    Name: name,
    CheckDuplicate: true,
    Driver: 'bridge',
    EnableIPv4: families.includes(4),
    EnableIPv6: families.includes(6),
    IPAM: { Driver: 'default', Config: prefixes.map((prefix) => buildPool(bridge, prefix)) },
    Options: {
      [BRIDGE_OPTION]: bridgeNameOf(name),
      [MTU_OPTION]: String(mtu),
      // navstar masquerades only the traffic that leaves the overlay.
      'com.docker.network.bridge.enable_ip_masquerade': 'false',
      ...Object.fromEntries(
        unfiltered.map((family) => [GATEWAY_MODE_OPTION + family, 'nat-unprotected']),
      ),
    },
    Labels: { [OWNER_LABEL]: 'true', ...(project && { [PROJECT_LABEL]: project }) },
  }
}

function buildPool({ project, taken = [] }: OverlayBridge, subnet: Cidr): object {
  const Gateway = ipFromBigint(ipToBigint(subnet.base) + 1n, familyOf(subnet.base))
  const whole = { Subnet: formatCidr(subnet), Gateway }
  if (project !== undefined) return whole
  const range = dockerRangeOf(subnet)
  // CNI used the whole subnet until the Docker networks were enabled.
  const excluded = taken.filter((address) => cidrContains(range, address))
  const AuxiliaryAddresses = Object.fromEntries(excluded.map((each, at) => [`cni${at}`, each]))
  return { ...whole, IPRange: formatCidr(range), AuxiliaryAddresses }
}

/** Explains a change of the kind `conflict`. */
export function toConflictError({ name, reason }: { name: string; reason: string }): NavstarError {
  return new NavstarError('DOCKER_NETWORK_FAILED', {
    attempt: `connect Docker to network ${name}`,
    cause: reason,
    hint: 'Move its containers to another network, remove it with `docker network rm`, and run `navstar setup --yes`.',
  })
}

/** @throws NavstarError `DOCKER_NETWORK_FAILED`, also for a conflict and for a network in use */
export async function applyNetworkChange(
  { connection }: Pick<EngineSnapshot, 'connection'>,
  change: NetworkChange,
): Promise<void> {
  if (change.kind === 'conflict') throw toConflictError(change)
  const attempt = `${change.kind} Docker network ${change.name}`
  try {
    if ('id' in change) {
      const endpoints = (await inspectNetwork(connection, change.id))?.Containers ?? {}
      const users = Object.values(endpoints).map(({ Name }) => Name)
      const reason = change.kind === 'replace' ? `${change.reason}, but ` : ''
      const cause = `${reason}it is in use by ${users.slice(0, 10).join(', ')}`
      const hint =
        change.kind === 'replace'
          ? 'Stop those containers, run `navstar setup --yes`, and start them again.'
          : 'Stop those containers, and remove the network with `docker network rm`.'
      if (users.length > 0)
        throw new NavstarError('DOCKER_NETWORK_FAILED', { attempt, cause, hint })
      await removeNetwork(connection, change.id)
    }
    if (!('request' in change)) return
    await createNetwork(connection, change.request)
    await reconnectStoppedContainers(connection, change.name)
  } catch (cause) {
    if (cause instanceof NavstarError) throw cause
    throw new NavstarError('DOCKER_NETWORK_FAILED', { attempt, cause })
  }
}
