/** Connects the catalog for Traefik and Prometheus to the daemon. Each half runs only if its option is set. */
import type { Components } from '../api/components.ts'
import { catalogRoutes } from '../api/routes/catalog.ts'
import { serveCatalog } from '../api/server.ts'
import type { DaemonContext } from '../base/context.ts'
import { Catalog, publishEntries } from '../catalog/catalog.ts'
import { CATALOG_ENDPOINT, type CatalogOptions } from '../catalog/config.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { RECORD_KINDS } from '../model/record.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { ClusterMonitor } from '../monitor/monitor.ts'

export interface RunningCatalog {
  readonly records: readonly RecordSource[]
  /** Opens the listener. The resolver's client filter must exist by then. */
  serve(components: Pick<Components, 'gossip' | 'l4lb'>, monitor: ClusterMonitor): void
}

export function startCatalog(
  ctx: DaemonContext,
  { labelPrefixes, token }: CatalogOptions,
  inputs: Parameters<typeof publishEntries>[1],
): RunningCatalog {
  const ownRecords = labelPrefixes.length > 0 ? publishEntries(ctx, inputs) : undefined
  return {
    records: ownRecords ? [{ kinds: [RECORD_KINDS.catalog], records: ownRecords }] : [],
    serve: ({ gossip, l4lb }, { inventory }) => {
      if (token === undefined) return
      const routes = catalogRoutes(
        new Catalog(ctx, { gossip, l4lb, ownRecords }),
        (node) => inventory.summaries.get(node)?.hostname ?? inventory.hostOf(node),
      )
      serveCatalog(ctx, { address: formatEndpoint(CATALOG_ENDPOINT), token }, routes)
    },
  }
}
