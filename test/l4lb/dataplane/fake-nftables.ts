/**
 * An in-memory kernel for the nftables dataplane. Its state outlives the dataplanes opened on it.
 */

import type { NftOperation } from '../../../src/kernel/nftables.ts'
import type { KernelEvent, KernelOutcome } from '../../../src/kernel/operation.ts'
import { NftablesDataplane } from '../../../src/l4lb/dataplane/nftables/nftables.ts'
import { slotChainName } from '../../../src/l4lb/dataplane/nftables/rules.ts'
import { buildSets, NFT_TABLE_NAME } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
import type { SlotSelector } from '../../../src/l4lb/dataplane/nftables/slot-selector.ts'
import { FakeConntrack } from '../../../testbed/fakes/conntrack.ts'
import { FakeNftables } from '../../../testbed/fakes/nftables.ts'
import { FakeRouteTables } from '../../../testbed/fakes/routes.ts'
import { FakeSysctls } from '../../../testbed/fakes/sysctls.ts'
import { ip } from '../records.ts'
import { RANGES } from './fake-ebpf.ts'

const NODE_IP = ip('10.0.0.1')

/** A third-party table. */
const FOREIGN = 'docker'

/** A fake network namespace with the node IP on eth0. */
export class FakeNetwork {
  readonly nftables: FakeNftables
  readonly routes: FakeRouteTables
  readonly conntrack: FakeConntrack = new FakeConntrack()
  sysctls: FakeSysctls = new FakeSysctls({})
  readonly #listeners: ((event: KernelEvent) => void)[] = []

  /** @param limits the maximum number of elements per set */
  constructor(limits: Readonly<Record<string, number>> = {}) {
    this.nftables = new FakeNftables(limits)
    const link = { isUp: true, isLoopback: false, mtu: 1500 }
    this.routes = new FakeRouteTables({
      links: [
        { ...link, index: 1, name: 'lo', isLoopback: true },
        { ...link, index: 2, name: 'eth0' },
        { ...link, index: 3, name: 'veth1', kind: 'veth' },
      ],
      addresses: [
        { linkIndex: 1, address: ip('127.0.0.1'), prefixLength: 8, scope: 254 },
        { linkIndex: 2, address: NODE_IP, prefixLength: 24, scope: 0 },
        { linkIndex: 2, address: ip('fd0a::1'), prefixLength: 64, scope: 0 },
      ],
      routes: [
        {
          destination: '0.0.0.0/0',
          gateway: '10.0.0.254',
          linkIndex: 2,
          table: 254,
          protocol: 3,
          scope: 0,
          type: 1,
        },
      ],
    })
  }

  /** Opens a new dataplane, as a restarted daemon would. */
  dataplane({ isListening = true }: { readonly isListening?: boolean } = {}): NftablesDataplane {
    const dataplane = new NftablesDataplane(
      {
        nftables: this.nftables,
        routes: this.routes,
        conntrack: this.conntrack,
        sysctls: this.sysctls,
        watch: (listener) => void this.#listeners.push(listener),
        close: () => undefined,
      },
      { ranges: RANGES, nodeIp: () => NODE_IP },
    )
    if (isListening) dataplane.onChange(() => undefined)
    return dataplane
  }

  /** Applies a third-party transaction and notifies the open dataplanes. */
  async write(...operations: readonly NftOperation[]): Promise<readonly KernelOutcome[]> {
    const results = await this.nftables.transaction(operations)
    const areChains = operations.every(({ kind }) => /Chain$|Rule$/.test(kind))
    this.tell({
      kind: areChains ? 'chains' : 'nftables',
      subject: NFT_TABLE_NAME,
      isRemoval: false,
    })
    return results
  }

  /** Sends a change event to the open dataplanes. */
  tell(event: KernelEvent): void {
    for (const listener of this.#listeners) listener(event)
  }

  /** Creates a third-party table and route. */
  async prepareForeign(): Promise<void> {
    await this.nftables.transaction([
      { kind: 'addTable', table: FOREIGN },
      { kind: 'addChain', table: FOREIGN, chain: 'services' },
      { kind: 'addSet', table: FOREIGN, set: 'vips4', setSpec: { keyLength: 4, keyType: 7 } },
    ])
  }

  /** Serializes the third-party objects, for comparison. */
  async foreign(): Promise<string> {
    const routes = (await this.routes.routes()).filter(({ protocol }) => protocol !== 117)
    return JSON.stringify([
      await this.nftables.table(FOREIGN),
      this.nftables.tableNames.filter((name) => name !== NFT_TABLE_NAME),
      routes,
    ])
  }

  /**
   * Follows the dispatch rules for a family and slot selector. Exactly one rule should match, and
   * lead to a chain that selects among that many slots.
   */
  async leadsToSlots(family: 4 | 6, draw: SlotSelector): Promise<boolean> {
    const rules = (await this.nftables.table(NFT_TABLE_NAME))?.rules ?? []
    const target = slotChainName(family, draw)
    const ways = rules.filter(({ chain, expressions }) => {
      const [last] = expressions.slice(-1)
      return chain === 'services' && last?.expr === 'verdict' && last.chain === target
    })
    const drawn = rules
      .filter(({ chain }) => chain === target)
      .flatMap(({ expressions }) => expressions.filter((each) => 'modulus' in each))
    const isDrawn = drawn.length === 1 && drawn[0]?.modulus === draw.slots
    return ways.length === 1 && isDrawn
  }

  /** Serializes the elements of the service sets, for comparison. */
  async picture(): Promise<string> {
    const sets: [string, unknown][] = []
    for (const { name, spec } of buildSets()) {
      const { keyLength, valueLength = 0 } = spec
      const request = { table: NFT_TABLE_NAME, set: name, keyLength, valueLength }
      const { keys, values } = await this.nftables.elements(request)
      const parts = Array.from({ length: keys.length / keyLength }, (_, index) => [
        Buffer.from(keys.subarray(index * keyLength, (index + 1) * keyLength)).toString('hex'),
        Buffer.from(values.subarray(index * valueLength, (index + 1) * valueLength)).toString(
          'hex',
        ),
      ])
      sets.push([name, parts.sort()])
    }
    return JSON.stringify(sets)
  }
}
