/**
 * Maintains the tables of `boundary-rules.ts`, and the script with which `navstar-boundary.service`
 * loads them at boot, before the container runtimes start.
 */
import { isDeepStrictEqual } from 'node:util'
import { buildUplinkElements, type HostLink } from '../../kernel/host-links.ts'
import type { NftablesApi } from '../../kernel/nftables.ts'
import { addressToHex, toSetElements } from '../../kernel/nftables-sets.ts'
import { formatTable, ManagedNftTable, type NftTableChange } from '../../kernel/nftables-table.ts'
import type { IpFamily } from '../../model/ip.ts'
import { familyOf } from '../../model/ip.ts'
import type { BoundaryInputs } from '../context.ts'
import {
  type Boundary,
  buildBootTable,
  buildBoundaryTable,
  formatBootRoutes,
  listClusterPrefixes,
} from './boundary-rules.ts'
import type { PolicySnapshot } from './model.ts'

export interface BoundaryChange {
  readonly kind: 'boundary'
  readonly table: ManagedNftTable
  readonly change: NftTableChange
}

const OPEN: Boundary = { prefixes: [], routedClients: undefined }

export class BoundarySync {
  readonly #inputs: BoundaryInputs
  readonly #tables: ReadonlyMap<IpFamily, ManagedNftTable>
  #declared: readonly unknown[] = []

  constructor(nftables: NftablesApi, inputs: BoundaryInputs) {
    this.#inputs = inputs
    this.#tables = new Map(
      ([4, 6] as const).map((family) => [
        family,
        new ManagedNftTable(nftables, buildBoundaryTable(family, OPEN)),
      ]),
    )
  }

  async read(): Promise<void> {
    for (const table of this.#tables.values()) await table.read()
  }

  /** A cluster with neither `routed-clients` nor encryption has no boundary, as on DC/OS. */
  plan(facts: PolicySnapshot, links: readonly HostLink[]): readonly BoundaryChange[] {
    const { routedClients } = this.#inputs
    const isClosed = facts.networks.length > 0 && (routedClients !== undefined || facts.isEncrypted)
    this.#declare(isClosed ? { prefixes: listClusterPrefixes(facts), routedClients } : OPEN, facts)
    const uplinks = buildUplinkElements(links.filter(({ role }) => role !== 'overlay'))
    const nodes = facts.isEncrypted ? facts.peers : []
    return [...this.#tables].flatMap(([family, table]) => {
      const addresses = nodes.flatMap(({ nodeIp }) =>
        familyOf(nodeIp) === family ? addressToHex(nodeIp) : [],
      )
      const elements = new Map([
        ['uplinks', uplinks],
        ['nodes', toSetElements(addresses)],
      ])
      return table
        .plan(isClosed ? elements : undefined)
        .map((change) => ({ kind: 'boundary', table, change }) as const)
    })
  }

  #declare(boundary: Boundary, { networks, isEncrypted }: PolicySnapshot): void {
    if (isDeepStrictEqual(this.#declared, [boundary, networks, isEncrypted])) return
    this.#declared = [boundary, networks, isEncrypted]
    for (const [family, table] of this.#tables) table.declare(buildBoundaryTable(family, boundary))
    // The script cannot tell routed clients from nodes.
    const saved = isEncrypted ? { ...boundary, routedClients: [] } : boundary
    const atBoot = [...this.#tables.keys()].map((family) => buildBootTable(family, saved, networks))
    this.#inputs.save(
      atBoot.map(formatTable).join('') + (isEncrypted ? formatBootRoutes(boundary) : ''),
    )
  }
}
