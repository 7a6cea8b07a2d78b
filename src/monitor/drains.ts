import { isDeepStrictEqual } from 'node:util'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { openStateFile, type StateFile } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import {
  type BackendRecord,
  type BackendRecordKey,
  backendHostOf,
  isExternalBackend,
} from '../model/backend.ts'
import type { Ip } from '../model/ip.ts'
import type { NodeId } from '../model/node.ts'
import { type GossipRecordId, parseRecordId, RECORD_KINDS } from '../model/record.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { Inventory } from './health/inventory.ts'
import { isWholeHostDrained } from './health/timeline.ts'
import type { MonitorGossip } from './inputs.ts'
import { decodeSummary, StatusPublisher, WHOLE_HOST } from './node-summary.ts'

const fileSchema = v.array(
  v.tuple([
    v.string(),
    v.object({
      sinceMs: v.number(),
      origin: v.optional(v.string()),
      keys: v.array(v.custom<BackendRecordKey>((key) => typeof key === 'string')),
    }),
  ]),
)

type DrainsContext = Pick<DaemonContext, 'clock' | 'log' | 'scope' | 'state' | 'stateDirectory'>
type PeerTables = Pick<MonitorGossip, 'self' | 'members' | 'records'>
/** Returns true if an address belongs to this host or to one of its containers. */
type LocalAddressTest = (address: Ip, nodeIp: Ip) => boolean
type BackendTable = Table<BackendRecordKey, BackendRecord>

interface Drain {
  readonly sinceMs: number
  /** The node that ordered the drain. */
  readonly origin?: string | undefined
  /**
   * The unique keys of the drained backends. A key includes the task's identity, so a new task that
   * reuses the same address and port is not drained.
   */
  readonly keys: readonly BackendRecordKey[]
}

/**
 * Finds the backends with the given `address:port`. A task can have several addresses, such as IPv4
 * and IPv6, so the result also includes the same task's backends on that port at its other
 * addresses.
 */
export function findBackendsByEndpoint(
  endpoint: string,
  records: readonly BackendRecord[],
): BackendRecord[] {
  const named = records.filter(
    (each) => endpoint.includes(each.address) && formatEndpoint(each) === endpoint,
  )
  return records.filter((each) =>
    named.some(({ taskKey, port }) => each.port === port && each.taskKey === taskKey),
  )
}

/**
 * Returns the backends whose connections count for a drained host. A backend from the services file
 * can be at a secondary address of the host, which only the host itself knows. The host reveals
 * that by publishing the backend as drained.
 */
export function findBackendsOfDrainedHost(
  host: string,
  records: readonly BackendRecord[],
  inventory: Pick<Inventory, 'nodeRunning'>,
): BackendRecord[] {
  return records.filter(
    (each) =>
      backendHostOf(each) === host ||
      (each.nodeIp === host &&
        each.weight === 0 &&
        each.drainReason === undefined &&
        inventory.nodeRunning(each) === undefined),
  )
}

/** A drained member's address stays drained while it is down, unless a live member has taken it over. */
function listAddressesOfDrainedMembers(
  drained: ReadonlySet<NodeId>,
  members: PeerTables['members'],
): Set<Ip> {
  const { rows } = members.snapshot
  const addresses = new Set<Ip>()
  let isAnyDown = false
  for (const id of drained) {
    const member = rows.get(id)
    if (member === undefined || member.state === 'left') continue
    addresses.add(member.endpoint.address)
    isAnyDown ||= member.state !== 'alive'
  }
  for (const { id, state, endpoint } of isAnyDown ? rows.values() : []) {
    if (state === 'alive' && !drained.has(id)) addresses.delete(endpoint.address)
  }
  return addresses
}

/**
 * Stores which of this node's backends an operator has drained, or that the whole host is drained.
 */
export class DrainStore {
  /**
   * Publishes this node's status by gossip, including the list of drained backends. The publisher
   * is created here rather than in the cluster monitor, because gossip needs it before the monitor
   * has started.
   */
  readonly summary: StatusPublisher = new StatusPublisher()
  readonly records: readonly RecordSource[] = [
    { kinds: [RECORD_KINDS.summary], records: this.summary.records },
  ]
  readonly #ctx: DrainsContext
  readonly #file: StateFile<[string, Drain][]>
  readonly #drains: Map<string, Drain>
  #input: BackendTable = new Table()
  readonly #output: BackendTable = new Table()
  #drainedPeerAddresses: ReadonlySet<Ip> = new Set()
  #readLocalAddressTest: () => LocalAddressTest = () => () => false

  constructor(ctx: DrainsContext) {
    this.#ctx = ctx
    this.#file = openStateFile(ctx, 'drains.json', fileSchema)
    this.#drains = new Map(this.#file.take())
    this.#publish()
  }

  /**
   * Returns a continuously updated copy of the backend table in which drained backends have weight
   * 0. Call it only once.
   */
  apply(backends: BackendTable, readLocalAddressTest: () => LocalAddressTest): BackendTable {
    this.#readLocalAddressTest = readLocalAddressTest
    this.#input = backends
    this.#refresh(backends.snapshot.rows.keys())
    this.#ctx.scope.defer(backends.onChange(({ keys }) => this.#refresh(keys)))
    return this.#output
  }

  get isHostDrained(): boolean {
    return this.#drains.has(WHOLE_HOST)
  }

  /** Lists this host's addresses among those of the backends that its services file names. */
  listOwnListedAddresses(): Ip[] {
    const isLocalAddress = this.#readLocalAddressTest()
    const own = [...this.#input.snapshot.rows.values()].filter(
      (record) => isExternalBackend(record) && isLocalAddress(record.address, record.nodeIp),
    )
    return [...new Set(own.map(({ address }) => address))]
  }

  /** Drains the backends that the services file lists at the address of a drained peer. */
  followPeerDrains({ self, members, records }: PeerTables): void {
    const drained = new Set<NodeId>()
    const update = () => {
      const addresses = listAddressesOfDrainedMembers(drained, members)
      if (isDeepStrictEqual(addresses, this.#drainedPeerAddresses)) return
      this.#drainedPeerAddresses = addresses
      this.#refresh(this.#input.snapshot.rows.keys())
    }
    const readSummaries = (ids: Iterable<GossipRecordId>) => {
      let hasChanged = false
      for (const id of ids) {
        const { node, kind, key } = parseRecordId(id)
        if (kind !== RECORD_KINDS.summary || key !== '' || node === self) continue
        const record = records.snapshot.rows.get(id)
        const isDrained = isWholeHostDrained(record && decodeSummary(record, 0))
        hasChanged ||= isDrained !== drained.has(node)
        if (isDrained) drained.add(node)
        else drained.delete(node)
      }
      if (hasChanged) update()
    }
    readSummaries(records.snapshot.rows.keys())
    this.#ctx.scope.defer(records.onChange(({ keys }) => readSummaries(keys)))
    this.#ctx.scope.defer(members.onChange(update))
  }

  /** Drains or undrains one backend (`target` is its `address:port`) or the whole node (`host`). */
  async set(target: string, isDrained: boolean, origin?: string): Promise<void> {
    const { clock, log } = this.#ctx
    const { rows } = this.#input.snapshot
    const byBackend = Map.groupBy(
      findBackendsByEndpoint(target, [...rows.values()]),
      formatEndpoint,
    )
    for (const each of new Set([target, ...byBackend.keys()])) {
      const keys = byBackend.get(each)?.map(({ key }) => key) ?? []
      if (!isDrained) this.#drains.delete(each)
      else if (!this.#drains.has(each))
        this.#drains.set(each, { sinceMs: clock.wallMs(), keys, origin })
    }
    log.info(isDrained ? 'drained by an operator' : 'no longer drained', { target, origin })
    this.#refresh(rows.keys())
    await this.#save()
  }

  #refresh(keys: Iterable<BackendRecordKey>): void {
    const { rows, isComplete } = this.#input.snapshot
    for (const [target, drain] of isComplete ? this.#drains : []) {
      if (target === WHOLE_HOST || drain.keys.some((key) => rows.has(key))) continue
      this.#drains.delete(target)
      this.#ctx.scope.run(() => this.#save())
    }
    let isLocalAddress: LocalAddressTest | undefined
    const isOnThisHost = (record: BackendRecord) => {
      if (!isExternalBackend(record)) return true
      isLocalAddress ??= this.#readLocalAddressTest()
      return isLocalAddress(record.address, record.nodeIp)
    }
    const changes = [...keys].map(
      (key) => [key, this.#applyDrain(rows.get(key), isOnThisHost)] as const,
    )
    this.#output.update(changes, isComplete)
  }

  #applyDrain(
    record: BackendRecord | undefined,
    isOnThisHost: (record: BackendRecord) => boolean,
  ): BackendRecord | undefined {
    if (record === undefined || this.#drains.size + this.#drainedPeerAddresses.size === 0)
      return record
    const isDrained =
      this.#drains.get(formatEndpoint(record))?.keys.includes(record.key) ||
      (this.isHostDrained && isOnThisHost(record)) ||
      (isExternalBackend(record) && this.#drainedPeerAddresses.has(record.address))
    if (!isDrained) return record
    // Set the backend's weight to 0, which stops new connections to it. Also remove its
    // `drainReason`: other nodes interpret weight 0 without a reason as a drain by an operator.
    const { drainReason: _, ...rest } = record
    return { ...rest, weight: 0 }
  }

  #publish(): void {
    const drains = [...this.#drains].map(([target, { sinceMs, origin }]) => ({
      target,
      sinceMs,
      origin,
    }))
    this.summary.setDrains(drains)
  }

  async #save(): Promise<void> {
    this.#publish()
    await this.#file.save([...this.#drains])
  }
}
