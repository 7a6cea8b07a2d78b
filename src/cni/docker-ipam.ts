/**
 * A remote IPAM driver for Docker: JSON over HTTP on a Unix socket in Docker's plugin directory.
 *
 * Docker connects containers to the bridge (`m-dcos`) itself and only requests addresses, which
 * come from the same pool as those of CNI runtimes. It requests each address family separately and
 * identifies an interface only by its MAC address, so the container id is derived from that.
 *
 * **Source:** moby `libnetwork/ipams/remote/api`, `libnetwork/docs/ipam.md`
 */
import { once } from 'node:events'
import { mkdir, rm } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { dirname } from 'node:path'
import { text } from 'node:stream/consumers'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import type { Log } from '../base/log.ts'
import { http } from '../base/net.ts'
import type { Closeable } from '../base/scope.ts'
import type { Table } from '../base/table.ts'
import type { Attachment, AttachRequest, ContainerIpam } from '../model/attachment.ts'
import { formatCidr, parseCidr } from '../model/cidr.ts'
import { familyOf, type Ip, ipFromBigint, ipToBigint, parseIp } from '../model/ip.ts'
import {
  type NetworkName,
  type NodeSubnet,
  parseNetworkName,
  type SubnetKey,
} from '../model/network.ts'
import { getObject, getString, type JsonObject } from './request.ts'

const CONTENT_TYPE = 'application/vnd.docker.plugins.v1.1+json'

/**
 * Starts the IPAM driver. Docker first connects when a network is created with this driver.
 *
 * @param socketPath its file name is the driver's name, e.g. `/run/docker/plugins/navstar.sock`
 * @throws NavstarError CNI_BIND_FAILED
 */
export async function startDockerIpamDriver(
  log: Log,
  socketPath: string,
  ipam: IpamInputs,
): Promise<Closeable> {
  const server = http.createServer((request, response) => {
    void handleRequest(log, request, ipam).then((result) => {
      response.writeHead(200, { 'content-type': CONTENT_TYPE }).end(JSON.stringify(result))
    })
  })
  try {
    await mkdir(dirname(socketPath), { recursive: true })
    await rm(socketPath, { force: true })
    await once(server.listen(socketPath), 'listening')
  } catch (cause) {
    throw new NavstarError('CNI_BIND_FAILED', { attempt: `listen on ${socketPath}`, cause })
  }
  const close = async () => {
    server.closeAllConnections()
    server.close()
    await rm(socketPath, { force: true }) // A stale socket would make Docker wait for the plugin.
  }
  return { close }
}

/**
 * Handles one HTTP request from Docker. Errors are returned in the response body and never thrown,
 * because Docker ignores the HTTP status.
 */
async function handleRequest(
  log: Log,
  request: IncomingMessage,
  ipam: IpamInputs,
): Promise<JsonObject> {
  const method = (request.url ?? '').slice(1)
  try {
    // For a plugin API call without arguments, Docker sends an empty body or `null`.
    const body = JSON.parse((await text(request)) || 'null') as unknown
    return await callMethod(method, getObject({ body }, 'body'), ipam)
  } catch (thrown) {
    const error = toNavstarError(thrown, `handle ${method}`)
    log.warn('Docker IPAM request failed', { method, error })
    return { Error: `${error.message}. ${error.hint} (${error.code})` }
  }
}

/** The overlay's address allocator and the subnets from which it allocates. */
export interface IpamInputs {
  readonly addresses: ContainerIpam
  /** The subnets that are leased to this node, oldest first. */
  readonly leases: Table<SubnetKey, NodeSubnet>
  /** Releases an address if it belongs to a Docker container that no longer exists. */
  readonly releaseIfAbandoned?: (address: Ip) => Promise<void>
  /** Returns true if an interface with the lease's MAC address is connected to the bridge. */
  readonly isOnBridge?: (lease: Attachment) => Promise<boolean>
}

const DEFAULT_NETWORK = 'dcos'
const MAC_OPTION = 'com.docker.network.endpoint.macaddress'
const GATEWAY_TYPE = 'com.docker.network.gateway'

/**
 * Executes one method of Docker's IPAM plugin API, e.g. `IpamDriver.RequestAddress`.
 *
 * @throws NavstarError `CNI_CONFIGURATION_INVALID`, or an error of {@link ContainerIpam}
 */
async function callMethod(
  method: string,
  request: JsonObject,
  ipam: IpamInputs,
): Promise<JsonObject> {
  switch (method) {
    case 'Plugin.Activate':
      return { Implements: ['IpamDriver'] }
    case 'IpamDriver.GetCapabilities':
      return { RequiresMACAddress: true, RequiresRequestReplay: false }
    case 'IpamDriver.GetDefaultAddressSpaces':
      return { LocalDefaultAddressSpace: 'navstar', GlobalDefaultAddressSpace: 'navstar-global' }
    case 'IpamDriver.RequestPool':
      return requestPool(request, ipam)
    case 'IpamDriver.RequestAddress':
      return requestAddress(request, ipam)
    case 'IpamDriver.ReleaseAddress':
      return releaseAddress(request, ipam)
    case 'IpamDriver.ReleasePool':
      return {}
    default:
      throw invalid(`handle ${method}`, 'the driver has no such method')
  }
}

/**
 * Handles Docker's RequestPool call, with which Docker obtains the subnet for a new Docker network.
 * The pool id names an overlay network, an IP version and a subnet, e.g. `dcos/4/9.0.1.0/24`.
 *
 * The request must name one of this node's subnets. If Docker lets the driver choose, it rejects the
 * result for overlapping a host route, and retries forever.
 */
function requestPool(request: JsonObject, ipam: IpamInputs): JsonObject {
  const name = getString(getObject(request, 'Options'), 'network') ?? DEFAULT_NETWORK
  const pool = parsePoolId(`${name}/${request['V6'] === true ? 6 : 4}`)
  ipam.addresses.assertReady(pool.network)
  const own = listOwnSubnets(pool, ipam)
  const requested = parseCidr(getString(request, 'Pool') ?? '')
  const subnet = requested && formatCidr(requested)
  if (subnet === undefined || !own.includes(subnet)) {
    const cause = own[0] ? `on this node it is --subnet ${own[0]}` : `it has no IPv${pool.family}`
    throw invalid(`allocate a pool of ${name}`, cause)
  }
  return { PoolID: `${name}/${pool.family}/${subnet}`, Pool: subnet, Data: {} }
}

async function requestAddress(request: JsonObject, ipam: IpamInputs): Promise<JsonObject> {
  const pool = parsePoolId(getString(request, 'PoolID') ?? '')
  const { network, family } = pool
  const own = listOwnSubnets(pool, ipam)
  const { subnet } = pool
  if (own.length > 0 && !own.includes(subnet))
    throw invalid('allocate an address', `${subnet} no longer belongs to this node`)
  const options = getObject(request, 'Options')
  if (options['RequestAddressType'] === GATEWAY_TYPE) {
    const prefix = parseCidr(subnet)
    if (prefix === undefined) throw invalid('allocate a gateway', 'the pool names no subnet')
    const gateway = ipFromBigint(ipToBigint(prefix.base) + 1n, family)
    return { Address: `${gateway}/${prefix.prefixLength}`, Data: {} }
  }
  const mac = getString(options, MAC_OPTION) ?? ''
  if (mac === '') throw invalid('allocate an address', `option ${MAC_OPTION} is missing`)
  const requested = parseIp(getString(request, 'Address') ?? '')
  if (requested !== undefined) await ipam.releaseIfAbandoned?.(requested)
  const containerId = `docker-${mac.replaceAll(':', '')}`
  const kept = await listAddressesToKeep(pool, containerId, ipam)
  const attachment = await attachWhenReady(ipam.addresses, {
    network,
    subnet, // Docker knows the gateway of only one subnet.
    containerId,
    interfaceName: 'eth0',
    runtime: 'docker',
    addresses: requested === undefined ? [] : [...kept, requested],
    portMappings: [], // Docker maps ports itself.
  })
  const given = attachment.attached.find(({ address }) => familyOf(address) === family)
  if (given === undefined) throw invalid('allocate an address', `${network} has no IPv${family}`)
  return { Address: `${given.address}/${given.prefixLength}`, Data: {} }
}

/**
 * Returns the addresses of an existing lease that a request must not change. Docker requests the
 * IPv4 address first, and is already using it when it requests a fixed IPv6 address.
 *
 * @throws NavstarError `ADDRESS_TAKEN` if the lease belongs to another container with the same MAC address
 */
async function listAddressesToKeep(
  { network, family }: Pool,
  containerId: string,
  { addresses, isOnBridge }: IpamInputs,
): Promise<readonly Ip[]> {
  const lease = addresses.attachmentsOf(network).find((each) => each.containerId === containerId)
  const earlier = lease?.attached.filter(({ address }) => familyOf(address) < family) ?? []
  if (lease === undefined || earlier.length > 0 || !(await isOnBridge?.(lease)))
    return earlier.map(({ address }) => address)
  throw new NavstarError('ADDRESS_TAKEN', {
    attempt: `attach ${containerId} to ${network}`,
    cause: `a running container has the same MAC address, and the IP address ${lease.attached[0]?.address}`,
    hint: 'Give each container its own MAC address, or let Docker choose it.',
  })
}

/** Each attempt waits up to ten seconds for the node's subnet lease. */
const MAX_ATTACH_ATTEMPTS = 4

/** At boot, Docker starts containers before the lease is confirmed, and does not try them again. */
async function attachWhenReady(addresses: ContainerIpam, request: AttachRequest) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await addresses.attach(request)
    } catch (error) {
      const isEarly = error instanceof NavstarError && error.code === 'ALLOCATION_UNCONFIRMED'
      if (!isEarly || attempt === MAX_ATTACH_ATTEMPTS) throw error
    }
  }
}

/**
 * Handles Docker's ReleaseAddress call. Docker calls it once for a container's IPv4 address and
 * once for its IPv6 address. The first call frees both addresses, and the second does nothing.
 */
async function releaseAddress(request: JsonObject, ipam: IpamInputs): Promise<JsonObject> {
  const [name = ''] = (getString(request, 'PoolID') ?? '').split('/')
  const network = parseNetworkName(name)
  const address = parseIp(getString(request, 'Address') ?? '')
  const attachments = network === undefined ? [] : ipam.addresses.attachmentsOf(network)
  const attachment = attachments.find(
    ({ runtime, attached }) =>
      (runtime === 'docker' || runtime === 'recovered') &&
      attached.some((entry) => entry.address === address),
  )
  if (attachment !== undefined) await ipam.addresses.detach(attachment)
  return {}
}

interface Pool {
  readonly network: NetworkName
  readonly family: 4 | 6
  readonly subnet: string
}

function parsePoolId(poolId: string): Pool {
  const [name = '', digit, ...prefix] = poolId.split('/')
  const network = parseNetworkName(name)
  if (network === undefined) throw invalid(`use pool ${poolId}`, 'it does not name a network')
  return { network, family: digit === '6' ? 6 : 4, subnet: prefix.join('/') }
}

/** Returns this node's subnets of a pool's network and IP version, oldest first. */
function listOwnSubnets({ network, family }: Pool, { leases }: IpamInputs) {
  const own = [...leases.snapshot.rows.values()].filter((block) => block.network === network)
  const prefixes = own.flatMap(({ subnets }) => subnets)
  return prefixes.filter(({ base }) => familyOf(base) === family).map(formatCidr)
}

function invalid(attempt: string, cause: string): NavstarError {
  const hint = 'Run `navstar setup --yes`, which creates or replaces the Docker network.'
  return new NavstarError('CNI_CONFIGURATION_INVALID', { attempt, cause, hint })
}
