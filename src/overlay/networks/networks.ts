/**
 * Watches and edits the cluster's overlay network definitions. All definitions are stored as one
 * JSON value, called the network manifest, in the allocation store (ZooKeeper or SQLite). Updates
 * use compare-and-set.
 *
 * Each node keeps a copy in `networks.json`. It uses that copy while the store is unreachable,
 * even after a restart. If the store is emptied or restored from a backup, the nodes write the
 * lost changes back from their copies. They do the same if it holds definitions that are not
 * authenticated with the cluster key.
 */

import { hash } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import * as v from 'valibot'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { ignoreAbort, NavstarError, toNavstarError } from '../../base/errors.ts'
import { type BackoffPolicy, nextBackoffMs } from '../../base/random.ts'
import { SerialQueue } from '../../base/state-dir.ts'
import { openStateFile, type StateFile } from '../../base/state-files.ts'
import { syncRows, Table } from '../../base/table.ts'
import type { ReservedRange } from '../../model/cidr.ts'
import {
  type Network,
  type NetworkId,
  type NetworkName,
  type NetworkSpec,
  type NodeSubnet,
  subnetCidrsOf,
} from '../../model/network.ts'
import { formatNetworkRange, OVERLAY_DEFAULTS } from '../config.ts'
import type { RepairLog } from '../context.ts'
import type { KeyValueStore } from '../store/store.ts'
import { MANIFEST_PATH, RELEASED, SUBNETS_PATH, subnetsPathOf } from '../subnets/schema.ts'
import { ManifestAuthenticator, type ManifestTrust } from './authentication.ts'
import { type ProjectRequest, type ProjectSpace, withProject } from './projects.ts'
import {
  addConfiguredNetworks,
  addNetwork,
  DEFAULT_NETWORKS,
  findOverlaps,
  getNetwork,
  Manifest,
  type ManifestRules,
  requireNetworkSpec,
  updateNetwork,
} from './registry.ts'

/**
 * The store that stores the network definitions, and callbacks that report which address
 * ranges are reserved and which containers use a network.
 */
export interface ManifestInputs {
  readonly store: KeyValueStore
  /** Returns true for the embedded store, during whose outages a node works from its own copy. */
  readonly isStoreEmbedded?: () => boolean
  /** Returns true if the saved definitions count as current while the store does not answer. */
  readonly mayBridgeOutage?: () => boolean
  readonly trust: ManifestTrust
  /**
   * Returns the address ranges that no overlay network may overlap, such as the VIP range and the
   * host's own subnets. It is called whenever a network is added or changed.
   */
  readonly reserved: () => readonly ReservedRange[]
  /**
   * Lists the number of containers in a network on each node, e.g. `3 containers on node 3f9a01c2`.
   */
  readonly describeUsers: (network: Network) => readonly string[]
  /** Returns the subnets that other nodes advertise by gossip. */
  readonly peerSubnets: () => readonly NodeSubnet[]
  readonly projectSpace?: () => ProjectSpace
  /** Resolves once this node has waited long enough to learn the other nodes' subnets by gossip. */
  readonly peersLoaded: Promise<void>
  /** The networks whose bridge on this host had containers when the daemon started. */
  readonly bridgesInUse: readonly NetworkName[]
  readonly repairs: RepairLog
}

/** The cluster's overlay networks, with the operations to add, change and remove them. */
export class NetworkRegistry {
  /**
   * The overlay networks, by name. Until the allocation store (ZooKeeper or SQLite) has been
   * read, the table is marked as still loading, and holds any networks that were cached on disk.
   */
  readonly table: Table<NetworkName, Network> = new Table()
  readonly #ctx: DaemonContext
  readonly #deps: ManifestInputs
  readonly #shared: ManifestReplica
  /**
   * The daemon's configuration can list overlay networks to create. This field holds one error for
   * each that could not be created, or that already exists in the cluster with different settings.
   */
  #configProblems: readonly NavstarError[] = []
  /**
   * The overlay networks that have containers on this host, but are missing from the cluster's
   * network definitions.
   */
  #lost: readonly NetworkName[] = []

  private constructor(ctx: DaemonContext, deps: ManifestInputs) {
    this.#ctx = ctx
    this.#deps = deps
    this.#shared = new ManifestReplica(ctx, deps, (document, isCurrent) => {
      // A network may have containers on this host but be missing from the cluster's network
      // definitions. In that case, keep the table of networks marked as still loading, which
      // prevents deletions from the kernel. The network's bridge then stays connected until an
      // operator adds or removes the network.
      const isChecked = isCurrent && !this.table.snapshot.isComplete
      this.#lost = isChecked ? deps.bridgesInUse.filter((name) => !document.hasRecordOf(name)) : []
      syncRows(this.table, document.networks, isCurrent && this.#lost.length === 0)
    })
  }

  /**
   * Loads the overlay network definitions that are cached on disk, then watches the allocation
   * store for changes until shutdown.
   *
   * @param configured the networks to create if they are missing. If undefined, the DC/OS default
   * networks are created in a new store.
   */
  static async start(
    ctx: DaemonContext,
    configured: readonly NetworkSpec[] | undefined,
    deps: ManifestInputs,
  ): Promise<NetworkRegistry> {
    const networks = new NetworkRegistry(ctx, deps)
    const shared = networks.#shared
    shared.restore()
    const isOutage = (error?: NavstarError) => error?.code === 'STORE_UNREACHABLE'
    // The client of the embedded store reports its outages itself, and sooner.
    ctx.health.watch(
      'STORE_FAILED',
      () => !deps.isStoreEmbedded?.() && isOutage(shared.problem) && shared.problem,
    )
    ctx.health.watch('OVERLAY_DEGRADED', () =>
      networks.problems().filter((each) => !isOutage(each)),
    )
    ctx.scope.run((signal) =>
      shared.watch(signal, (stored) => networks.#addConfigured(stored, configured)),
    )
    return networks
  }

  /**
   * Returns the current errors about overlay networks: the allocation store cannot be read, a
   * network differs from the daemon's configuration, or a network is invalid or overlaps a reserved
   * address range.
   */
  problems(): readonly NavstarError[] {
    const { document, problem } = this.#shared
    const reserved = this.#deps.reserved()
    const conflicts = [...document.networks.values()].flatMap((network) =>
      findOverlaps(network, [], reserved),
    )
    const reasons = [...document.unusable].map(([name, reason]) => `network ${name}: ${reason}`)
    const attempt = 'use it on this node'
    return [
      ...(problem === undefined ? [] : [problem]),
      ...this.#configProblems,
      ...this.#lost.map(
        (name) => new NavstarError('NETWORK_LOST', { attempt: `find network ${name}` }),
      ),
      ...[...conflicts, ...reasons].map(
        (cause) => new NavstarError('NETWORK_INVALID', { attempt, cause }),
      ),
    ]
  }

  /** Returns true if the text is a manifest that was written with a key of this cluster. */
  isOwnManifest(text: string): boolean {
    return this.#shared.isOwnManifest(text)
  }

  /**
   * Adds a network from its JSON definition. Adding an identical network again has no effect.
   *
   * @throws NavstarError `NETWORK_INVALID`, `NETWORK_EXISTS`, `STORE_UNREACHABLE`,
   *   `STORE_FORBIDDEN`
   */
  async add(json: unknown): Promise<Network> {
    const attempt = 'add a network'
    const definition = requireNetworkSpec(json, attempt)
    const document = await this.#shared.change((current) =>
      addNetwork(current, definition, this.#rules(current)),
    )
    return getNetwork(document, definition.name, attempt)
  }

  /**
   * Changes fields of an overlay network's definition. A value of `null` removes the field.
   *
   * The address ranges can be changed only while the network has no containers. Such
   * a change recreates the network's bridge, which would disconnect them.
   *
   * @throws NavstarError `NETWORK_UNKNOWN`, `NETWORK_IN_USE`, and the errors of {@link
   *   NetworkRegistry.add}
   */
  async set(name: string, fields: Readonly<Record<string, unknown>>): Promise<Network> {
    const attempt = `change network ${name}`
    const document = await this.#shared.change((current) => {
      const next = updateNetwork(current, { ...fields, name }, this.#rules(current))
      const network = getNetwork(current, name, attempt)
      if (!next.ids.has(network.id)) this.#assertUnused(network, attempt)
      return next
    })
    return getNetwork(document, name, attempt)
  }

  /**
   * Removes an overlay network. If containers still use it, the call fails unless `isForced` is
   * true.
   *
   * @throws NavstarError like {@link NetworkRegistry.set}
   */
  async remove(name: string, { isForced }: { readonly isForced: boolean }): Promise<void> {
    const attempt = `remove network ${name}`
    await this.#shared.change((current) => {
      if (current.unusable.has(name)) return current.without(name)
      if (isForced && this.#lost.some((lost) => lost === name))
        return current.withTombstone(name, this.#generateId(), this.#ctx.clock.wallMs())
      const network = getNetwork(current, name, attempt)
      if (!isForced) this.#assertUnused(network, attempt)
      return current.without(name)
    })
  }

  /**
   * Gives a Compose project the requested networks in one change, and returns all of its networks.
   * An earlier network stays while containers use it. A request without networks removes the project.
   *
   * @throws NavstarError `PROJECT_RANGE_EXHAUSTED`, `NETWORK_IN_USE` for a removal that is not forced,
   *   and the errors of {@link NetworkRegistry.add}
   */
  async setProject(request: ProjectRequest): Promise<readonly Network[]> {
    const { projectSpace, describeUsers } = this.#deps
    const space = projectSpace?.() ?? {
      range: OVERLAY_DEFAULTS.projectRange,
      nodeCount: 1,
      inUse: [],
    }
    const isKept = (network: Network) => {
      if (request.networks.length > 0) return describeUsers(network).length > 0
      if (!request.isForced) this.#assertUnused(network, `remove network ${network.name}`)
      return false
    }
    const { networks } = await this.#shared.change((current) =>
      withProject(current, request, { ...this.#rules(current), space, isKept }),
    )
    return [...networks.values()].filter(({ project }) => project?.name === request.name)
  }

  /**
   * Adds the overlay networks that are listed in the daemon's configuration but missing from the
   * allocation store.
   */
  #addConfigured(found: Manifest, configured: readonly NetworkSpec[] | undefined): Manifest {
    // The store looks new, but it may only have lost its data. That is the case if peers already
    // advertise subnets. Then add only the default networks that a peer still uses, because an
    // operator has removed or redefined the rest.
    const isNewCluster = () => this.#deps.peerSubnets().length === 0
    const defaults = (found.isNew ? DEFAULT_NETWORKS : []).filter(
      (network) => isNewCluster() || this.#findAdvertisedId(network) !== undefined,
    )
    const wanted = configured ?? defaults
    const problems: NavstarError[] = []
    const onProblem = (problem: NavstarError) => problems.push(problem)
    const document = addConfiguredNetworks(found, wanted, this.#rules(found, true), onProblem)
    this.#configProblems = problems
    return document
  }

  #assertUnused(network: Network, attempt: string): void {
    const uses = this.#deps.describeUsers(network)
    if (uses.length === 0) return
    throw new NavstarError('NETWORK_IN_USE', { attempt, cause: uses.join(', ') })
  }

  /**
   * Finds the id that peers use for an overlay network, by searching the subnets that they
   * advertise by gossip. A subnet matches if its network name and addresses fit `definition`.
   */
  #findAdvertisedId(definition: NetworkSpec): NetworkId | undefined {
    const isOfNetwork = ({ network, index, subnets }: NodeSubnet) =>
      network === definition.name && isDeepStrictEqual(subnets, subnetCidrsOf(definition, index))
    return this.#deps.peerSubnets().find(isOfNetwork)?.networkId
  }

  #rules(document: Manifest, isConfigured = false): ManifestRules {
    // If the store has lost an overlay network and the network is added again, reuse the id that
    // peers still advertise for it. The nodes' subnet claims refer to that id, and so stay
    // valid.
    const isDerived = isConfigured && this.#deps.isStoreEmbedded?.() === true
    const newId = (definition: NetworkSpec) => {
      const id =
        this.#findAdvertisedId(definition) ?? (isDerived ? deriveId(definition) : undefined)
      return id === undefined || document.hasRecordOfId(id) ? this.#generateId() : id
    }
    return { reserved: this.#deps.reserved(), newId }
  }

  #generateId(): NetworkId {
    const half = () => Math.floor(this.#ctx.random.next() * 2 ** 32)
    return [half(), half()].map((each) => each.toString(16).padStart(8, '0')).join('') as NetworkId
  }
}

/**
 * Derives the id of a configured network from its name and ranges. The node of an embedded store
 * that returns with an empty disk may create the network again before it finds its peers. With the
 * same id, the two definitions merge without disconnecting a container.
 */
function deriveId({ name, ranges }: NetworkSpec): NetworkId {
  return hash('sha256', `${name} ${ranges.map(formatNetworkRange)}`).slice(0, 16) as NetworkId
}

const BACKOFF: BackoffPolicy = { baseMs: 250, maxMs: 10_000 }
/**
 * The network definitions are reread from the store at this interval, in case a watch notification
 * was lost.
 */
const AUDIT_MS = 300_000
/** The number of compare-and-set conflicts in a row after which a change fails. */
const MAX_ATTEMPTS = 50

/**
 * A function that returns a modified copy of the network definitions, or its argument if nothing
 * changes. It is called again after a compare-and-set conflict.
 */
export type ManifestUpdater = (document: Manifest) => Manifest

/**
 * This node's copy of all network definitions, kept in sync with the shared store and cached on
 * disk.
 */
export class ManifestReplica {
  document: Manifest = Manifest.parse(undefined)
  /**
   * The last error from the shared store. While it is set, this node's copy of the network
   * definitions may be out of date.
   */
  problem: NavstarError | undefined
  readonly #ctx: DaemonContext
  readonly #store: KeyValueStore
  readonly #deps: ManifestInputs
  readonly #onChange: (document: Manifest, isCurrent: boolean) => void
  readonly #file: StateFile<Manifest>
  readonly #authenticator: ManifestAuthenticator
  /**
   * Serializes requests to the store, so that a late response cannot overwrite newer
   * network definitions.
   */
  readonly #serial = new SerialQueue()

  /**
   * `onChange` is called with each new version of the network definitions. Its `isCurrent` argument
   * is false for a version that was loaded from the disk cache.
   */
  constructor(
    ctx: DaemonContext,
    deps: ManifestInputs,
    onChange: (document: Manifest, isCurrent: boolean) => void,
  ) {
    this.#ctx = ctx
    this.#store = deps.store
    this.#deps = deps
    this.#onChange = onChange
    this.#authenticator = new ManifestAuthenticator(ctx.clock, deps.trust)
    const schema = v.pipe(
      v.looseObject({}),
      v.transform((json) => Manifest.parse(JSON.stringify(json))),
    )
    this.#file = openStateFile(ctx, 'networks.json', schema)
  }

  /** Loads the network definitions from the cache file on disk, if it is readable. */
  restore(): void {
    const saved = this.#file.take()
    if (saved === undefined) return
    // A standalone node saves whatever the store holds.
    this.document = this.#authenticator.isTagged(saved) ? saved : saved.withBoundedRevisions()
    this.#onChange(this.document, false)
  }

  /**
   * Rereads the overlay network definitions whenever they change in the allocation store, until
   * the signal aborts.
   *
   * @param first a function that edits the definitions; it is applied once, as soon as the store
   * responds
   */
  async watch(signal: AbortSignal, first: ManifestUpdater): Promise<void> {
    const { clock, random, log } = this.#ctx
    const wakeup = new Wakeup()
    signal.addEventListener(
      'abort',
      this.#store.watch('', () => wakeup.wake()),
      { once: true },
    )
    this.#ctx.scope.defer(this.#deps.trust.secrets.onChange(() => wakeup.wake()))
    let edit = first
    for (let failures = 0; !signal.aborted; ) {
      try {
        await this.#serial.run(() => this.#change(edit))
        edit = (document) => document
        failures = 0
        this.problem = undefined
      } catch (error) {
        if (signal.aborted) return
        if (failures++ === 0) log.warn('failed to read networks from the store', { error })
        this.problem = toNavstarError(error, 'watch the networks')
        if (this.problem.code === 'STORE_UNREACHABLE') this.#useCopyDuringOutage()
      }
      const timeoutMs = failures > 0 ? nextBackoffMs(BACKOFF, failures - 1, random) : AUDIT_MS
      await wakeup.wait({ signal, limit: { clock, timeoutMs } }).catch(ignoreAbort(signal))
    }
  }

  /** A standalone node has no key, and recognizes its manifest by the ids of the networks. */
  isOwnManifest(text: string): boolean {
    const stored = Manifest.parse(text)
    const hasKnownNetwork = [...stored.ids].some((id) => this.document.hasRecordOfId(id))
    return hasKnownNetwork || this.#authenticator.isTagged(stored)
  }

  /**
   * Treats the cached copy as current while the store is unreachable. Without that, a rebooted
   * host would get no masquerading and no isolation rules. A copy that lacks a network with
   * containers on this host is outdated, and is not used in this way.
   */
  #useCopyDuringOutage(): void {
    const { document } = this
    const { mayBridgeOutage, bridgesInUse } = this.#deps
    const isWhole = !document.isNew && bridgesInUse.every((name) => document.hasRecordOf(name))
    if (isWhole && mayBridgeOutage?.()) this.#onChange(document, true)
  }

  /**
   * Reads the network definitions from the allocation store, applies `edit` and writes them back.
   * Changes that the store has lost are first restored from this node's copy.
   *
   * @throws NavstarError `STORE_UNREACHABLE`, `STORE_FORBIDDEN`, `NETWORKS_UNREADABLE`,
   *   `NETWORKS_UNAUTHENTICATED`, and any error from `edit`
   */
  async change(edit: ManifestUpdater): Promise<Manifest> {
    const document = await this.#serial.run(() => this.#change(edit))
    // Delete the subnet claims of removed networks. This reads every claim in the
    // store, so only the node that edited the networks does it. If the deletion fails or is
    // incomplete, `LeaseCollector` retries later.
    await deleteOrphanSubnets(this.#store).catch((error) =>
      this.#ctx.log.warn('failed to delete claims of removed networks, will retry', { error }),
    )
    return document
  }

  async #change(edit: ManifestUpdater): Promise<Manifest> {
    const store = this.#store
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
      const stored = await store.read(MANIFEST_PATH)
      const parsed = stored && this.#parseStored(stored.value)
      const found = parsed ?? Manifest.parse(undefined)
      if (found.isNew && this.document.isNew) await this.#deps.peersLoaded
      const current = parsed === undefined ? this.document : await this.#merge(found)
      const edited = edit(current).revisedSince(current, Math.floor(this.#ctx.clock.wallMs()))
      const next = this.#authenticator.withTags(edited)
      const written =
        stored === undefined
          ? await store.create(MANIFEST_PATH, next.text)
          : next === found || (await store.replace(MANIFEST_PATH, next.text, stored.version))
      if (written === undefined) continue
      this.#reportRepair(found, current)
      if (next.text !== this.document.text) this.document = next
      this.#onChange(this.document, true)
      await this.#file.save(JSON.parse(this.document.text))
      return next
    }
    const cause = 'too many concurrent changes to the networks'
    throw new NavstarError('STORE_UNREACHABLE', { attempt: 'change the networks', cause })
  }

  /**
   * Parses the stored manifest. Returns undefined if it is not a JSON object and this node has an
   * authenticated copy to replace it. A newer version also writes a JSON object, because this
   * version must be able to read it during an upgrade.
   *
   * @throws NavstarError `NETWORKS_UNREADABLE`
   */
  #parseStored(text: string): Manifest | undefined {
    try {
      return Manifest.parse(text)
    } catch (error) {
      if (!this.#authenticator.isTagged(this.document)) throw error
      this.#ctx.log.error('overwriting unreadable network definitions', { error })
      return undefined
    }
  }

  /**
   * Combines the stored definitions with this node's copy, as far as the stored ones can be trusted.
   *
   * @throws NavstarError `NETWORKS_UNAUTHENTICATED`
   */
  async #merge(stored: Manifest): Promise<Manifest> {
    const { log, clock } = this.#ctx
    const [authenticator, own] = [this.#authenticator, this.document]
    if (authenticator.isAuthentic(stored, own)) {
      if (stored.adoptedMs === own.adoptedMs || !authenticator.isTagged(own))
        return this.#repair(stored)
      // A node has adopted an unverified manifest although an authenticated copy existed. The
      // adopted manifest may be forged, so none of it is merged.
      log.error('discarding network definitions that were adopted without authentication')
      return stored.adoptedMs < own.adoptedMs ? stored : own
    }
    await this.#deps.peersLoaded
    const decision = authenticator.decideOnUnauthenticated(own)
    if (decision === 'overwrite') {
      log.error('overwriting network definitions that were written without the cluster key')
      return this.document
    }
    log.warn('adopting unauthenticated network definitions, because no node has a copy')
    return stored.withBoundedRevisions().withAdoptedMs(Math.floor(clock.wallMs()))
  }

  /**
   * Restores network definitions that the allocation store has lost, by merging in this node's
   * cached copy. Another node may have created a conflicting network after the loss. Of two
   * conflicting networks, the one that more nodes use is kept.
   */
  async #repair(stored: Manifest): Promise<Manifest> {
    const { peersLoaded, peerSubnets, describeUsers } = this.#deps
    const rivals = new Set<NetworkId>()
    const merged = stored.repairedFrom(this.document, (_, rival) => {
      rivals.add(rival.id)
      return true
    })
    if (rivals.size === 0) return merged
    await peersLoaded
    const claimCounts = new Map<NetworkId, number>()
    for (const id of rivals)
      claimCounts.set(id, (await this.#store.readAll(subnetsPathOf(id))).size)
    return stored.repairedFrom(this.document, (own, rival) => {
      const subnetCount = 1 + peerSubnets().filter(({ networkId }) => networkId === own.id).length
      const bySubnets = subnetCount - (claimCounts.get(rival.id) ?? 0)
      return (bySubnets || describeUsers(own).length - describeUsers(rival).length) > 0
    })
  }

  #reportRepair(stored: Manifest, repaired: Manifest): void {
    const names = new Set([...stored.networks.keys(), ...repaired.networks.keys()])
    const changed = [...names].filter(
      (name) => !isDeepStrictEqual(stored.networks.get(name), repaired.networks.get(name)),
    )
    if (changed.length === 0) return
    this.#deps.repairs.add('network', `the store had lost changes to ${changed.join(', ')}`)
  }
}

/**
 * Cleans up the allocation store after overlay networks have been removed. Once all nodes have
 * released their subnets of a removed network, the records of those subnets are deleted. Another
 * network can then use the address range.
 *
 * A node that has not yet seen the removal may still reserve a subnet, but releases it again.
 *
 * @returns the number of removed networks in which a node still holds a subnet
 * @throws NavstarError `STORE_UNREACHABLE`, `STORE_FORBIDDEN`, `NETWORKS_UNREADABLE`
 */
export async function deleteOrphanSubnets(store: KeyValueStore): Promise<number> {
  // Read the subnet claims first and the network definitions second. In the opposite order, a
  // network created between the two reads would have subnets but no definition, and would be
  // mistaken for a removed network.
  const pools = await store.readAll(SUBNETS_PATH)
  const stored = await store.read(MANIFEST_PATH)
  if (stored === undefined) return 0
  const document = Manifest.parse(stored.value)
  const held = new Set<string>()
  for (const [id, { version }] of pools) {
    if (document.ids.has(id)) continue
    const path = `${SUBNETS_PATH}/${id}`
    const claims = [...(await store.readAll(path)).values()]
    if (claims.some(({ value }) => value !== RELEASED)) held.add(id)
    else await store.remove(path, version)
  }
  const next = document.withFormer(held)
  if (next !== document) await store.replace(MANIFEST_PATH, next.text, stored.version)
  return held.size
}
