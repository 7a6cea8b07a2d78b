/**
 * An in-memory kernel for the nftables dataplane. Its state outlives the dataplanes opened on it.
 */

import type { NftOperation } from '../../../src/kernel/nftables.ts'
import type { KernelEvent, KernelOutcome } from '../../../src/kernel/operation.ts'
import { NftablesDataplane } from '../../../src/l4lb/dataplane/nftables/nftables.ts'
import { BALANCER_TABLE, NFT_TABLE_NAME } from '../../../src/l4lb/dataplane/nftables/ruleset.ts'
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
    this.tell({ kind: 'nftables', subject: NFT_TABLE_NAME, isRemoval: false })
    return results
  }

  /** Runs a third party's script on our table and notifies the open dataplanes. */
  async runNft(script: string): Promise<void> {
    await this.nftables.load(NFT_TABLE_NAME, `${script}\n`)
    const kind = /\bset /.test(script) ? 'nftables' : 'chains'
    this.tell({ kind, subject: NFT_TABLE_NAME, isRemoval: false })
  }

  /** Sends a change event to the open dataplanes. */
  tell(event: KernelEvent): void {
    for (const listener of this.#listeners) listener(event)
  }

  /** Creates a third-party table and route. */
  async prepareForeign(): Promise<void> {
    await this.nftables.load(FOREIGN, `table inet ${FOREIGN} { set vips4 { type ipv4_addr; }; }`)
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

  /** Serializes the elements of the service sets, for comparison. */
  async picture(): Promise<string> {
    const sets: [string, unknown][] = []
    for (const [name, spec] of Object.entries(BALANCER_TABLE.sets)) {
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
