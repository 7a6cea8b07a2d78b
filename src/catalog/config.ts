/** The options of the catalog, and the address of its listener. */
import type { Endpoint } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'

export interface CatalogOptions {
  /** The prefixes of the task labels that this node publishes, e.g. `traefik.`. */
  readonly labelPrefixes: readonly string[]
  /** The token of the catalog's readers. Without it, this node has no listener. */
  readonly token?: string
}

/**
 * The resolver's address, which the containers behind any bridge reach. The port is privileged, so
 * no local user can take it while the daemon is down, and receive the token or forge routes.
 */
export const CATALOG_ENDPOINT: Endpoint = { address: '198.51.100.1' as Ip, port: 680 }
