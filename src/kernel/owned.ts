/**
 * Finds the kernel objects that navstar owns, by table name or routing protocol number, without a
 * running daemon. `navstar host reset` removes these objects and the support bundle dumps them.
 */

import { fallBack } from '../base/errors.ts'
import { execCommand } from '../base/exec.ts'
import type { NetNamespace } from './namespace.ts'
import { type NftablesApi, qualifyTable } from './nftables.ts'
import { assertApplied, NETFILTER_UNSUPPORTED } from './operation.ts'
import type { RouteOperation } from './routes.ts'

/** A kernel object that navstar owns, or a group of objects of one kind. */
export interface OwnedObject {
  /** A display name, such as `table inet navstar`. */
  readonly name: string
  /**
   * Returns the object's content, such as an nftables table's rules, for a diagnostic report.
   * Encryption keys are left out. Absent if there is nothing to report besides the name.
   */
  read?(): unknown
  /**
   * Deletes the kernel object. @throws NavstarError `KERNEL_OPERATION_FAILED`, `FIREWALL_REFUSED`
   */
  remove(): Promise<void>
}

/**
 * Yields navstar's kernel objects of one kind, such as its routes. Iterating reads the kernel and
 * throws if a read fails.
 */
export type OwnedObjects = AsyncIterable<OwnedObject>

/** Yields the nftables table with this name, if it exists. */
export async function* findOwnedTable(
  { nftables }: Pick<NetNamespace, 'nftables'>,
  table: string,
): OwnedObjects {
  if (!(await hasNftables(nftables))) return
  const found = await nftables.table(table)
  if (found === undefined) return
  const name = `table ${qualifyTable(table)}`
  yield {
    name,
    read: async () => (await execCommand('nft', [`list ${name}`])).split('\n'),
    remove: async () =>
      assertApplied(`remove ${name}`, await nftables.transaction([{ kind: 'deleteTable', table }])),
  }
}

/** Yields the routing rules and routes that carry this protocol number (`RTPROT_…`). */
export async function* findOwnedRoutes(
  kernel: Pick<NetNamespace, 'routes'>,
  protocol: number,
): OwnedObjects {
  for (const rule of await kernel.routes.rules()) {
    if (rule.protocol !== protocol) continue
    const match = rule.destination ? `to ${rule.destination}` : `from ${rule.source ?? 'all'}`
    const name = `rule ${match} lookup ${rule.table}`
    yield toOwnedObject(kernel, name, [{ kind: 'deleteRule', rule }])
  }
  const routes = await kernel.routes.routes(protocol)
  if (routes.length === 0) return
  const deletions = routes.map((route) => ({ kind: 'deleteRoute', route }) as const)
  yield toOwnedObject(kernel, `routes of protocol ${protocol} (${routes.length})`, deletions)
}

/**
 * Describes links, routes or routing rules that navstar created, so that `navstar host reset` can list
 * them under `name` and delete them. `operations` are the netlink requests that delete them.
 */
export function toOwnedObject(
  { routes }: Pick<NetNamespace, 'routes'>,
  name: string,
  operations: readonly RouteOperation[],
): OwnedObject {
  return {
    name,
    remove: async () => assertApplied(`remove ${name}`, await routes.applyRoutes(operations)),
  }
}

export function hasNftables(nftables: NftablesApi): Promise<boolean> {
  return nftables.generation().then(() => true, fallBack(false, ...NETFILTER_UNSUPPORTED))
}
