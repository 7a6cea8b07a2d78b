/**
 * The reconcile target of the table in `ruleset.ts`, and the index of the backends that it lists.
 *
 * Without the table, connections to those backends would pass in plain text. It therefore exists twice:
 * one outlives the daemon, and the other is owned by it and survives `nft flush ruleset`.
 */
import type { NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { listSubnets, readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import { addressToHex, encodeEndpoint } from '../../kernel/nftables-expr.ts'
import { ManagedNftTable, type NftTableChange } from '../../kernel/nftables-table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { OverlayTables } from '../context.ts'
import type { EncryptionStage } from '../peers/peer.ts'
import { BACKENDS_SET, declareTable, ENCRYPTION_TABLE, NODES_SET } from './ruleset.ts'

export type BackendTable = Table<BackendRecordKey, BackendRecord>

const OWNED = { name: `${ENCRYPTION_TABLE}-owned`, isOwned: true } as const

interface TableChange {
  readonly kind: 'table'
  readonly table: ManagedNftTable
  readonly change: NftTableChange
}

interface TableInputs extends Pick<OverlayTables, 'nodeIp' | 'peers'> {
  readonly stage: () => EncryptionStage
  /** True if the endpoint is one that the tunnel itself needs on the underlay. */
  readonly isReserved: (backend: BackendRecord) => boolean
}

export class TableSync implements Reconcilable<TableChange> {
  readonly #kernel: NetNamespace
  readonly #inputs: TableInputs
  #tables: readonly ManagedNftTable[] | undefined
  /** The backends at the addresses of their nodes. */
  readonly #backends = new Map<BackendRecordKey, BackendRecord>()
  #hasAllBackends = false
  #nodeIp: Ip | undefined
  #localIp: Ip | undefined

  constructor(kernel: NetNamespace, inputs: TableInputs) {
    this.#kernel = kernel
    this.#inputs = inputs
  }

  /** Takes note of changed backends. Returns true if the table may have to change. */
  update({ snapshot }: BackendTable, keys: Iterable<BackendRecordKey>): boolean {
    let isChanged = this.#hasAllBackends !== snapshot.isComplete
    this.#hasAllBackends = snapshot.isComplete
    for (const key of keys) {
      const backend = snapshot.rows.get(key)
      const isAtNode =
        backend !== undefined &&
        backend.address === backend.nodeIp &&
        !this.#inputs.isReserved(backend)
      if (isAtNode) this.#backends.set(key, backend)
      if (isAtNode || this.#backends.delete(key)) isChanged = true
    }
    return isChanged
  }

  async observe(): Promise<void> {
    const nodeIp = this.#inputs.nodeIp()
    this.#nodeIp = nodeIp
    if (nodeIp === undefined) return
    const links = await readLinks(this.#kernel.routes, nodeIp)
    const isLocal = links.some((link) => link.addresses.some(({ address }) => address === nodeIp))
    const uplink = links
      .flatMap(({ role, addresses }) => (role === 'uplink' ? addresses : []))
      .find(({ address, scope }) => scope === 0 && familyOf(address) === familyOf(nodeIp))
    const localIp = isLocal ? undefined : uplink?.address
    this.#localIp = localIp
    const containerSubnets = links.filter(({ role }) => role === 'container').flatMap(listSubnets)
    const stage = this.#inputs.stage()
    const { chains, sets } = declareTable({ stage, nodeIp, localIp, containerSubnets })
    this.#tables ??= await this.#createTables()
    for (const table of this.#tables) {
      table.declaration = { ...table.declaration, chains, sets }
      await table.read()
    }
  }

  /** A kernel without owned tables rejects the empty one. */
  async #createTables(): Promise<readonly ManagedNftTable[]> {
    const { nftables } = this.#kernel
    const [outcome] = await nftables.transaction([
      { kind: 'addTable', table: OWNED.name, isOwned: true },
    ])
    return [{ name: ENCRYPTION_TABLE }, ...(outcome?.applied ? [OWNED] : [])].map(
      (each) => new ManagedNftTable(nftables, { ...each, chains: [], sets: {} }),
    )
  }

  plan(): readonly TableChange[] {
    const [nodeIp, tables = []] = [this.#nodeIp, this.#tables]
    if (nodeIp === undefined) return []
    const { rows: peers, isComplete } = this.#inputs.peers.snapshot
    const keep = (set: string) => tables.flatMap(({ elements }) => [...(elements.get(set) ?? [])])
    const backends = new Map(this.#hasAllBackends ? [] : keep(BACKENDS_SET))
    const nodes = new Map(isComplete ? [] : keep(NODES_SET))
    const localIp = this.#localIp ?? nodeIp
    for (const backend of this.#backends.values()) {
      const isServer = backend.node && peers.get(backend.node)?.hasUnverifiedNodeIp
      if (familyOf(backend.address) === familyOf(nodeIp) && !isServer)
        backends.set(encodeEndpoint(backend), '')
      if (backend.address === nodeIp)
        backends.set(encodeEndpoint({ ...backend, address: localIp }), '')
    }
    nodes.set(addressToHex(localIp), '')
    for (const peer of peers.values())
      if (familyOf(peer.nodeIp) === familyOf(nodeIp) && !peer.hasUnverifiedNodeIp)
        nodes.set(addressToHex(peer.nodeIp), '')
    const elements = new Map([
      [BACKENDS_SET, backends],
      [NODES_SET, nodes],
    ])
    return tables.flatMap((table) =>
      table.plan(elements).map((change) => ({ kind: 'table', table, change }) as const),
    )
  }

  async apply(changes: readonly TableChange[]): Promise<readonly NavstarError[]> {
    for (const { table, change } of changes) await table.commit(change)
    return []
  }
}
