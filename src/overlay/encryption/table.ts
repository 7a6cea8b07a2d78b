/** The reconcile target of the table in `ruleset.ts`, and the index of the backends that it lists. */
import type { NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import { encodeEndpoint } from '../../kernel/nftables-expr.ts'
import { ManagedNftTable, type NftTableChange } from '../../kernel/nftables-table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { OverlayTables } from '../context.ts'
import type { EncryptionStage } from '../peers/peer.ts'
import { BACKENDS_SET, declareTable, ENCRYPTION_TABLE } from './ruleset.ts'

export type BackendTable = Table<BackendRecordKey, BackendRecord>

interface TableInputs extends Pick<OverlayTables, 'nodeIp' | 'peers'> {
  readonly stage: () => EncryptionStage
}

export class TableSync implements Reconcilable<NftTableChange> {
  readonly #kernel: NetNamespace
  readonly #inputs: TableInputs
  readonly #table: ManagedNftTable
  /** The backends at the addresses of their nodes. */
  readonly #backends = new Map<BackendRecordKey, BackendRecord>()
  #hasAllBackends = false
  #nodeIp: Ip | undefined

  constructor(kernel: NetNamespace, inputs: TableInputs) {
    this.#kernel = kernel
    this.#inputs = inputs
    const empty = { name: ENCRYPTION_TABLE, chains: [], sets: {} }
    this.#table = new ManagedNftTable(kernel.nftables, empty)
  }

  /** Takes note of changed backends. Returns true if the table may have to change. */
  update({ snapshot }: BackendTable, keys: Iterable<BackendRecordKey>): boolean {
    let isChanged = this.#hasAllBackends !== snapshot.isComplete
    this.#hasAllBackends = snapshot.isComplete
    for (const key of keys) {
      const backend = snapshot.rows.get(key)
      const isAtNode = backend !== undefined && backend.address === backend.nodeIp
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
    this.#table.declaration = declareTable({ stage: this.#inputs.stage(), nodeIp, localIp })
    await this.#table.read()
  }

  plan(): readonly NftTableChange[] {
    const nodeIp = this.#nodeIp
    if (nodeIp === undefined) return []
    const peers = this.#inputs.peers.snapshot.rows
    const keys = new Map(this.#hasAllBackends ? [] : this.#table.elements.get(BACKENDS_SET))
    for (const backend of this.#backends.values()) {
      const isServer = backend.node && peers.get(backend.node)?.hasUnverifiedNodeIp
      if (familyOf(backend.address) === familyOf(nodeIp) && !isServer)
        keys.set(encodeEndpoint(backend), '')
    }
    return this.#table.plan(new Map([[BACKENDS_SET, keys]]))
  }

  async apply(changes: readonly NftTableChange[]): Promise<readonly NavstarError[]> {
    await this.#table.commit(...changes)
    return []
  }

  async audit(): Promise<boolean> {
    await this.observe()
    return this.plan().length === 0
  }
}
