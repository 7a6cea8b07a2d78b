/** The reconcile target of the table in `ruleset.ts`. */
import type { NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import type { ConntrackFilter } from '../../kernel/conntrack.ts'
import { type HostLink, readLinks } from '../../kernel/host-links.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import {
  addressToHex,
  encodeAddressAndPort,
  encodeEndpoint,
  type NftElements,
} from '../../kernel/nftables-sets.ts'
import { ManagedNftTable, type NftTableChange } from '../../kernel/nftables-table.ts'
import type { BackendRecord, BackendRecordKey } from '../../model/backend.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import { declareTable, type RuleInputs } from './ruleset.ts'

export type BackendTable = Table<BackendRecordKey, BackendRecord>

interface TableInputs {
  readonly nodeIp: () => Ip | undefined
  /** This node's VTEP address of the same IP version. */
  readonly tunnelAddress: () => Ip | undefined
  readonly rules: () => RuleInputs
}

export class TableSync implements Reconcilable<NftTableChange> {
  readonly #kernel: NetNamespace
  readonly #inputs: TableInputs
  readonly #table: ManagedNftTable
  /** The backends at this node's address. The services file of another node can list some. */
  readonly #backends = new Map<BackendRecordKey, BackendRecord>()
  #hasAllBackends = false
  #links: readonly HostLink[] = []

  constructor(kernel: NetNamespace, inputs: TableInputs) {
    this.#kernel = kernel
    this.#inputs = inputs
    this.#table = new ManagedNftTable(kernel.nftables, declareTable(inputs.rules()))
  }

  /** Takes note of changed backends. Returns true if the table may have to change. */
  update({ snapshot }: BackendTable, keys: Iterable<BackendRecordKey>): boolean {
    const nodeIp = this.#inputs.nodeIp()
    let isChanged = this.#hasAllBackends !== snapshot.isComplete
    this.#hasAllBackends = snapshot.isComplete
    for (const key of keys) {
      const backend = snapshot.rows.get(key)
      const isHere = backend !== undefined && backend.address === nodeIp
      if (isHere) this.#backends.set(key, backend)
      if (isHere || this.#backends.delete(key)) isChanged = true
    }
    return isChanged
  }

  async observe(): Promise<void> {
    this.#links = await readLinks(this.#kernel.routes, this.#inputs.nodeIp())
    this.#table.declaration = declareTable(this.#inputs.rules())
    await this.#table.read()
  }

  plan(): readonly NftTableChange[] {
    const [nodeIp, address] = [this.#inputs.nodeIp(), this.#inputs.tunnelAddress()]
    if (nodeIp === undefined) return []
    return this.#table.plan(address ? this.#buildElements(nodeIp, address) : this.#table.elements)
  }

  async apply(changes: readonly NftTableChange[]): Promise<readonly NavstarError[]> {
    const before = this.#table.elements
    await this.#table.commit(...changes)
    const flows = this.#listChangedFlows(before)
    if (flows.length > 0) await this.#kernel.conntrack.delete(flows)
    return []
  }

  /** A UDP flow would keep its first translation, or its lack of one, for as long as its client sends. */
  #listChangedFlows(before: NftElements): readonly ConntrackFilter[] {
    const address = this.#inputs.tunnelAddress()
    if (address === undefined) return []
    const [old, current] = [before, this.#table.elements].map((all) =>
      all.get(`ports${familyOf(address)}`),
    )
    return [...this.#backends.values()].flatMap(({ protocol, port }) => {
      const key = encodeEndpoint({ address, protocol, port })
      const isChanged = protocol === 'udp' && old?.get(key) !== current?.get(key)
      return isChanged ? { protocol, originalDestination: { address, port } } : []
    })
  }

  #buildElements(nodeIp: Ip, tunnelAddress: Ip): NftElements {
    const v = familyOf(nodeIp)
    const localIp = findLocalIp(this.#links, nodeIp)
    const kept = this.#hasAllBackends ? undefined : this.#table.elements
    const [backends, ports] = [new Map(kept?.get(`backends${v}`)), new Map(kept?.get(`ports${v}`))]
    const mapped = new Map(kept?.get(`mapped${v}`))
    for (const backend of this.#backends.values()) {
      const key = encodeEndpoint({ ...backend, address: tunnelAddress })
      backends.set(key, '').set(encodeEndpoint(backend), '')
      if (backend.local) mapped.set(key, '')
      if (backend.local || !ports.has(key))
        ports.set(
          key,
          encodeAddressAndPort(backend.local ?? { address: localIp, port: backend.port }),
        )
    }
    const sources = this.#links
      .flatMap(({ role, addresses }) => (role === 'overlay' ? [] : addresses))
      .filter(({ address, scope }) => scope === 0 && familyOf(address) === v)
      .map(({ address }) => [addressToHex(address), addressToHex(tunnelAddress)] as const)
    return new Map([
      [`mapped${v}`, mapped],
      [`backends${v}`, backends],
      [`ports${v}`, ports],
      [`sources${v}`, new Map(sources)],
    ])
  }
}

/** Returns the node IP, or the address into which a 1:1 NAT translates it. */
function findLocalIp(links: readonly HostLink[], nodeIp: Ip): Ip {
  if (links.some(({ addresses }) => addresses.some(({ address }) => address === nodeIp)))
    return nodeIp
  const uplink = links
    .flatMap(({ role, addresses }) => (role === 'uplink' ? addresses : []))
    .find(({ address, scope }) => scope === 0 && familyOf(address) === familyOf(nodeIp))
  return uplink?.address ?? nodeIp
}
