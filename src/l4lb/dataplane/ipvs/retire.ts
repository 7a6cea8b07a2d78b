/**
 * Drains and removes the IPVS dataplane after a switch to another dataplane. The IPVS services stop
 * taking new connections, but stay in the kernel with the routes and nftables rules that open
 * connections need. The active dataplane is unaffected, because it translates packets before IPVS.
 */
import type { IpvsOperation } from '../../../kernel/ipvs.ts'
import { assertApplied } from '../../../kernel/operation.ts'
import type { DrainingDataplane } from '../dataplane.ts'
import {
  DrainingObjects,
  listOwnIpvsServices,
  parseIpvsDump,
  planDrainedDeletions,
  planServiceRemoval,
} from './entries.ts'
import type { IpvsKernelApi } from './host-setup.ts'
import { planLocalRouteRepairs } from './host-setup.ts'
import { IPVS_TABLE, readIpvsTable } from './nft-rules.ts'

/** The kernel operations that are needed to drain and remove the IPVS dataplane. */
export type IpvsCleanupApi = Omit<IpvsKernelApi, 'sysctls' | 'conntrack' | 'watch'>

/**
 * Drains and removes navstar's IPVS services, routes and nftables table after eBPF or nftables has
 * replaced IPVS as the dataplane.
 */
export class DrainingIpvs implements DrainingDataplane {
  readonly kind = 'ipvs'
  readonly #kernel: IpvsCleanupApi

  constructor(kernel: IpvsCleanupApi) {
    this.#kernel = kernel
  }

  async retire(): Promise<boolean> {
    const { ipvs, routes, nftables } = this.#kernel
    const own = await listOwnIpvsServices(ipvs)
    const leaving = new DrainingObjects()
    leaving.read(own)
    const found = Map.groupBy(parseIpvsDump(own), ({ owner }) => owner)
    const operations = [...found].flatMap(([key, drops]): readonly IpvsOperation[] => {
      if (key === undefined) return []
      const { service: first, destinations } = planServiceRemoval(key, { puts: [], drops }, leaving)
      return [...first, ...destinations]
    })
    if (operations.length > 0)
      assertApplied('retire services of IPVS', await ipvs.apply(operations))
    const { removals } = planLocalRouteRepairs([], await routes.routes())
    return own.length > 0 || removals.length > 0 || (await readIpvsTable(nftables)) !== undefined
  }

  async sweep(): Promise<boolean> {
    const { ipvs, routes, nftables } = this.#kernel
    const operations = planDrainedDeletions(await listOwnIpvsServices(ipvs))
    if (operations.length > 0)
      assertApplied('remove services of IPVS', await ipvs.apply(operations))
    if ((await listOwnIpvsServices(ipvs)).length > 0) return false
    const { removals } = planLocalRouteRepairs([], await routes.routes())
    if (removals.length > 0)
      assertApplied('remove routes to VIPs', await routes.applyRoutes(removals))
    if ((await readIpvsTable(nftables)) !== undefined) {
      const removal = { kind: 'deleteTable', table: IPVS_TABLE } as const
      assertApplied('remove the IPVS helper table', await nftables.transaction([removal]))
    }
    return true
  }

  close(): void {
    this.#kernel.close()
  }
}
