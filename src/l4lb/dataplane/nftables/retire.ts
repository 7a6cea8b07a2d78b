/**
 * Drains and removes the nftables dataplane after a switch to another dataplane. Its table stops
 * translating new connections, but open connections keep working.
 *
 * The NAT base chains stay, each with one harmless rule that reads conntrack state. The kernel
 * applies NAT to open connections only while a NAT chain exists, and tracks connections only while
 * some rule needs conntrack. The routes to the VIP ranges also stay, for connected sockets.
 *
 * The sets are flushed. If nftables became active again, it would otherwise mistake the leftover
 * VIPs for services without backends and terminate their flows.
 */
import type { ConntrackApi, ConntrackEntry, ConntrackFilter } from '../../../kernel/conntrack.ts'
import type { NftablesApi, NftOperation, NftTable } from '../../../kernel/nftables.ts'
import { assertApplied } from '../../../kernel/operation.ts'
import type { RouteOperation, RtnetlinkApi } from '../../../kernel/routes.ts'
import type { Service } from '../../../model/vip.ts'
import type { DrainingDataplane } from '../dataplane.ts'
import { planVipRoutes } from './host-setup.ts'
import { acceptEstablishedRule } from './rules.ts'
import { NFT_TABLE_NAME } from './ruleset.ts'

/** The kernel operations that are needed to drain and remove the nftables dataplane. */
export interface NftCleanupApi {
  readonly nftables: NftablesApi
  readonly routes: RtnetlinkApi
  readonly conntrack: ConntrackApi
  close(): void
}

/**
 * Drains and removes navstar's nftables table and routes after eBPF or IPVS has replaced nftables
 * as the dataplane.
 */
export class DrainingNftables implements DrainingDataplane {
  readonly kind = 'nftables'
  readonly #kernel: NftCleanupApi
  readonly #services: () => Iterable<Service>

  /**
   * @param services returns the current load-balanced services. The nftables table is kept for as
   * long as an open connection to one of them depends on its NAT.
   */
  constructor(kernel: NftCleanupApi, services: () => Iterable<Service>) {
    this.#kernel = kernel
    this.#services = services
  }

  async retire(): Promise<boolean> {
    const { nftables } = this.#kernel
    const table = await nftables.table(NFT_TABLE_NAME)
    if (table === undefined) return (await this.#routes()).length > 0
    const operations = planRetirement(table)
    if (operations.length > 0)
      assertApplied('retire the table', await nftables.transaction(operations))
    return true
  }

  async sweep(): Promise<boolean> {
    const { nftables, routes } = this.#kernel
    const table = await nftables.table(NFT_TABLE_NAME)
    if (table !== undefined) {
      if (await this.#isInUse()) return false
      const removal: NftOperation = { kind: 'deleteTable', table: NFT_TABLE_NAME }
      assertApplied('remove the table', await nftables.transaction([removal]))
    }
    const stale = await this.#routes()
    if (stale.length > 0) assertApplied('remove routes to VIPs', await routes.applyRoutes(stale))
    return true
  }

  close(): void {
    this.#kernel.close()
  }

  /**
   * Returns true if conntrack has a connection that still depends on this nftables table's NAT.
   * That applies to every connection to a VIP. It also applies to a direct connection to a backend
   * if NAT changed its source port to avoid a collision with a VIP connection.
   */
  async #isInUse(): Promise<boolean> {
    const { conntrack } = this.#kernel
    const services = [...this.#services()]
    if ((await conntrack.entries(services.map(toFlow))).length > 0) return true
    const direct = services.flatMap(({ protocol, backends }) =>
      backends.map(({ address, port }) => toFlow({ protocol, address, port })),
    )
    return (await conntrack.entries(direct)).some(hasTranslatedPort)
  }

  async #routes(): Promise<readonly RouteOperation[]> {
    return planVipRoutes([], await this.#kernel.routes.routes()).operations
  }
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

/**
 * Returns the transaction that stops the nftables table from translating new connections. It is
 * empty if that has already been done.
 */
function planRetirement({ chains, rules, sets }: NftTable): readonly NftOperation[] {
  const superfluous = chains.filter(({ hook }) => hook?.type !== 'nat')
  const tracking = chains.filter(({ hook }) => hook?.type === 'nat')
  const isRetired =
    superfluous.length === 0 &&
    rules.length === tracking.length &&
    rules.every(({ expressions }) => expressions.every(({ expr }) => TRACKING.has(expr)))
  if (isRetired) return []
  const expressions = acceptEstablishedRule()
  return [
    ...chains.map(
      ({ name: chain }) => ({ kind: 'flushChain', table: NFT_TABLE_NAME, chain }) as const,
    ),
    ...tracking.map(
      ({ name: chain }) =>
        ({ kind: 'addRule', table: NFT_TABLE_NAME, chain, expressions }) as const,
    ),
    ...superfluous.map(
      ({ name: chain }) => ({ kind: 'deleteChain', table: NFT_TABLE_NAME, chain }) as const,
    ),
    ...sets.map(({ name: set }) => ({ kind: 'flushSet', table: NFT_TABLE_NAME, set }) as const),
  ]
}

/**
 * The expression types by which a placeholder nftables rule is recognized. After a switch to
 * another dataplane, each NAT chain contains only this rule, which keeps conntrack enabled for
 * connections that are still open.
 */
const TRACKING: ReadonlySet<string> = new Set(acceptEstablishedRule().map(({ expr }) => expr))
