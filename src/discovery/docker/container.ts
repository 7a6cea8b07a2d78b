/**
 * Converts a container of Docker or Podman to a task. This file performs no I/O.
 *
 * A container is a task if it has a VIP label or is on an overlay network. Its backend is, in order
 * of preference:
 *
 * 1. a port that is published on an address that other hosts can reach, unless it leads to an overlay
 *    address. Clients on the container's own host use the container's address instead;
 * 2. its address on an overlay network;
 * 3. its address on a bridge, for clients on its own host only.
 *
 * Only overlay addresses become the task's `addresses`, and with that its DNS records. On another
 * host, an address such as 172.17.0.2 would lead to a different container.
 */
import { constants } from 'node:os'
import { isDeepStrictEqual } from 'node:util'
import { type Cidr, cidrContains, isHostDependentAddress } from '../../model/cidr.ts'
import { isHostName, toDnsLabel } from '../../model/dns-name.ts'
import { parsePublishTarget } from '../../model/ingress.ts'
import { type Ip, isIpv4, isWildcard, parseIp } from '../../model/ip.ts'
import { MAX_NAME_LENGTH, MAX_NAMES_PER_TASK } from '../../model/limits.ts'
import { OVERLAY_LINK_NAME } from '../../model/network.ts'
import { type Port, type Protocol, parsePort, parseProtocol } from '../../model/port.ts'
import {
  type ComposeNames,
  RESERVED_NAMESPACES,
  type ReportedPort,
  type ReportedTask,
  selectLabels,
  type TaskHealth,
  type TaskKey,
  taskKeyOf,
  type VipOptionLabel,
} from '../../model/task.ts'
import { parseVipLabels, splitVipLabel } from '../../model/vip-label.ts'
import type { DockerContainer, DockerLabels, DockerNetwork, DockerPort } from './api.ts'

const FRAMEWORK = 'docker'
export const BRIDGE_OPTION = 'com.docker.network.bridge.name'
/** The label of a Docker network that names its Compose project. */
export const PROJECT_LABEL = 'navstar.project'
export const NOMAD_ALLOCATION_LABEL = 'com.hashicorp.nomad.alloc_id'
const COMPOSE_PROJECT_LABEL = 'com.docker.compose.project'
export const COMPOSE_SERVICE_LABEL = 'com.docker.compose.service'
/** Docker's resolver knows no names on these networks. */
export const DEFAULT_NETWORKS: readonly string[] = ['bridge', 'host', 'none', 'podman']
const ICC_OPTION = 'com.docker.network.bridge.enable_icc'
/** Compose sets this label on the containers of `compose run`, which inherit their service's labels. */
const ONE_OFF_LABEL = 'com.docker.compose.oneoff'

/** The state of the engine and the host that determines how a container is reached. */
export interface ContainerHost {
  /** The engine's networks by name, or none if the host cannot reach them. */
  readonly networks: ReadonlyMap<string, DockerNetwork>
  /** The subnets of the host's bridges for containers and virtual machines. */
  readonly hostLocalSubnets: readonly Cidr[]
  /** True if Docker runs without its userland proxy, so that only NAT serves a published port. */
  readonly isProxyOff?: boolean
  /** The container whose network namespace this one shares, as with `--network container:NAME`. */
  readonly networkOwner?: DockerContainer | undefined
}

export function hasVipLabels(labels: DockerLabels | null | undefined): boolean {
  return parseContainerVips(labels).vips.length > 0
}

/** True for a Docker network on an overlay bridge, and for a Podman network that uses `navstar-cni`. */
export function isOverlayNetwork(network: DockerNetwork | undefined): boolean {
  const bridge = network?.Options?.[BRIDGE_OPTION] ?? ''
  return network?.Driver === 'navstar-cni' || OVERLAY_LINK_NAME.test(bridge)
}

/** Returns the id or name in a network mode such as `container:vpn`. */
export function networkOwnerOf(networkMode: string | null | undefined): string | undefined {
  return /^container:(.+)/.exec(networkMode ?? '')?.[1]
}

/**
 * Returns true if `signal` is one that stops the container, unlike a reload signal such as SIGHUP.
 */
export function isStopSignal({ Config }: DockerContainer, signal: string | undefined): boolean {
  const stop = (Config.StopSignal || 'TERM').toUpperCase().replace(/^SIG/, '')
  return [signalNumberOf(stop), constants.signals.SIGKILL].includes(Number(signal))
}

/** Docker uses the numbers of glibc for the real-time signals. */
const SIGNAL_NUMBERS: Readonly<Record<string, number>> = {
  ...constants.signals,
  SIGRTMIN: 34,
  SIGRTMAX: 64,
}

/** Parses `TERM`, `15`, or a real-time signal such as `RTMIN+3`, with which systemd is stopped. */
function signalNumberOf(text: string): number {
  const [name, offset = 0] = text.split(/(?=[+-])/)
  return (SIGNAL_NUMBERS[`SIG${name}`] ?? Number(name)) + Number(offset)
}

/** Podman reports `stopping` between the stop signal and the exit. */
export function isRunning({ State }: DockerContainer): boolean {
  return ['running', 'paused', 'stopping'].includes(State.Status)
}

/** Returns undefined if the container is not running, belongs to Mesos, or is no task. */
export function containerToTask(
  container: DockerContainer,
  isStopping: boolean,
  surroundings: ContainerHost,
): ReportedTask | undefined {
  const { Id, Name, State, Config } = container
  // Skip containers that Mesos launched. Mesos sets `MESOS_CONTAINER_NAME` in each of them.
  // **Source:** Apache Mesos `src/docker/docker.cpp`
  const isOfMesos = Config.Env?.some((entry) => entry.startsWith('MESOS_CONTAINER_NAME='))
  if (isOfMesos || !isRunning(container)) return undefined
  const network = describeNetwork(container, surroundings)
  // A one-off command does not run the service, unless it was started with `--service-ports`.
  const isOneOff = Config.Labels?.[ONE_OFF_LABEL] === 'True' && network.published.size === 0
  const labels = isOneOff ? {} : Config.Labels
  const ports = buildVipPorts(labels, network)
  if (!isTask(container, ports, network)) return undefined
  const id = Id.slice(0, 12)
  const parentId = Config.Labels?.[NOMAD_ALLOCATION_LABEL]
  const project = network.project ?? findComposeProject(Config.Labels)
  const isIsolated = network.project !== undefined
  const compose = {
    names: listNames(container, network.aliases),
    isIsolated,
    ...describeSharedNetwork(container, network),
  }
  const name = Name.replace(/^\//, '')
  const shadowedVips = isIsolated ? [] : listShadowedVips(container, ports)
  return {
    key: toContainerKey(name, id),
    id,
    source: 'docker',
    namespace: project ?? FRAMEWORK,
    ...(project && { compose }),
    ...(shadowedVips.length > 0 && { shadowedVips }),
    ...describeIgnoredLabels(container),
    name,
    runtime: 'docker',
    ...describeAddresses(network),
    phase: isStopping || State.Status === 'stopping' ? 'killing' : 'running',
    ...describeHealth(container),
    ports,
    ...selectLabels(Object.entries({ ...labels })),
    sandbox: { id, ...(parentId && { parentId }) },
  }
}

/** An ignored VIP label counts too, so that `tasks show` can explain it. */
function isTask(
  { ignoredLabels }: DockerContainer,
  ports: readonly ReportedPort[],
  { overlayAddresses }: ContainerNetwork,
): boolean {
  return ports.length + overlayAddresses.length > 0 || hasVipLabels(ignoredLabels)
}

function describeIgnoredLabels({
  ignoredLabels = {},
}: DockerContainer): Pick<ReportedTask, 'ignoredLabels'> {
  const keys = Object.keys(ignoredLabels).slice(0, MAX_NAMES_PER_TASK)
  return keys.length > 0 ? { ignoredLabels: keys.map((key) => key.slice(0, MAX_NAME_LENGTH)) } : {}
}

/** Returns the namespace of a Compose project's container or network. A reserved name gets a prefix. */
export function findComposeProject(labels: DockerLabels | null | undefined): string | undefined {
  const project = labels?.[COMPOSE_PROJECT_LABEL]?.toLowerCase() ?? ''
  const isOfCompose =
    labels?.['com.docker.compose.container-number'] ??
    labels?.[ONE_OFF_LABEL] ??
    labels?.['com.docker.compose.network']
  if (!isOfCompose || !isHostName(project) || project.includes('.')) return undefined
  return RESERVED_NAMESPACES.includes(toDnsLabel(project)) ? `compose-${project}` : project
}

function listShadowedVips(
  { Name, NetworkSettings }: DockerContainer,
  ports: readonly ReportedPort[],
): readonly string[] {
  const names = Object.entries(NetworkSettings.Networks ?? {})
    .filter(([network]) => !DEFAULT_NETWORKS.includes(network))
    .flatMap(([, endpoint]) => [Name.replace(/^\//, ''), ...(endpoint?.Aliases ?? [])])
  const vips = ports.flatMap(({ vips: labels }) => labels.map(splitVipLabel))
  const own = new Set(vips.map(({ host }) => host.replace(/^\//, '')))
  return [...own].filter((name) => names.includes(name))
}

/** A container's id and host name would only fill the cluster's short names. */
function describeSharedNetwork(
  { Id, Name, HostConfig }: DockerContainer,
  { shared }: ContainerNetwork,
): Pick<ComposeNames, 'shared'> {
  if (shared === undefined || networkOwnerOf(HostConfig.NetworkMode)) return {}
  const aliases = shared.aliases.filter((alias) => alias !== Id.slice(0, 12))
  const names = toHostNames([Name.replace(/^\//, ''), ...aliases])
  return { shared: { names, addresses: shared.addresses } }
}

/** Lists the names under which Docker's resolver knows a container on its overlay networks. */
function listNames(
  container: DockerContainer,
  aliases: ContainerNetwork['aliases'],
): readonly string[] {
  const { Id, Name, Config, HostConfig } = container
  if (aliases === undefined || networkOwnerOf(HostConfig.NetworkMode)) return []
  return toHostNames([...aliases, Config.Hostname ?? '', Name.replace(/^\//, ''), Id.slice(0, 12)])
}

function toHostNames(all: readonly string[]): readonly string[] {
  const names = new Set(all.filter(isHostName).map((name) => name.toLowerCase()))
  return [...names].slice(0, MAX_NAMES_PER_TASK)
}

function describeAddresses({ overlayAddresses: addresses, primaryAddresses }: ContainerNetwork) {
  return primaryAddresses ? { addresses, primaryAddresses } : { addresses }
}

function describeHealth(
  container: DockerContainer,
): Pick<ReportedTask, 'health' | 'hasHealthCheck'> {
  const health = toTaskHealth(container)
  return container.State.Health?.Status ? { health, hasHealthCheck: true } : { health }
}

function toTaskHealth({ State: { Status, Health } }: DockerContainer): TaskHealth {
  if (Status === 'paused' || Health?.Status === 'unhealthy') return 'unhealthy'
  return Health?.Status === 'starting' ? 'unchecked' : 'healthy'
}

/** A label without a port, such as `VIP_0=/web`, stands for one label per exposed port. */
function parseContainerVips(
  labels: DockerLabels | null | undefined,
  exposed: Iterable<string> = [],
): ReturnType<typeof parseVipLabels> {
  const ports = [...new Set([...exposed].map((port) => Number.parseInt(port, 10)))]
  // A key such as `vipps.team` belongs to other software.
  const pairs = Object.entries(labels ?? {})
    .filter(([key]) => !/^vip[a-z]/i.test(key))
    .flatMap(([key, value]) => {
      const coversAll = /^vip_?\d*$/i.test(key) && /^[^:]+$|\]$/.test(value) && ports.length > 0
      return coversAll ? ports.map((port) => ({ key, value: `${value}:${port}` })) : { key, value }
    })
  return parseVipLabels(pairs, () => undefined) // Docker's label values are always strings.
}

/** The network namespace of a container. Ports have the form `80/tcp`. */
interface ContainerNetwork {
  readonly isHost: boolean
  /** The Compose project that owns one of its overlay networks. */
  readonly project: string | undefined
  /** With `project`, only those on its networks, because the project reaches no others. */
  readonly overlayAddresses: readonly Ip[]
  /** Its aliases on the same networks. Undefined if it has no overlay address. */
  readonly aliases: readonly string[] | undefined
  /** Its interface on an overlay network that belongs to no project. */
  readonly shared:
    | { readonly addresses: readonly Ip[]; readonly aliases: readonly string[] }
    | undefined
  /** The addresses on one bridge of this host that is not an overlay bridge. */
  readonly bridgeAddresses: readonly Ip[]
  /**
   * The addresses to which the engine forwards published ports: those on the network that has the
   * default route. Empty if some local containers can reach them only through the userland proxy.
   */
  readonly mappedAddresses: readonly Ip[]
  readonly primaryAddresses: ReportedTask['primaryAddresses']
  readonly exposed: ReadonlySet<string>
  readonly published: ReadonlyMap<string, readonly DockerPort[]>
  readonly hostLocalSubnets: readonly Cidr[]
}

export function classifyAddresses(
  endpoints: DockerContainer['NetworkSettings']['Networks'],
  { networks, isProxyOff }: ContainerHost,
): Pick<
  ContainerNetwork,
  | 'project'
  | 'overlayAddresses'
  | 'aliases'
  | 'shared'
  | 'bridgeAddresses'
  | 'mappedAddresses'
  | 'primaryAddresses'
> {
  // Docker takes the default route from the external network with the highest priority, and then by name.
  const interfaces = Object.entries(endpoints ?? {})
    .flatMap(([name, endpoint]) => {
      const texts = [endpoint?.IPAddress, endpoint?.GlobalIPv6Address]
      const addresses = texts.flatMap((text) => parseIp(text ?? '') ?? [])
      const network = networks.get(name)
      const rank = network?.Internal ? Number.MIN_SAFE_INTEGER : (endpoint?.GwPriority ?? 0)
      return addresses.length === 0
        ? []
        : [{ network, addresses, rank, aliases: endpoint?.Aliases ?? [] }]
    })
    .sort((left, right) => right.rank - left.rank)
  const projectOf = ({ network }: (typeof interfaces)[number]) => network?.Labels?.[PROJECT_LABEL]
  const all = interfaces.filter(({ network }) => isOverlayNetwork(network))
  const project = all.map(projectOf).find(Boolean)
  const overlays = all.filter((each) => projectOf(each) === project)
  const bridge = interfaces.find(
    ({ network }) => network?.Driver === 'bridge' && !isOverlayNetwork(network),
  )
  const mapped = interfaces.find((each) => each === bridge || each === all[0])
  const needsProxy = mapped !== interfaces[0] || mapped?.network?.Options?.[ICC_OPTION] === 'false'
  const [first] = interfaces
  const isRouted =
    first && !first.network?.Internal && (first === bridge || overlays.includes(first))
  const primary = isRouted ? first.addresses : []
  const hasOtherInterfaces = interfaces.some((each) => !isRouted || each !== first)
  return {
    project,
    primaryAddresses: hasOtherInterfaces ? primary : undefined,
    overlayAddresses: overlays.flatMap(({ addresses }) => addresses),
    aliases: overlays.length > 0 ? overlays.flatMap(({ aliases }) => aliases) : undefined,
    shared: all.find((each) => !projectOf(each)),
    bridgeAddresses: bridge?.addresses ?? [],
    mappedAddresses: needsProxy && !isProxyOff ? [] : (mapped?.addresses ?? []),
  }
}

function describeNetwork(
  container: DockerContainer,
  surroundings: ContainerHost,
): ContainerNetwork {
  const { hostLocalSubnets, networkOwner = container } = surroundings
  const { HostConfig, NetworkSettings } = networkOwner
  const ports = Object.entries(NetworkSettings.Ports ?? {})
  const declared = Object.keys(container.Config.ExposedPorts ?? {})
  return {
    isHost: HostConfig.NetworkMode === 'host',
    ...classifyAddresses(NetworkSettings.Networks, surroundings),
    exposed: new Set([...declared, ...ports.map(([port]) => port)]),
    published: new Map(ports.flatMap(([port, all]) => (all?.length ? [[port, all] as const] : []))),
    hostLocalSubnets,
  }
}

type PortTarget = Omit<ReportedPort, 'vips' | 'vipOptions'>

/**
 * Determines which container port each VIP label applies to. An extra label such as `VIP_0_PORT`
 * can name that port; otherwise {@link resolveDefaultPort} chooses it.
 */
function buildVipPorts(
  labels: DockerLabels | null | undefined,
  network: ContainerNetwork,
): ReportedPort[] {
  const { vips, vipOptions: all = [] } = parseContainerVips(labels, network.exposed)
  return [...new Set(vips)].flatMap((vip) => {
    const own = all.filter((label) => label.vip === vip)
    const named = own.filter(({ option }) => option.toUpperCase() === 'PORT')
    const count = Object.values(labels ?? {}).filter((value) => value === vip).length
    const isOptional = count === 0
    const vipOptions = own.filter(
      (label) => !named.includes(label) && !(isOptional && publishesOtherPort(label, network)),
    )
    // Two labels may have the same VIP, one of them with another protocol.
    const targets = [
      ...named.flatMap(({ value }) => resolvePort(network, value)),
      ...(named.length < Math.max(count, 1) ? resolveDefaultPort(network, vip) : []),
    ].filter((target, at, list) => list.findIndex((each) => isDeepStrictEqual(each, target)) === at)
    return targets.map((target) => ({
      ...target,
      ...(isOptional && { isOptional: true as const }),
      vips: [vip],
      ...(vipOptions.length > 0 && { vipOptions }),
    }))
  })
}

/** A VIP without a port publishes the exposed port with the same number, or else the lowest. */
function publishesOtherPort(
  { vip, option, value }: VipOptionLabel,
  { exposed }: ContainerNetwork,
): boolean {
  if (option.toUpperCase() !== 'PUBLISH') return false
  const ports = [...exposed].map((port) => Number.parseInt(port, 10))
  const same = ports.find((port) => port === parsePublishTarget(value.trim())?.port)
  return splitVipLabel(vip).port !== (same ?? Math.min(...ports))
}

/**
 * Chooses the container port that receives a VIP's traffic if the container's labels do not name
 * one. The default is the VIP's port, e.g. 80 for `/web:80`. If the container does not expose that
 * port and publishes exactly one port on the host, that container port is used instead.
 */
function resolveDefaultPort(network: ContainerNetwork, vip: string): PortTarget[] {
  const own = splitVipLabel(vip).port
  const numberOf = (port: string) => Number.parseInt(port, 10)
  const published = [...new Set([...network.published.keys()].map(numberOf))]
  const isExposed = [...network.exposed].some((port) => numberOf(port) === own)
  if (isExposed || published.length === 0) return resolvePort(network, String(own))
  if (published.length === 1) return resolvePort(network, String(published[0]))
  if (network.overlayAddresses.length > 0) return resolvePort(network, String(own))
  return [{ protocol: 'tcp', whyUnreachable: `port ${own} is not published` }]
}

const PROTOCOLS = ['tcp', 'udp'] as const

/**
 * Resolves a container port such as `80` or `53/udp`. A number alone stands for the protocols with
 * which it is published, or else for those with which it is exposed, or else for TCP.
 */
function resolvePort(network: ContainerNetwork, target: string): PortTarget[] {
  const [number = '', named] = target.split('/')
  const [port, protocol] = [parsePort(number), parseProtocol(named ?? 'tcp')]
  if (port === undefined || protocol === undefined)
    return [{ protocol: 'tcp', whyUnreachable: `'${target}' is not a port such as 8080 or 53/udp` }]
  const declared = [network.published, network.exposed]
    .map((ports) => PROTOCOLS.filter((each) => named === undefined && ports.has(`${port}/${each}`)))
    .find((protocols) => protocols.length > 0)
  return (declared ?? [protocol]).map((each) => ({
    protocol: each,
    port,
    ...locatePort(network, port, each),
  }))
}

function locatePort(
  network: ContainerNetwork,
  port: Port,
  protocol: Protocol,
): Omit<PortTarget, 'protocol' | 'port'> {
  if (network.isHost) return { hostPort: port }
  const { overlayAddresses, bridgeAddresses, mappedAddresses } = network
  // A request to the published port would take the underlay and its reply the tunnel. Reverse path
  // filters and the anti-spoofing rules of VPNs drop such connections.
  if (mappedAddresses.some((address) => overlayAddresses.includes(address))) return {}
  const bindings = network.published.get(`${port}/${protocol}`) ?? []
  const binding = pickBinding(bindings, network.hostLocalSubnets)
  if (binding !== undefined) return { ...binding, localAddresses: mappedAddresses }
  if (overlayAddresses.length > 0) return {}
  if (bridgeAddresses.length > 0) return { localAddresses: bridgeAddresses }
  const addresses = bindings.map(({ HostIp }) => HostIp).join(', ')
  return {
    whyUnreachable: addresses
      ? `it is published only on ${addresses}`
      : `port ${port} is not published`,
  }
}

/**
 * Picks a host address and port on which other hosts can reach a container port. IPv4 is preferred,
 * because Docker may use a different host port for IPv6.
 */
function pickBinding(
  bindings: readonly DockerPort[],
  hostLocalSubnets: readonly Cidr[],
): Pick<PortTarget, 'hostIp' | 'hostPort'> | undefined {
  const usable = bindings.flatMap(({ HostIp, HostPort }) => {
    const [hostIp, hostPort] = [parseIp(HostIp || '0.0.0.0'), parsePort(HostPort)]
    if (hostIp === undefined || hostPort === undefined) return []
    const isHostLocal =
      isHostDependentAddress(hostIp) ||
      hostLocalSubnets.some((subnet) => cidrContains(subnet, hostIp))
    return isHostLocal && hostIp !== '0.0.0.0' ? [] : { hostIp, hostPort }
  })
  const best = usable.find(({ hostIp }) => isIpv4(hostIp)) ?? usable[0]
  return best && isWildcard(best.hostIp) ? { hostPort: best.hostPort } : best
}

/** @param id the container's full or short id */
export function toContainerKey(name: string, id: string): TaskKey {
  return taskKeyOf(FRAMEWORK, `${name}.${id.slice(0, 12)}`)
}
