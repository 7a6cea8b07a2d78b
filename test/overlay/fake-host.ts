/** The kernel and the input tables of node 1, in memory, for tests of the overlay's reconcilers. */
import { expect } from 'vitest'
import type { NavstarError } from '../../src/base/errors.ts'
import { Table } from '../../src/base/table.ts'
import type { Link, LinkAddress } from '../../src/kernel/routes.ts'
import { type Attachment, type AttachmentKey, attachmentKeyOf } from '../../src/model/attachment.ts'
import type { Network } from '../../src/model/network.ts'
import type { HostConstraints, OverlayTables } from '../../src/overlay/context.ts'
import type { PolicyInputs } from '../../src/overlay/policy/model.ts'
import { FakeConntrack } from '../../testbed/fakes/conntrack.ts'
import { FakeNftables } from '../../testbed/fakes/nftables.ts'
import { FakeRouteTables } from '../../testbed/fakes/routes.ts'
import { FakeSysctls } from '../../testbed/fakes/sysctls.ts'
import { ip } from '../l4lb/records.ts'
import { networkOf, peerOf, tableOfBlocks, tableOfNetworks } from './cluster.ts'

/** It has no IPv6 range, so that results do not depend on the kernel that runs the test. */
export const ONE: Network = networkOf('one', ['9.1.0.0/16 24'])

export function linkOf(index: number, name: string, fields: Partial<Link> = {}): Link {
  return { index, name, isUp: true, isLoopback: false, mtu: 1500, mac: peerOf(1).mac, ...fields }
}

export function addressOf(linkIndex: number, address: string, scope = 0): LinkAddress {
  return { linkIndex, address: ip(address), prefixLength: 24, scope }
}

/** Creates a kernel that has these links in addition to `eth0`, which has index 1 and the node's IP. */
export function createKernel(links: readonly Link[] = [], sysctls: Record<string, string> = {}) {
  return {
    routes: new FakeRouteTables({
      links: [linkOf(1, 'eth0'), ...links],
      addresses: [addressOf(1, peerOf(1).nodeIp)],
      routes: [],
    }),
    nftables: new FakeNftables(),
    conntrack: new FakeConntrack(),
    sysctls: new FakeSysctls(sysctls),
    pollSettings: async () => () => undefined,
    watch: () => undefined,
    close: () => undefined,
  }
}

export function tableOf<K extends string, V>(
  rows: readonly V[],
  keyOf: (row: V) => K,
): Table<K, V> {
  const table = new Table<K, V>()
  table.replace(new Map(rows.map((row) => [keyOf(row), row])))
  return table
}

export function tableOfAttachments(
  ...rows: readonly Attachment[]
): Table<AttachmentKey, Attachment> {
  return tableOf(rows, attachmentKeyOf)
}

/** Creates complete tables in which this node and its peer, node 2, have a subnet of each network. */
export function createInputs(
  networks: readonly Network[] = [ONE],
): OverlayTables & PolicyInputs & { host: HostConstraints } {
  const self = peerOf(1, networks)
  const vteps: OverlayTables['vteps'] = new Table()
  vteps.update([[self.node, { address: self.address, mac: self.mac }]], true)
  return {
    networks: tableOfNetworks(networks),
    ownSubnets: tableOfBlocks(self.leases),
    vteps,
    peers: tableOf([peerOf(2, networks)], ({ node }) => node),
    attachments: tableOfAttachments(),
    nodeIp: () => self.nodeIp,
    host: { rangesInUse: new Table(), trackingNeeds: new Table() },
    vtepRanges: [],
    reserved: [],
  }
}

interface Target<Change> {
  observe(): Promise<void>
  plan(): readonly Change[]
  apply(changes: readonly Change[]): Promise<readonly NavstarError[]>
}

/** Runs one round of a reconciler, which must succeed. Returns the changes that it has applied. */
export async function runRound<Change>(target: Target<Change>): Promise<readonly Change[]> {
  await target.observe()
  const changes = target.plan()
  expect(await target.apply(changes)).toEqual([])
  return changes
}
