import type { Network, NetworkId, NetworkName } from '../../src/model/network.ts'
import { ip } from '../l4lb/records.ts'

/** Returns a /16 network of a Compose project that has the service `db`. */
export function projectNetwork(
  project: string,
  base: string,
  fields: Partial<Network> = {},
): Network {
  return {
    id: base as NetworkId,
    name: project as NetworkName,
    ranges: [{ cidr: { base: ip(base), prefixLength: 16 }, blockLength: 24 }],
    isIsolated: true,
    project: { name: project, names: ['db'] },
    ...fields,
  }
}
