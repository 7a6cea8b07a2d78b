import { isDeepStrictEqual } from 'node:util'
import * as v from 'valibot'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import { openStateFile } from '../../base/state-files.ts'
import { addressBitsOf, type Cidr, cidrContains, formatCidr } from '../../model/cidr.ts'
import { familyOf, type Ip, ipToBigint, parseIp } from '../../model/ip.ts'
import { deriveVtepMac } from '../../model/mac.ts'
import {
  countSubnets,
  type Network,
  type NetworkRange,
  type NodeSubnet,
  subnetCidrsOf,
  subnetKeyOf,
} from '../../model/network.ts'
import { MEMBER_STATES, type MemberState, type NodeId } from '../../model/node.ts'
import { type VtepRanges, widenVtepRange } from '../config.ts'
import type { KeyValueStore } from '../store/store.ts'
import { parseOwner, SUBNETS_PATH, VTEPS_PATH } from '../subnets/schema.ts'
import type { OverlayPeer } from './peer.ts'

export const SUBNET_PREFIX = 'subnet '
export const ADDRESS_PREFIX = 'address '

/** The address ranges of the overlay, against which advertisements are checked. */
export interface AddressPlan {
  readonly networks: readonly Network[]
  readonly vtepRanges: readonly Cidr[]
  /** True if a node's IPv4 and IPv6 subnets can have different indexes, as in DC/OS. */
  readonly hasIndependentFamilies?: boolean
}

/**
 * Returns true if an advertised subnet is the one that its index denotes, and not a part or a
 * superset of any. A subnet of an unknown network passes, because it gets no route.
 */
export function isPlannedSubnet(subnet: NodeSubnet, plan: AddressPlan): boolean {
  const network = plan.networks.find(({ id }) => id === subnet.networkId)
  if (network === undefined) return true
  if (network.name !== subnet.network) return false
  if (!plan.hasIndependentFamilies)
    return (
      subnet.index < countSubnets(network) &&
      isDeepStrictEqual(subnet.subnets, subnetCidrsOf(network, subnet.index))
    )
  return subnet.subnets.every(({ base, prefixLength }, position) => {
    const range = network.ranges[position]
    if (range?.blockLength !== prefixLength || !cidrContains(range.cidr, base)) return false
    return position > 0 || subnetIndexOf(base, range) === subnet.index
  })
}

function subnetIndexOf(address: Ip, { cidr, blockLength }: NetworkRange): number {
  const hostBits = BigInt(addressBitsOf(familyOf(address)) - blockLength)
  return Number((ipToBigint(address) - ipToBigint(cidr.base)) >> hostBits)
}

/**
 * Returns the subnet or VTEP address that contains a node IP, if any. Containers get a host route to
 * each node IP, which would divert a part of that subnet.
 */
export function findResourceAtNodeIp(nodeIp: Ip, plan: AddressPlan): string | undefined {
  for (const { id: networkId, ranges } of plan.networks) {
    const range = ranges.find(({ cidr }) => cidrContains(cidr, nodeIp))
    if (range)
      return SUBNET_PREFIX + subnetKeyOf({ networkId, index: subnetIndexOf(nodeIp, range) })
  }
  return plan.vtepRanges.some((cidr) => cidrContains(cidr, nodeIp))
    ? ADDRESS_PREFIX + nodeIp
    : undefined
}

/**
 * A node's advertised VTEP and subnets, with the data that decides which node wins if two advertise
 * the same one.
 */
export interface Candidate {
  readonly peer: OverlayPeer
  readonly state: MemberState
  readonly isSelf: boolean
  readonly gossipAddress?: Ip | undefined
  /** The result of {@link findResourceAtNodeIp}. */
  readonly resourceAtNodeIp?: string | undefined
  readonly hasIndependentFamilies?: boolean | undefined
}

/** Assigns each advertised subnet, VTEP address, MAC, node IP and public key to exactly one node. */
export class ConflictResolver {
  /** The resources that several nodes advertise. */
  readonly contested: Set<string> = new Set()
  /** The owners of contested resources according to the store. */
  readonly #owners = new Map<string, string>()
  readonly #candidates = new Map<NodeId, Candidate>()
  /**
   * Maps each subnet, address or MAC to the nodes that advertise it. The value is a single node id,
   * or an array of ids in the order of their advertisements if there is a conflict.
   */
  readonly #holders = new Map<string, NodeId | readonly NodeId[]>()

  /**
   * Replaces or removes the VTEP and subnets that a node advertises. Returns that node, and every
   * node that advertises one of its old or new subnets or addresses. Conflicts must be resolved
   * again for these nodes.
   */
  set(node: NodeId, candidate: Candidate | undefined): ReadonlySet<NodeId> {
    const affected = new Set([node])
    const before = this.#candidates.get(node)
    const [old, now] = [listResources(before), listResources(candidate)]
    if (candidate === undefined) this.#candidates.delete(node)
    else this.#candidates.set(node, candidate)
    for (const resource of new Set([...old, ...now])) {
      const holders = this.holdersOf(resource)
      for (const holder of holders) affected.add(holder)
      if (!now.has(resource))
        this.#setHolders(
          resource,
          holders.filter((each) => each !== node),
        )
      else if (!old.has(resource)) this.#setHolders(resource, [...holders, node])
    }
    return affected
  }

  #setHolders(resource: string, holders: readonly NodeId[]): void {
    const [only] = holders
    if (only === undefined) this.#holders.delete(resource)
    else this.#holders.set(resource, holders.length === 1 ? only : holders)
    if (holders.length > 1) this.contested.add(resource)
    else this.contested.delete(resource)
  }

  /** Records or forgets the owner of a resource according to the store. */
  setOwner(resource: string, owner: string | undefined): void {
    if (owner === undefined) this.#owners.delete(resource)
    else this.#owners.set(resource, owner)
  }

  /** Returns true if no node advertises any resource of the candidate. */
  isUnclaimed(candidate: Candidate): boolean {
    return [...listResources(candidate)].every((resource) => !this.#holders.has(resource))
  }

  /**
   * Resolves the conflicts in which other nodes advertise the same subnets or addresses as `node`.
   * Each subnet or address is awarded to one node. The result has two fields:
   *
   * - `lost` lists the subnets and addresses that were awarded to another node.
   * - `peer` describes `node` without the lost subnets. It is absent if `node` lost its VTEP
   *   address, node IP, MAC or public key, because a tunnel needs them all.
   */
  resolve(node: NodeId): { readonly peer?: OverlayPeer; readonly lost: readonly LostConflict[] } {
    const candidate = this.#candidates.get(node)
    if (candidate === undefined || candidate.isSelf) return { lost: [] }
    const { peer } = candidate
    // Ignore a node whose underlay IP address has been taken over by a newer node, for example the
    // same host with a new node id. This is not reported as a conflict.
    if (this.#isReplaced(candidate)) return { lost: [] }
    const lost = [...listResources(candidate)].flatMap((resource): LostConflict[] => {
      if (this.holdersOf(resource).length === 1) return []
      const [first] = this.#rank(resource).filter((each) => !this.#isReplaced(each))
      return first === undefined || first === candidate
        ? []
        : [{ resource, holder: first.peer.node }]
    })
    const resources = new Set(lost.map(({ resource }) => resource))
    if (resources.size === 0) return { peer, lost }
    const isOnlySubnet = (resource: string) =>
      resource.startsWith(SUBNET_PREFIX) && resource !== candidate.resourceAtNodeIp
    if (![...resources].every(isOnlySubnet)) return { lost }
    const leases = peer.leases.filter(
      (subnet) => !listSubnetResources(subnet, candidate).some((each) => resources.has(each)),
    )
    return { peer: { ...peer, leases }, lost }
  }

  /**
   * Returns true if a different node id has taken over this candidate's underlay IP address. That
   * happens in two cases. The same host has a new node id, which shows in an unchanged VTEP MAC. Or
   * the candidate has stopped responding, and a new machine uses its address.
   */
  #isReplaced(candidate: Candidate): boolean {
    const resource = `node ${candidate.peer.nodeIp}`
    if (this.holdersOf(resource).length === 1) return false
    const [first = candidate] = this.#rank(resource)
    const isSuccessor = first.peer.mac === candidate.peer.mac || candidate.state !== 'alive'
    return first !== candidate && isSuccessor
  }

  /**
   * Returns the nodes that advertise the given subnet or address. If there are several, the node
   * that gets to use it comes first.
   */
  #rank(resource: string): readonly Candidate[] {
    const candidates = this.holdersOf(resource).flatMap((each) => this.#candidates.get(each) ?? [])
    const owner = this.#owners.get(resource)
    const ranksOf = (candidate: Candidate) => listCriteria(candidate, resource, owner)
    // The sort is stable, so the earlier advertisement wins a tie.
    return candidates.toSorted((left, right) => compareRanks(ranksOf(left), ranksOf(right)))
  }

  holdersOf(resource: string): readonly NodeId[] {
    const holders = this.#holders.get(resource) ?? []
    return typeof holders === 'string' ? [holders] : holders
  }
}

/**
 * A conflict in which two nodes advertise the same subnet, IP address or MAC address. `holder` is
 * the node that is allowed to use it.
 */
export interface LostConflict {
  /**
   * The subnet or address that two nodes both advertise, e.g. `address 44.128.0.5`. A subnet is
   * written as `subnet <network id>/<subnet index>`.
   */
  readonly resource: string
  /** A node id, or the description of a server. */
  readonly holder: string
}

function listResources(candidate: Candidate | undefined): ReadonlySet<string> {
  if (candidate === undefined) return new Set()
  const { peer, resourceAtNodeIp } = candidate
  const { mac, address, address6, nodeIp, leases, encryption } = peer
  return new Set([
    `MAC ${mac}`,
    ADDRESS_PREFIX + address,
    ...(address6 === undefined ? [] : [ADDRESS_PREFIX + address6]),
    `node ${nodeIp}`,
    ...(encryption === undefined ? [] : [`key ${encryption.publicKey}`]),
    ...leases.flatMap((subnet) => listSubnetResources(subnet, candidate)),
    ...(resourceAtNodeIp === undefined ? [] : [resourceAtNodeIp]),
  ])
}

function listSubnetResources(subnet: NodeSubnet, { hasIndependentFamilies }: Candidate): string[] {
  const independent = hasIndependentFamilies ? subnet.subnets.slice(1).map(formatCidr) : []
  return [subnetKeyOf(subnet), ...independent].map((name) => SUBNET_PREFIX + name)
}

/**
 * Returns the criteria by which a candidate competes for a resource, the most important first. The
 * lower value wins. `owner` is the node that the store names.
 */
function listCriteria(candidate: Candidate, resource: string, owner: string | undefined): number[] {
  const { peer, state, isSelf, gossipAddress, resourceAtNodeIp } = candidate
  if (resource === `node ${peer.nodeIp}`)
    return [Number(!isSelf), Number(gossipAddress !== peer.nodeIp), MEMBER_STATES.indexOf(state)]
  const isOwner = peer.node === owner || resource === `MAC ${deriveVtepMac(peer.node)}`
  return [!isSelf, resource === resourceAtNodeIp, !isOwner, state === 'dead'].map(Number)
}

/** The first criterion that differs decides, and the lower rank wins. */
function compareRanks(left: readonly number[], right: readonly number[]): number {
  const differences = left.map((rank, index) => rank - (right[index] ?? 0))
  return differences.find((difference) => difference !== 0) ?? 0
}

/** The conflicts between peers, as the store's arbiter sees them. */
interface ArbitratedConflicts {
  /** The resources that several nodes advertise. */
  readonly contested: ReadonlySet<string>
  readonly isComplete: boolean
  setOwner(resource: string, owner: string | undefined): void
  /** Calls the listener when a node that takes part in a conflict changes its advertisement. */
  onConflict(listener: () => void): () => void
}

/** The delay between rounds of reads while a conflict persists without any change. */
const RECHECK: BackoffPolicy = { baseMs: 2000, maxMs: 60_000 }
/** These two limits keep a member that causes many conflicts from overloading the store. */
const READS_PER_ROUND = 32
const MIN_ROUND_INTERVAL_MS = 1000

/**
 * Reads the owner of each contested subnet and VTEP address from the store, until shutdown. The
 * owners are saved, so that a daemon that restarts during a conflict keeps its routes. A failed read
 * or a missing claim leaves the last known owner in place.
 */
export async function arbitrateByStore(
  ctx: DaemonContext,
  ranges: VtepRanges,
  { store, tracker }: { readonly store: KeyValueStore; readonly tracker: ArbitratedConflicts },
): Promise<void> {
  const { clock, random, scope } = ctx
  const file = openStateFile(ctx, 'subnet-owners.json', v.array(v.tuple([v.string(), v.string()])))
  const owners = new Map(file.take())
  for (const [resource, owner] of owners) tracker.setOwner(resource, owner)
  /** The resources that the current pass over all conflicts has yet to read. */
  let queue: string[] = []
  let idleRounds = 0
  const readOwner = async (resource: string): Promise<void> => {
    // The network registry reports a store that fails.
    const claim = await store.read(claimPathOf(resource, ranges) ?? '').catch(() => undefined)
    const owner = claim && parseOwner(claim.value)?.slice(0, 32)
    if (owner === undefined || owner === owners.get(resource)) return
    owners.set(resource, owner)
    tracker.setOwner(resource, owner)
  }
  const runRound = async (signal: AbortSignal): Promise<void> => {
    for (const resource of tracker.isComplete ? owners.keys() : []) {
      if (tracker.contested.has(resource)) continue
      owners.delete(resource)
      tracker.setOwner(resource, undefined)
    }
    if (queue.length === 0)
      queue = [...tracker.contested].filter((each) => claimPathOf(each, ranges))
    const batch = queue.splice(0, READS_PER_ROUND)
    await Promise.all(batch.map(readOwner))
    await file.save(owners.size > 0 ? [...owners] : undefined)
    if (batch.length > 0) await clock.sleep(MIN_ROUND_INTERVAL_MS, { signal })
  }
  const wakeup = new Wakeup()
  scope.defer(
    tracker.onConflict(() => {
      idleRounds = 0
      wakeup.wake()
    }),
  )
  scope.run(async (signal) => {
    while (!signal.aborted) {
      await runRound(signal)
      if (queue.length > 0) continue
      const limit = { clock, timeoutMs: nextBackoffMs(RECHECK, idleRounds++, random) }
      await wakeup.wait(tracker.contested.size + owners.size === 0 ? { signal } : { signal, limit })
    }
  })
}

/** Returns the path of a resource's claim in the store, or undefined if the store has none. */
function claimPathOf(resource: string, ranges: VtepRanges): string | undefined {
  if (resource.startsWith(SUBNET_PREFIX))
    return `${SUBNETS_PATH}/${resource.slice(SUBNET_PREFIX.length)}`
  const address = resource.startsWith(ADDRESS_PREFIX)
    ? parseIp(resource.slice(ADDRESS_PREFIX.length))
    : undefined
  if (address === undefined) return undefined
  const range = [widenVtepRange(ranges), ranges.vtepRange6].find((cidr) =>
    cidrContains(cidr, address),
  )
  return range && `${VTEPS_PATH}/${ipToBigint(address) - ipToBigint(range.base)}`
}
