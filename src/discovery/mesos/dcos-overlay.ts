/**
 * Polls the allocations of DC/OS' overlay modules, which have no event API. The agent's
 * `/overlay-agent/overlay` describes this node, and the leading master's `/overlay-master/state`
 * describes all nodes. Responses change only when a network is added or a node registers, so an
 * unchanged response is recognized by its digest and not parsed.
 *
 * **Source:** DC/OS `dcos-mesos-modules` `overlay/messages.proto` (AgentInfo, AgentOverlayInfo,
 * State)
 */

import { hash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { runLoop } from '../../base/health.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import { Table } from '../../base/table.ts'
import { addressBitsOf, type Cidr, cidrContains, formatCidr, parseCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, ipToBigint, isIpv4, parseIp } from '../../model/ip.ts'
import { parseMac } from '../../model/mac.ts'
import {
  type Network,
  type NetworkId,
  type NetworkName,
  type NetworkRange,
  type NodeAllocation,
  type NodeSubnet,
  parseNetworkName,
  type Vtep,
} from '../../model/network.ts'
import type { MesosOptions } from '../config.ts'
import { decodeBody, MesosClient } from './client.ts'
import {
  FieldError,
  getNumberAt,
  getObjectsAt,
  getStringAt,
  type JsonObject,
  requireString,
  toJsonObject,
} from './json.ts'

type PollContext = Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>

/**
 * The poll interval until DC/OS has allocated this node's overlay subnets. It is short, because a
 * node registers within seconds of starting.
 */
const STARTUP_INTERVAL_MS = 1_000
/**
 * The poll interval once DC/OS has allocated this node's overlay subnets. It equals the initial
 * interval of dcos-net.
 *
 * **Source:** dcos-net `dcos_overlay_poller.erl`
 */
const INTERVAL_MS = 30_000
const BACKOFF: BackoffPolicy = { baseMs: 1_000, maxMs: INTERVAL_MS }

/**
 * Polls the DC/OS overlay module of the local Mesos agent. The returned table has one row, with
 * this node's subnets and VTEP, as soon as DC/OS has allocated them.
 */
export function pollAgentOverlay(
  ctx: PollContext,
  options: MesosOptions,
  agentUrl: () => string | undefined,
): Table<Ip, NodeAllocation> {
  const url = () => URL.parse('/overlay-agent/overlay', agentUrl()) ?? undefined
  return pollModule(ctx, options, url, (json, skip) => [parseAgentOverlay(json, skip)])
}

/**
 * Polls the DC/OS overlay module of the leading Mesos master, and returns a table with every node's
 * subnets and VTEP. While no master is reachable, the last known values stay in use.
 *
 * @param leader returns the leader's URL, e.g. `http://10.0.0.1:5050`
 */
export function pollMasterOverlay(
  ctx: PollContext,
  options: MesosOptions,
  leader: () => string | undefined,
): Table<Ip, NodeAllocation> {
  const url = () => {
    const master = leader()
    return master === undefined ? undefined : new URL('/overlay-master/state', master)
  }
  return pollModule(ctx, options, url, parseMasterOverlay)
}

/**
 * Polls an HTTP endpoint of DC/OS' overlay module, and returns a table of the subnets and VTEPs
 * that it has allocated, by node IP. The table stays empty until a response contains a VTEP.
 */
function pollModule(
  { clock, random, log: parentLog, scope, health }: PollContext,
  options: MesosOptions,
  urlNow: () => URL | undefined,
  read: (json: unknown, skip: OnParseError) => readonly NodeAllocation[],
): Table<Ip, NodeAllocation> {
  const log = parentLog.child('overlay')
  const client = scope.own(new MesosClient(options, clock))
  const table = new Table<Ip, NodeAllocation>()
  let lastDigest = ''
  const poll = async (signal: AbortSignal) => {
    const url = urlNow()
    if (url === undefined) return
    const response = await client.get(url, { signal })
    const digest = hash('sha256', response.body)
    if (digest === lastDigest) return
    const text = await decodeBody(response, options.maxStateBytes)
    const nodes = orInvalid(() =>
      read(JSON.parse(text), (subject, problem) => {
        log.warn('skipped invalid entry in overlay module response', { subject, problem })
      }),
    )
    lastDigest = digest
    const isAllocated = nodes.some(({ vtep }) => vtep !== undefined)
    if (!isAllocated) return
    const { rows } = table.snapshot
    table.replace(
      new Map(nodes.map((node) => [node.nodeIp, keepNetworks(rows.get(node.nodeIp), node)])),
    )
  }
  const pause = (signal: AbortSignal, failures: number) => {
    const intervalMs = table.snapshot.isComplete ? INTERVAL_MS : STARTUP_INTERVAL_MS
    const waitMs =
      failures > 0
        ? nextBackoffMs(BACKOFF, failures, random)
        : intervalMs * (0.9 + random.next() / 5)
    return clock.sleep(waitMs, { signal })
  }
  const subject = read === parseMasterOverlay ? 'master' : 'agent'
  runLoop({ clock, scope, health }, { code: 'OVERLAY_MODULE_FAILED', subject, pause }, poll)
  return table
}

/**
 * After a restart, a module reports a network only once it has registered and configured it again, while
 * the containers keep running. DC/OS never removes a network, so the earlier allocation stays in use.
 */
function keepNetworks(before: NodeAllocation | undefined, now: NodeAllocation): NodeAllocation {
  if (before === undefined || now.leases.length >= before.leases.length) return now
  const isKnown = (block: NodeSubnet) =>
    before.leases.some((each) => isDeepStrictEqual(each, block))
  return now.leases.every(isKnown) ? before : now
}

function orInvalid<T>(read: () => T): T {
  try {
    return read()
  } catch (cause) {
    if (!(cause instanceof FieldError || cause instanceof SyntaxError)) throw cause
    const attempt = 'parse the overlay module’s allocations'
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt, cause })
  }
}

/**
 * Called for each invalid node or network in a response of DC/OS' overlay module. `subject` names
 * the skipped item, e.g. `10.0.0.1 dcos` for network `dcos` on node 10.0.0.1.
 */
export type OnParseError = (subject: string, problem: string) => void

/**
 * Parses one node's overlay subnets and VTEP from a DC/OS AgentInfo message. Invalid networks are
 * skipped.
 *
 * @throws FieldError if the message has no valid node IP
 */
export function parseAgentOverlay(json: unknown, skip: OnParseError): NodeAllocation {
  const info = toJsonObject(json, 'AgentInfo')
  // The address may include a port, as in `10.0.0.1:5051`.
  const nodeIp = parseIp(requireString(info, ['ip']).replace(/^([\d.]+):\d+$/, '$1'))
  if (nodeIp === undefined) throw new FieldError('ip', 'an IP address')
  const overlays = getObjectsAt(info, ['overlays']).flatMap(
    (entry) => orSkip(() => parseOverlay(entry), `${nodeIp} ${readOverlayName(entry)}`, skip) ?? [],
  )
  const [first] = overlays
  return {
    nodeIp,
    networks: overlays.map(({ network }) => network),
    leases: overlays.map(({ block }) => block),
    ...(first && { vtep: first.vtep }),
  }
}

/**
 * Parses every node's overlay subnets and VTEP from the response of DC/OS' `/overlay-master/state`.
 * Invalid nodes are skipped.
 */
export function parseMasterOverlay(json: unknown, skip: OnParseError): readonly NodeAllocation[] {
  return getObjectsAt(toJsonObject(json, 'State'), ['agents']).flatMap(
    (agent, index) => orSkip(() => parseAgentOverlay(agent, skip), `agents[${index}]`, skip) ?? [],
  )
}

function orSkip<T>(read: () => T, subject: string, skip: OnParseError): T | undefined {
  try {
    return read()
  } catch (error) {
    if (!(error instanceof FieldError)) throw error
    skip(subject, error.message)
    return undefined
  }
}

function readOverlayName(entry: JsonObject): string {
  const { info } = entry as { readonly info?: { readonly name?: unknown } | null }
  return typeof info?.name === 'string' ? info.name : '?'
}

/**
 * One node's configuration for one overlay network, as reported by the DC/OS overlay module: the
 * network, the node's subnet and the node's VTEP. A node uses the same VTEP for all networks.
 */
interface ModuleOverlay {
  readonly network: Network
  readonly block: NodeSubnet
  readonly vtep: Vtep
}

/** The status of an overlay once the node has configured it. */
const CONFIGURED = 'STATUS_OK'

/**
 * Parses one element of the `overlays` array in a DC/OS AgentInfo message.
 *
 * @returns undefined if the node has not configured the network successfully or has no subnet in it
 * @throws FieldError if the entry is malformed
 */
function parseOverlay(entry: JsonObject): ModuleOverlay | undefined {
  if (getStringAt(entry, ['state', 'status']) !== CONFIGURED) return undefined
  const pairs = [
    parseRangePair(entry, { subnet: 'subnet', prefix: 'prefix' }),
    parseRangePair(entry, { subnet: 'subnet6', prefix: 'prefix6' }),
  ].filter((pair) => pair !== undefined)
  const [first] = pairs
  if (first === undefined) return undefined
  const nameText = requireString(entry, ['info', 'name'])
  const name = parseNetworkName(nameText)
  if (name === undefined) throw new FieldError('info.name', 'the name of a network')
  const mtu = getNumberAt(entry, ['backend', 'vxlan', 'vtep_mtu'])
  const ranges = pairs.map(({ range }) => range)
  const id = deriveNetworkId(name, ranges)
  return {
    network: { id, name, ranges, ...(mtu !== undefined && { mtu }) },
    block: {
      network: name,
      networkId: id,
      index: computeSubnetIndex(first),
      version: 0, // The module never assigns a subnet to two nodes, so no conflict needs resolving.
      subnets: pairs.map(({ subnet }) => subnet),
    },
    vtep: parseVtep(entry),
  }
}

/** Derives an id from a network's name and address ranges. DC/OS overlay networks have no id. */
function deriveNetworkId(name: NetworkName, ranges: readonly NetworkRange[]): NetworkId {
  const text = [name, ...ranges.map(({ cidr }) => formatCidr(cidr))].join(' ')
  return hash('sha256', text).slice(0, 16) as NetworkId
}

/**
 * An overlay network's whole address range, and one node's subnet within that range. Both have the
 * same address family.
 */
interface RangePair {
  readonly range: NetworkRange
  readonly subnet: Cidr
}

function parseRangePair(
  entry: JsonObject,
  fields: { readonly subnet: string; readonly prefix: string },
): RangePair | undefined {
  const whole = getStringAt(entry, ['info', fields.subnet])
  const own = getStringAt(entry, [fields.subnet])
  if (whole === undefined || own === undefined) return undefined
  const range = {
    cidr: requireCidr(whole, `info.${fields.subnet}`),
    blockLength: getNumberAt(entry, ['info', fields.prefix]) ?? 0,
  }
  const subnet = requireCidr(own, fields.subnet)
  const isPart = subnet.prefixLength === range.blockLength && cidrContains(range.cidr, subnet.base)
  if (!isPart) throw new FieldError(fields.subnet, `a subnet of ${whole}`)
  return { range, subnet }
}

/** Returns the zero-based position of the subnet within the network's range. */
function computeSubnetIndex({ range, subnet }: RangePair): number {
  const { cidr, blockLength } = range
  const hostBits = BigInt(addressBitsOf(familyOf(cidr.base)) - blockLength)
  return Number((ipToBigint(subnet.base) - ipToBigint(cidr.base)) >> hostBits)
}

function parseVtep(entry: JsonObject): Vtep {
  const at = (field: string) => ['backend', 'vxlan', field]
  const address = parseInterfaceAddress(requireString(entry, at('vtep_ip')))
  if (address === undefined || !isIpv4(address)) {
    throw new FieldError('backend.vxlan.vtep_ip', 'an IPv4 address with its prefix length')
  }
  const mac = parseMac(requireString(entry, at('vtep_mac')))
  if (mac === undefined) throw new FieldError('backend.vxlan.vtep_mac', 'an Ethernet address')
  const address6 = parseInterfaceAddress(getStringAt(entry, at('vtep_ip6')) ?? '')
  return { address, mac, ...(address6 !== undefined && !isIpv4(address6) && { address6 }) }
}

/** Parses an address and drops its prefix length: `44.128.0.1/20` → `44.128.0.1`. */
function parseInterfaceAddress(text: string): ReturnType<typeof parseIp> {
  return parseIp(text.split('/')[0] ?? '')
}

function requireCidr(text: string, field: string): Cidr {
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new FieldError(field, 'a CIDR block')
  return cidr
}
