/**
 * Parses and edits the network manifest, a JSON document in the allocation store that defines all
 * overlay networks. It is a single document so that two nodes cannot create overlapping networks
 * concurrently. It has five fields:
 *
 * - `networks` defines each network, e.g.
 *   `{"dcos":{"id":"3f9a01c2d5e6f708","subnets":["9.0.0.0/8/24"]}}`.
 * - `former` lists removed networks in which nodes may still hold subnets, e.g.
 *   `{"<id>":["9.0.0.0/8/24"]}`.
 * - `revisions` has the revision of each network's last change, e.g.
 *   `{"<id>":{"name":"dcos","revision":1}}`. An id that appears here but not in `networks` marks a
 *   removed network (a tombstone).
 * - `adoptedMs` is the Unix time at which a node without a copy adopted the document unverified.
 * - `tags` authenticates the document with each cluster key, e.g. `{"<key id>":"<HMAC in hex>"}`.
 *
 * Edits are pure functions, and preserve unknown fields and entries.
 */

import { networkInterfaces } from 'node:os'
import { isDeepStrictEqual } from 'node:util'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  NON_UNICAST_RANGES,
  parseCidr,
  type ReservedRange,
} from '../../model/cidr.ts'
import {
  findByBridge,
  type Network,
  type NetworkId,
  type NetworkName,
  type NetworkSpec,
  OVERLAY_LINK_NAME,
  parseNetworkId,
} from '../../model/network.ts'
import {
  formatNetworkRange,
  NETWORK_FIELDS,
  parseNetwork,
  parseNetworks,
  toNetworkJson,
} from '../config.ts'

type Fields = Readonly<Record<string, unknown>>

/**
 * An overlay network's name and revision number. The revision is 1 for a new network. After a
 * change, it is the Unix time of that change in milliseconds.
 */
interface NetworkRevision {
  readonly name: string
  readonly revision: number
}

/**
 * The maximum number of markers for deleted overlay networks (tombstones) that are kept. The oldest
 * are dropped first.
 */
const MAX_TOMBSTONES = 1000
/**
 * The highest revision that is taken from an unauthenticated manifest. It is far above any Unix time
 * in milliseconds, and far enough below 2^53 that later changes can always increment it.
 */
const MAX_UNAUTHENTICATED_REVISION = 2 ** 48

/** An immutable set of all overlay network definitions. Each edit returns a new instance. */
export class Manifest {
  readonly #fields: Fields
  readonly networks: ReadonlyMap<NetworkName, Network>
  /**
   * The stored network definitions that could not be parsed. It maps each network's name to the
   * error message.
   */
  readonly unusable: ReadonlyMap<string, string>
  /** The ids of all networks, including those whose definition could not be parsed. */
  readonly ids: ReadonlySet<string>

  private constructor(fields: Fields) {
    this.#fields = fields
    const former = Object.entries(asObject(fields['former'])).map(parseFormer)
    const networks = new Map<NetworkName, Network>()
    const unusable = new Map<string, string>()
    for (const [name, entry] of Object.entries(this.#entries)) {
      const network = parseEntry(name, entry)
      if (typeof network === 'string') {
        unusable.set(name, network)
        continue
      }
      const isOver = (subnets: readonly Cidr[]) =>
        subnets.some((old) => network.ranges.some(({ cidr }) => cidrsOverlap(old, cidr)))
      const awaits = former.filter(([, subnets]) => isOver(subnets)).map(([id]) => id)
      networks.set(network.name, awaits.length === 0 ? network : { ...network, awaits })
    }
    this.networks = networks
    this.unusable = unusable
    this.ids = new Set(Object.values(this.#entries).map((entry) => String(asObject(entry)['id'])))
  }

  /**
   * Parses the network definitions from their stored JSON. If `text` is undefined, the result has
   * no networks.
   *
   * @throws NavstarError `NETWORKS_UNREADABLE`
   */
  static parse(text: string | undefined): Manifest {
    try {
      const fields: unknown = text === undefined ? {} : JSON.parse(text)
      if (asObject(fields) === EMPTY) throw new Error('expected a JSON object')
      return new Manifest(asObject(fields))
    } catch (cause) {
      throw new NavstarError('NETWORKS_UNREADABLE', { attempt: 'read all networks', cause })
    }
  }

  /** True if no overlay network has ever been defined in this cluster. */
  get isNew(): boolean {
    return this.#fields['networks'] === undefined
  }

  get text(): string {
    return JSON.stringify(this.#fields)
  }

  /**
   * The text that the tags cover. It omits `former`, which only delays new subnets and which any
   * node updates without verifying the manifest.
   */
  get authenticatedText(): string {
    return JSON.stringify({ ...this.#fields, former: undefined, tags: undefined })
  }

  get tags(): Fields {
    return asObject(this.#fields['tags'])
  }

  withTags(tags: Fields): Manifest {
    return new Manifest({ ...this.#fields, tags })
  }

  /** The time at which a node without a copy adopted this manifest unverified, or 0 if none did. */
  get adoptedMs(): number {
    return Math.max(Number(this.#fields['adoptedMs']) || 0, 0)
  }

  withAdoptedMs(adoptedMs: number): Manifest {
    return new Manifest({ ...this.#fields, adoptedMs: adoptedMs || undefined })
  }

  /** Lowers the revisions that are implausibly high. */
  withBoundedRevisions(): Manifest {
    const revisions = this.#revisions
    for (const [id, { name, revision }] of revisions) {
      revisions.set(id, {
        name,
        revision: Math.max(1, Math.min(revision, MAX_UNAUTHENTICATED_REVISION)),
      })
    }
    return this.#withRevisions(revisions)
  }

  /** Returns a copy of the network definitions in which the given network is added or replaced. */
  with(definition: NetworkSpec, id: NetworkId): Manifest {
    const { name, ...json } = toNetworkJson(definition)
    const before = asObject(this.#entries[name])
    const kept = Object.entries(before).filter(([key]) => !KNOWN_FIELDS.includes(key))
    const gone = before['id'] === id ? [] : [before]
    return this.#withNetworks(gone, {
      ...this.#entries,
      [name]: { id, ...json, ...Object.fromEntries(kept) },
    })
  }

  /**
   * Returns a copy without the named network. The name is also removed from the `allow` lists of
   * the remaining networks.
   */
  without(name: string): Manifest {
    const others = Object.entries(this.#entries).filter(([key]) => key !== name)
    return this.#withNetworks(
      [asObject(this.#entries[name])],
      Object.fromEntries(others.map(([key, entry]) => [key, withoutAllowed(entry, name)])),
    )
  }

  /**
   * Returns a copy of the network definitions that no longer lists removed networks whose subnets
   * have all been released. Returns this object if there are none.
   *
   * @param held the ids of the removed networks in which a node still holds a subnet
   */
  withFormer(held: ReadonlySet<string>): Manifest {
    const former = Object.entries(asObject(this.#fields['former']))
    const left = former.filter(([id]) => held.has(id))
    if (left.length === former.length) return this
    return new Manifest({ ...this.#fields, former: Object.fromEntries(left) })
  }

  /** Returns true if the id belongs to an existing network or has a tombstone. */
  hasRecordOfId(id: string): boolean {
    return this.ids.has(id) || this.#revisions.has(id)
  }

  /** Returns true if a network with the bridge of this name exists or has a tombstone. */
  hasRecordOf(name: string): boolean {
    const defined = Object.keys(this.#entries).map((each) => ({ name: each }))
    const all = [...defined, ...this.#revisions.values()]
    return findByBridge(all, name) !== undefined
  }

  /**
   * Returns a copy of this list of overlay networks, with a deletion marker (tombstone) added for
   * the network `name`. It is used to remove a network that is already missing from the list.
   */
  withTombstone(name: string, id: NetworkId, wallMs: number): Manifest {
    return this.#withRevisions(this.#revisions.set(id, { name, revision: wallMs }))
  }

  /**
   * Returns a copy of these network definitions with updated revision numbers. Each network that
   * was added, changed or removed since `before` gets a new revision number.
   */
  revisedSince(before: Manifest, wallMs: number): Manifest {
    const revisions = this.#revisions
    const [old, now] = [before.#entriesById, this.#entriesById]
    for (const [id, [name]] of [...old, ...now]) {
      const revision = revisions.get(id)?.revision ?? 0
      const isChanged = old.has(id) && !isDeepStrictEqual(old.get(id), now.get(id))
      revisions.set(id, {
        name,
        revision: isChanged ? Math.max(revision + 1, wallMs) : revision || 1,
      })
    }
    return this.#withRevisions(revisions)
  }

  /**
   * Restores network definitions that the allocation store has lost. This object holds the
   * definitions from the store, and `own` is a node's cached copy. Returns the merged
   * definitions, or this object if the store lacks nothing.
   *
   * If either side marks a network as deleted (a tombstone), it stays deleted. Otherwise the
   * definition with the higher revision number is used.
   *
   * @param prefersOwn chooses between two independently created networks with the same name or
   * overlapping ranges. It returns true to keep the one from `own`. The other network is marked as
   * deleted.
   */
  repairedFrom(own: Manifest, prefersOwn: (own: Network, stored: Network) => boolean): Manifest {
    const revisions = this.#revisions
    const [entries, ownEntries] = [this.#entriesById, own.#entriesById]
    for (const [id, change] of own.#revisions) {
      const [stored, entry] = [revisions.get(id), ownEntries.get(id)]
      const isNewer = change.revision > (stored?.revision ?? 0)
      if (isNewer) revisions.set(id, change)
      if (entry === undefined) entries.delete(id)
      else if (isNewer && entries.has(id)) entries.set(id, entry)
      else if (stored === undefined) this.#restore(entries, { own, id }, prefersOwn)
    }
    if (isDeepStrictEqual(entries, this.#entriesById)) return this.#withRevisions(revisions)
    const gone = [...this.#entriesById].filter(([id]) => !entries.has(id))
    const former = { ...asObject(own.#fields['former']), ...asObject(this.#fields['former']) }
    return new Manifest({ ...this.#fields, former })
      .#withNetworks(
        gone.map(([, [, entry]]) => entry),
        Object.fromEntries(entries.values()),
      )
      .#withRevisions(revisions)
  }

  /**
   * Adds a network to `entries` that exists in a node's cached definitions (`own`) but not in the
   * allocation store. If it conflicts with networks in the store, it replaces them only if
   * `prefersOwn` chooses it over each of them.
   */
  #restore(
    entries: Map<string, readonly [name: string, entry: Fields]>,
    { own, id }: { readonly own: Manifest; readonly id: string },
    prefersOwn: (own: Network, stored: Network) => boolean,
  ): void {
    const entry = own.#entriesById.get(id)
    const network = [...own.networks.values()].find((each) => each.id === id)
    // A network definition from a newer navstar version may be unparsable here, so its address
    // ranges cannot be checked for overlaps. Skip such a definition if its name is already in use.
    if (entry === undefined || (network === undefined && entry[0] in this.#entries)) return
    const rivals = [...this.networks.values()].filter(
      (other) =>
        network &&
        entries.has(other.id) &&
        !own.hasRecordOfId(other.id) &&
        areRivals(network, other),
    )
    if (network !== undefined && !rivals.every((rival) => prefersOwn(network, rival))) return
    for (const rival of rivals) entries.delete(rival.id)
    entries.set(id, entry)
  }

  /** Returns a new map on each call, so the caller may modify it. */
  get #revisions(): Map<string, NetworkRevision> {
    const listed = Object.entries(asObject(this.#fields['revisions']))
    return new Map(
      listed.map(([id, json]) => {
        const { name, revision } = asObject(json)
        return [id, { name: String(name), revision: Number(revision) || 1 }]
      }),
    )
  }

  #withRevisions(revisions: Map<string, NetworkRevision>): Manifest {
    const tombstones = [...revisions].filter(([id]) => !this.ids.has(id))
    tombstones.sort(([a, left], [b, right]) => right.revision - left.revision || (a < b ? -1 : 1))
    for (const [id] of tombstones.slice(MAX_TOMBSTONES)) revisions.delete(id)
    if (isDeepStrictEqual(revisions, this.#revisions)) return this
    return new Manifest({ ...this.#fields, revisions: Object.fromEntries(revisions) })
  }

  get #entriesById(): Map<string, readonly [name: string, entry: Fields]> {
    const entries = Object.entries(this.#entries).map(
      ([name, json]) => [name, asObject(json)] as const,
    )
    return new Map(entries.map((entry) => [String(entry[1]['id']), entry]))
  }

  get #entries(): Fields {
    return asObject(this.#fields['networks'])
  }

  #withNetworks(gone: readonly Fields[], networks: Fields): Manifest {
    const former = gone.filter(({ id }) => id !== undefined).map(({ id, subnets }) => [id, subnets])
    const all = { ...asObject(this.#fields['former']), ...Object.fromEntries(former) }
    return new Manifest({ ...this.#fields, networks, former: all })
  }
}

/** Returns true if two networks cannot coexist, because they share a name or addresses. */
function areRivals(left: Network, right: Network): boolean {
  const overlaps = ({ cidr }: Network['ranges'][number]) =>
    right.ranges.some((range) => cidrsOverlap(range.cidr, cidr))
  return left.name === right.name || left.ranges.some(overlaps)
}

const KNOWN_FIELDS = ['id', ...NETWORK_FIELDS]

/** Parses the stored record of a removed network: its id and its ranges, e.g. `9.0.0.0/8/24`. */
function parseFormer([id, subnets]: readonly [string, unknown]): [string, readonly Cidr[]] {
  const texts = Array.isArray(subnets) ? subnets.map(String) : []
  const cidrs = texts.map((text) => parseCidr(text.slice(0, text.lastIndexOf('/'))))
  return [id, cidrs.filter((cidr) => cidr !== undefined)]
}

/** Parses one stored network definition. Returns an error message if it is invalid. */
function parseEntry(name: string, entry: unknown): Network | string {
  const fields = asObject(entry)
  const id = typeof fields['id'] === 'string' ? parseNetworkId(fields['id']) : undefined
  const parsed = parseNetwork({ ...fields, name }, false)
  if (parsed.kind === 'problems') return parsed.problems.join('; ')
  return id === undefined ? 'it has no id' : { id, ...parsed.definition }
}

function withoutAllowed(entry: unknown, name: string): Fields {
  const { allow, ...fields } = asObject(entry)
  if (!Array.isArray(allow)) return asObject(entry)
  const left = allow.filter((each) => each !== name)
  return left.length === 0 ? fields : { ...fields, allow: left }
}

const EMPTY: Fields = Object.freeze({})

/** Returns the value if it is a JSON object, and an empty object otherwise. */
function asObject(value: unknown): Fields {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
    ? (value as Fields)
    : EMPTY
}

/**
 * The inputs for adding or changing a network: the address ranges that it must not overlap, and a
 * generator of network ids.
 */
export interface ManifestRules {
  readonly reserved: readonly ReservedRange[]
  /** Generates the id of a new overlay network. */
  readonly newId: (definition: NetworkSpec) => NetworkId
}

/**
 * The overlay networks that a new cluster gets if none are configured. Unlike in DC/OS, `dcos6`
 * also has an IPv4 range, without which Docker cannot join it. That range is part of the reserved
 * 240.0.0.0/4 (RFC 1112 §4), which Linux routes but the Internet does not, so it hides no host.
 *
 * **Source:** dcos `gen/calc.py` (dcos_overlay_network)
 */
export const DEFAULT_NETWORKS: readonly NetworkSpec[] = parseNetworks([
  { name: 'dcos', subnets: ['9.0.0.0/8/24'] },
  { name: 'dcos6', subnets: ['246.0.0.0/8/24', 'fd01:b::/64/80'] },
])

/**
 * Returns the network definitions with one network added. They are returned unchanged if an
 * identical network exists.
 *
 * @throws NavstarError `NETWORK_INVALID`, `NETWORK_EXISTS`
 */
export function addNetwork(
  document: Manifest,
  definition: NetworkSpec,
  rules: ManifestRules,
): Manifest {
  const attempt = `add network ${definition.name}`
  const existing = document.networks.get(definition.name)
  if (existing !== undefined && matchesDefinition(existing, definition)) return document
  if (
    findByBridge(document.networks.values(), definition.name) ||
    document.unusable.has(definition.name)
  )
    throw new NavstarError('NETWORK_EXISTS', { attempt })
  assertNoOverlaps(
    attempt,
    findOverlaps(definition, [...document.networks.values()], rules.reserved),
  )
  return document.with(definition, rules.newId(definition))
}

/**
 * Returns the cluster's network definitions, extended by the networks from the daemon's
 * configuration that do not exist yet. An existing network is left unchanged, and an error is
 * reported if it contradicts a field that the configuration sets.
 *
 * @param onProblem receives an error for each network that differs or cannot be added
 */
export function addConfiguredNetworks(
  document: Manifest,
  configured: readonly NetworkSpec[],
  rules: ManifestRules,
  onProblem: (problem: NavstarError) => void,
): Manifest {
  return configured.reduce((completed, definition) => {
    const attempt = `have network ${definition.name} as configured`
    const existing = completed.networks.get(definition.name)
    if (existing !== undefined) {
      const actual = toNetworkJson(existing)
      if (!isDeepStrictEqual(actual, { ...actual, ...toNetworkJson(definition) })) {
        const cause = `it is ${JSON.stringify(actual)}`
        onProblem(new NavstarError('NETWORK_CONFIG_MISMATCH', { attempt, cause }))
      }
      return completed
    }
    try {
      return addNetwork(completed, definition, rules)
    } catch (error) {
      onProblem(toNavstarError(error, attempt))
      return completed
    }
  }, document)
}

/**
 * Changes fields of a network definition; `null` removes a field. A network whose address ranges
 * change gets a new id, so that subnet allocations from the old ranges do not carry over.
 *
 * @throws NavstarError `NETWORK_INVALID`, `NETWORK_UNKNOWN`
 */
export function updateNetwork(
  document: Manifest,
  { name, ...fields }: { readonly name: string; readonly [field: string]: unknown },
  rules: ManifestRules,
): Manifest {
  const attempt = `change network ${name}`
  const existing = getNetwork(document, name, attempt)
  const merged = Object.entries({ ...toNetworkJson(existing), ...fields })
  const json = Object.fromEntries(merged.filter(([, value]) => value !== null))
  const definition = requireNetworkSpec(json, attempt)
  if (matchesDefinition(existing, definition)) return document
  assertNoOverlaps(
    attempt,
    findOverlaps(definition, [...document.networks.values()], rules.reserved),
  )
  const hasSameRanges = isDeepStrictEqual(existing.ranges, definition.ranges)
  return document.with(definition, hasSameRanges ? existing.id : rules.newId(definition))
}

/** Looks up a network by name. @throws NavstarError `NETWORK_UNKNOWN` */
export function getNetwork(document: Manifest, name: string, attempt: string): Network {
  const network = [...document.networks.values()].find((each) => each.name === name)
  if (network === undefined) throw new NavstarError('NETWORK_UNKNOWN', { attempt })
  return network
}

/**
 * Parses an overlay network definition that an operator has supplied as JSON.
 *
 * @throws NavstarError `NETWORK_INVALID`, listing all errors
 */
export function requireNetworkSpec(json: unknown, attempt: string): NetworkSpec {
  const parsed = parseNetwork(json)
  if (parsed.kind === 'definition') return parsed.definition
  throw new NavstarError('NETWORK_INVALID', { attempt, cause: parsed.problems.join('; ') })
}

function matchesDefinition(network: Network, definition: NetworkSpec): boolean {
  return isDeepStrictEqual(toNetworkJson(network), toNetworkJson(definition))
}

function assertNoOverlaps(attempt: string, conflicts: readonly string[]): void {
  if (conflicts.length === 0) return
  throw new NavstarError('NETWORK_INVALID', { attempt, cause: conflicts.join('; ') })
}

/** Returns the subnets of this host's interfaces, except those of overlay networks. */
export function listHostSubnets(): readonly ReservedRange[] {
  const links = Object.entries(networkInterfaces()).filter(
    ([link]) => !OVERLAY_LINK_NAME.test(link),
  )
  return links.flatMap(([link, addresses = []]) =>
    addresses.flatMap(({ address, cidr: text }) => {
      const cidr = parseCidr(text ?? '')
      return cidr === undefined ? [] : [{ name: `this host’s address ${address} on ${link}`, cidr }]
    }),
  )
}

/**
 * Returns one message for each overlap of the network with another network or a reserved range.
 *
 * @param networks all existing networks; the one with the same name is skipped
 */
export function findOverlaps(
  network: NetworkSpec,
  networks: readonly NetworkSpec[],
  reserved: readonly ReservedRange[],
): readonly string[] {
  const others = networks.filter(({ name }) => name !== network.name)
  const taken: readonly ReservedRange[] = [
    ...others.flatMap(({ name, ranges }) =>
      ranges.map(({ cidr }) => ({ name: `network ${name}`, cidr })),
    ),
    ...reserved,
    ...NON_UNICAST_RANGES,
  ]
  return network.ranges.flatMap((range) =>
    taken
      .filter(({ cidr }) => cidrsOverlap(cidr, range.cidr))
      .map(
        ({ name, cidr }) =>
          `subnet ${formatNetworkRange(range)} of network ${network.name} overlaps with ${name}, ${formatCidr(cidr)}`,
      ),
  )
}
