/**
 * Takes the nftables table out of service without breaking its open connections. `navstar migrate undo`
 * retires it, and the `ebpf` dataplane removes it once the host stops forwarding.
 *
 * A retired table keeps its NAT base chains, each with one rule that reads conntrack state. The kernel
 * applies NAT to open connections only while a NAT chain exists, and tracks connections only while
 * some rule needs conntrack. The routes to the VIP ranges also stay, for connected sockets.
 *
 * The sets are deleted. If nftables became active again, it would otherwise mistake the leftover
 * VIPs for services without backends and terminate their flows.
 */
import type { ConntrackApi, ConntrackEntry, ConntrackFilter } from '../../../kernel/conntrack.ts'
import type { NftablesApi, NftOperation } from '../../../kernel/nftables.ts'
import { ManagedNftTable, type NftTableSpec } from '../../../kernel/nftables-table.ts'
import { nft } from '../../../kernel/nftables-text.ts'
import { assertApplied } from '../../../kernel/operation.ts'
import type { RtnetlinkApi } from '../../../kernel/routes.ts'
import type { Service } from '../../../model/vip.ts'
import { NAT_HOOKS, NFT_TABLE_NAME } from './ruleset.ts'
import { planVipRoutes } from './vip-routes.ts'

export const RETIRED_TABLE: NftTableSpec = {
  name: NFT_TABLE_NAME,
  sets: {},
  chains: nft`${Object.entries(NAT_HOOKS).map(
    ([name, hook]) => nft`
    chain ${name} {
      ${hook}
      ct state established accept
    }`,
  )}`,
}

interface NftCleanupApi {
  readonly nftables: NftablesApi
  readonly routes: RtnetlinkApi
  readonly conntrack: ConntrackApi
}

/**
 * Stops the table from translating new connections, if it exists. Idempotent.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`, `NFT_FAILED`
 */
export async function retireTable({ nftables }: NftCleanupApi): Promise<void> {
  const table = new ManagedNftTable(nftables, RETIRED_TABLE)
  await table.read()
  if (table.exists) await table.commit(...table.plan(new Map()))
}

/**
 * Removes the table and its routes, unless a connection to one of `services` depends on its NAT.
 *
 * @returns true if nothing is left
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function removeIdleTable(
  { nftables, routes, conntrack }: NftCleanupApi,
  services: Iterable<Service>,
): Promise<boolean> {
  if ((await nftables.table(NFT_TABLE_NAME)) !== undefined) {
    if (await isNatInUse(conntrack, [...services])) return false
    const removal: NftOperation = { kind: 'deleteTable', table: NFT_TABLE_NAME }
    assertApplied('remove the table', await nftables.transaction([removal]))
    nftables.desired.delete(NFT_TABLE_NAME)
  }
  const { operations } = planVipRoutes([], await routes.routes())
  if (operations.length > 0)
    assertApplied('remove routes to VIPs', await routes.applyRoutes(operations))
  return true
}

/**
 * Every connection to a VIP depends on NAT. So does a direct connection to a backend if NAT changed
 * its source port to avoid a collision with a VIP connection.
 */
async function isNatInUse(conntrack: ConntrackApi, services: readonly Service[]): Promise<boolean> {
  if ((await conntrack.entries(services.map(toFlow))).length > 0) return true
  const direct = services.flatMap(({ protocol, backends }) =>
    backends.map(({ address, port }) => toFlow({ protocol, address, port })),
  )
  return (await conntrack.entries(direct)).some(hasTranslatedPort)
}

function toFlow({ protocol, address, port }: Omit<Service, 'backends'>): ConntrackFilter {
  return { protocol, originalDestination: { address, port } }
}

/**
 * True if NAT changed a connection's source port but not its source address. A changed address
 * would be the work of a third-party rule.
 */
function hasTranslatedPort({ original: { source }, reply }: ConntrackEntry): boolean {
  return reply.destination.address === source.address && reply.destination.port !== source.port
}
