/**
 * The reconcile target of the table in `ruleset.ts`, and the index of the backends that it lists.
 *
 * Without the table, connections to those backends would pass in plain text. It therefore exists twice:
 * one outlives the daemon, and the other is owned by it and survives `nft flush ruleset`.
 */
import type { NavstarError } from '../../base/errors.ts'
import { fallBack } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { listSubnets, readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import { addressToHex, encodeEndpoint, type NftElements } from '../../kernel/nftables-sets.ts'
import { ManagedNftTable, type NftTableChange, planElements } from '../../kernel/nftables-table.ts'
import { assertApplied, NETFILTER_UNSUPPORTED } from '../../kernel/operation.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { OverlayTables } from '../context.ts'
import type { EncryptionStage } from '../peers/peer.ts'
import { BACKENDS_SET, declareTable, ENCRYPTION_TABLE, NODES_SET } from './ruleset.ts'

export type BackendTable = Table<BackendRecordKey, BackendRecord>

const OWNED_TABLE = `${ENCRYPTION_TABLE}-owned`

type TableChange = NftTableChange | { readonly kind: 'copy' }

interface TableInputs extends Pick<OverlayTables, 'nodeIp' | 'peers'> {
  readonly stage: () => EncryptionStage
  /** True if the endpoint is one that the tunnel itself needs on the underlay. */
  readonly isReserved: (backend: BackendRecord) => boolean
}

export class TableSync implements Reconcilable<TableChange> {
  readonly #kernel: NetNamespace
  readonly #inputs: TableInputs
  #table: ManagedNftTable | undefined
  /** The elements of the owned copy. Undefined until it exists. */
  #copied: NftElements | undefined
  #copy: 'current' | 'outdated' | 'unsupported' = 'outdated'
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
    const declaration = declareTable({ stage, nodeIp, localIp, containerSubnets })
    this.#table ??= new ManagedNftTable(this.#kernel.nftables, declaration)
    this.#table.declaration = declaration
    await this.#table.read()
    if (!this.#table.isIntact && this.#copy === 'current') this.#copy = 'outdated'
  }

  plan(): readonly TableChange[] {
    const [nodeIp, table] = [this.#nodeIp, this.#table]
    if (nodeIp === undefined || table === undefined) return []
    const changes = table.plan(this.#buildElements(nodeIp, table))
    return changes.length > 0 || this.#copy === 'outdated' ? [...changes, { kind: 'copy' }] : []
  }

  #buildElements(nodeIp: Ip, table: ManagedNftTable): NftElements {
    const { rows: peers, isComplete } = this.#inputs.peers.snapshot
    const keep = (set: string) =>
      [table.elements, this.#copied].flatMap((all) => [...(all?.get(set) ?? [])])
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
    return new Map([
      [BACKENDS_SET, backends],
      [NODES_SET, nodes],
    ])
  }

  async apply(changes: readonly TableChange[]): Promise<readonly NavstarError[]> {
    const table = this.#table
    if (table === undefined) return []
    for (const change of changes)
      await (change.kind === 'table' ? table.commit(change) : this.#updateCopy(table))
    return []
  }

  async #updateCopy({ declaration, elements }: ManagedNftTable): Promise<void> {
    if (this.#copy === 'unsupported') return
    const before = this.#copy === 'current' ? this.#copied : undefined
    this.#copy = 'outdated'
    if (before) {
      const operations = planElements({ ...declaration, name: OWNED_TABLE }, before, elements)
      assertApplied(
        `change table ${OWNED_TABLE}`,
        await this.#kernel.nftables.transaction(operations),
      )
      this.#copy = 'current'
    } else {
      this.#copy = await this.#kernel
        .copyToOwnedTable(ENCRYPTION_TABLE, OWNED_TABLE)
        .then(() => 'current' as const, fallBack('unsupported' as const, ...NETFILTER_UNSUPPORTED))
    }
    this.#copied = elements
  }
}
