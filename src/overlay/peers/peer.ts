/**
 * The VTEP record, in which a node advertises its VTEP and its subnets by gossip. The value is
 * JSON, so that newer versions can add fields. The keys are a wire format and must not change:
 *
 * ```
 * {"nodeIp":"10.0.0.1","address":"44.128.0.1","address6":"fd01:a::1","mac":"02:00:5e:00:00:01",
 * "blocks":[{"network":"dcos","id":"3f9a01c2d5e6f708","index":5,"version":1,
 * "subnets":["9.0.5.0/24"],"used":3,"leaked":1,"free":250}],
 * "encryption":{"publicKey":"…","stage":"enforcing"}}
 * ```
 */
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { countSchema, parsedString, parseJson } from '../../base/schema.ts'
import { cidrContains, formatCidr, parseCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, isIpv4, parseIp } from '../../model/ip.ts'
import { type Mac, parseMac } from '../../model/mac.ts'
import {
  type Network,
  type NodeSubnet,
  parseNetworkId,
  parseNetworkName,
  type TunnelPeer,
} from '../../model/network.ts'
import { type ClusterRecord, type LocalRecord, RECORD_KINDS } from '../../model/record.ts'
import type { SubnetUsage } from '../subnets/demand.ts'

/**
 * A peer's subnet with its counts of used and free addresses, which are up to a minute old and may
 * be absent.
 */
interface PeerSubnet extends NodeSubnet {
  readonly usage?: Pick<SubnetUsage, 'used' | 'leaked' | 'free'>
}

/**
 * The stages through which a node turns encryption on. It never returns to an earlier one.
 *
 * - `preparing`: it has a WireGuard device, but still sends plain text.
 * - `sending`: it sends only through that device, but still accepts plain VXLAN.
 * - `enforcing`: it also drops plain VXLAN.
 */
export const ENCRYPTION_STAGES = ['preparing', 'sending', 'enforcing'] as const

export type EncryptionStage = (typeof ENCRYPTION_STAGES)[number]

export interface NodeEncryption {
  /** The node's WireGuard key, 32 bytes in hexadecimal. */
  readonly publicKey: string
  readonly stage: EncryptionStage
}

/** Another node of the overlay, with its VTEP and the subnets leased to it. */
export interface OverlayPeer extends TunnelPeer {
  readonly leases: readonly PeerSubnet[]
  /** Absent while the node does not encrypt. */
  readonly encryption?: NodeEncryption
  /**
   * Set if the node IP is known to be a server's, and the peer gossips from another address.
   * Containers then reach that address by the underlay, because it may have no tunnel endpoint.
   */
  readonly hasUnverifiedNodeIp?: true
}

/**
 * Names the peer whose subnet contains the address, for an error message. Returns undefined if
 * there is none.
 */
export function describeAddressOwner(
  address: Ip,
  peers: Iterable<OverlayPeer>,
): string | undefined {
  for (const { nodeIp, leases } of peers) {
    const cidrs = leases.flatMap(({ subnets }) => subnets)
    if (cidrs.some((cidr) => cidrContains(cidr, address))) return `it belongs to node ${nodeIp}`
  }
  return undefined
}

/**
 * Lists the number of containers in an overlay network on each node, e.g. `3 containers on node
 * 3f9a01c2`. Nodes without such containers are omitted.
 *
 * @param own the number of this node's containers in the network
 */
export function describeUsage(
  network: Pick<Network, 'id'>,
  own: number,
  peers: Iterable<OverlayPeer>,
): readonly string[] {
  const counts = [...peers].map(({ node, leases }): [string, number] => {
    const ofIt = leases.filter(({ networkId }) => networkId === network.id)
    const used = ofIt.reduce((sum, { usage }) => sum + (usage?.used ?? 0), 0)
    return [`node ${node.slice(0, 8)}`, used]
  })
  return [['this node', own] as const, ...counts]
    .filter(([, used]) => used > 0)
    .map(([node, used]) => `${used === 1 ? '1 container' : `${used} containers`} on ${node}`)
}

/**
 * The format version of the gossip record that advertises a node's VTEP. Records with any other
 * version are rejected.
 */
const PEER_SCHEMA = 1

/**
 * The key of the gossip record that advertises a node's VTEP. It is constant, because each node has
 * only one such record.
 */
const KEY = 'node'

/** The maximum number of subnets that are read from one peer's gossip record. */
const MAX_SUBNETS = 4096

/** X25519 ignores the highest bit, which would give one key two spellings. **Source:** RFC 7748 §5 */
const PUBLIC_KEY = /^[\da-f]{62}[0-7][\da-f]$/

const vtepSchema = v.object({
  nodeIp: parsedString(parseUnicastIp),
  address: parsedString((text) => {
    const ip = parseUnicastIp(text)
    return ip !== undefined && isIpv4(ip) ? ip : undefined
  }),
  address6: v.fallback(v.optional(parsedString(parseUnicastIp)), undefined),
  mac: v.pipe(parsedString(parseMac), v.check(isUnicast)),
  leases: v.fallback(v.array(v.unknown()), []),
  encryption: v.optional(
    v.object({
      publicKey: v.pipe(v.string(), v.regex(PUBLIC_KEY)),
      stage: v.picklist(ENCRYPTION_STAGES),
    }),
  ),
})

/** The schema of one subnet in a peer's gossip record. Malformed address counts are ignored. */
const subnetSchema = v.object({
  network: parsedString(parseNetworkName),
  id: parsedString(parseNetworkId),
  index: countSchema,
  version: countSchema,
  subnets: v.pipe(v.array(parsedString(parseCidr)), v.minLength(1), v.maxLength(2)),
  used: v.fallback(v.optional(countSchema), undefined),
  free: v.fallback(v.optional(countSchema), undefined),
  leaked: v.fallback(countSchema, 0),
})

/** Encodes a node's VTEP and subnets as a gossip record. */
export function encodeVtep({
  nodeIp,
  address,
  address6,
  mac,
  leases,
  encryption,
}: Omit<OverlayPeer, 'node'>): LocalRecord {
  const content = {
    nodeIp,
    address,
    ...(address6 && { address6 }),
    mac,
    leases: leases.map(({ network, networkId: id, index, version, subnets, usage }) => ({
      network,
      id,
      index,
      version,
      subnets: subnets.map(formatCidr),
      ...(usage && { used: usage.used, leaked: usage.leaked, free: usage.free }),
    })),
    encryption,
  }
  const value = Buffer.from(JSON.stringify(content))
  return { kind: RECORD_KINDS.vtep, schema: PEER_SCHEMA, key: KEY, value }
}

/**
 * The result of decoding the gossip record in which a node advertises its VTEP and subnets. If some
 * subnets are invalid, `peer` holds the valid data and `problem` reports the error.
 */
export interface DecodedVtep {
  /** The decoded VTEP and subnets. Absent if the gossip record has no usable VTEP. */
  readonly peer?: OverlayPeer
  /** A `RECORD_INVALID` error if all or part of the record was rejected. */
  readonly problem?: NavstarError
}

/**
 * Decodes the gossip record in which a node advertises its VTEP and subnets. Errors are returned in
 * the result, not thrown.
 */
export function decodeVtep({
  node,
  schema,
  value,
}: Pick<ClusterRecord, 'node' | 'schema' | 'value'>): DecodedVtep {
  const invalid = (cause: string): NavstarError =>
    new NavstarError('RECORD_INVALID', { attempt: `decode the VTEP record of ${node}`, cause })
  if (schema !== PEER_SCHEMA) return { problem: invalid(`unsupported format version ${schema}`) }
  const json = parseJson(vtepSchema, value)
  if (json === undefined) return { problem: invalid('its addresses are missing or invalid') }
  const { nodeIp, address, address6, mac, encryption } = json
  const hasIpv6 = address6 !== undefined && !isIpv4(address6)
  const leases = json.leases.slice(0, MAX_SUBNETS).flatMap(decodeSubnet)
  const peer = {
    node,
    nodeIp,
    address,
    ...(hasIpv6 && { address6 }),
    mac,
    leases,
    ...(encryption && { encryption }),
  }
  const skipped = json.leases.length - leases.length
  return skipped === 0 ? { peer } : { peer, problem: invalid(`${skipped} subnets are invalid`) }
}

/**
 * Rejects addresses that cannot identify a remote host: unspecified, loopback, multicast, IPv4
 * class E and IPv6 link-local.
 */
function parseUnicastIp(text: string): Ip | undefined {
  const ip = parseIp(text)
  if (ip === undefined) return undefined
  if (familyOf(ip) === 6) return /^(?:::1?$|ff|fe[89ab])/.test(ip) ? undefined : ip
  const first = Number.parseInt(ip, 10)
  return first === 0 || first === 127 || first >= 224 ? undefined : ip
}

function isUnicast(mac: Mac): boolean {
  return (Number.parseInt(mac.slice(0, 2), 16) & 1) === 0 && mac !== '00:00:00:00:00:00'
}

/**
 * Decodes one subnet of a peer's gossip record. Returns an empty list if it is invalid, so that one
 * bad subnet does not invalidate the whole record.
 */
function decodeSubnet(json: unknown): PeerSubnet[] {
  const result = v.safeParse(subnetSchema, json)
  if (!result.success) return []
  const { network, id: networkId, index, version, subnets, used, leaked, free } = result.output
  const hasUsage = used !== undefined && free !== undefined
  return [
    {
      network,
      networkId,
      index,
      version,
      subnets,
      ...(hasUsage && { usage: { used, leaked, free } }),
    },
  ]
}
