/** Objects that carry our mark, found without a daemon: `navstar reset` removes them, a support bundle shows them. */
import type { Namespace } from './namespace.ts'
import type { Nftables } from './nftables.ts'
import { assertApplied } from './operation.ts'
import type { RouteOperation } from './routes.ts'

/** One object of ours, or several of a kind. */
export interface Owned {
  /** For people, e.g. `table inet navstar`. */
  readonly name: string
  /** Its content, without keys; absent where the name says all. */
  read?(): unknown
  /** @throws NavstarError `KERNEL_OPERATION_FAILED`, `FIREWALL_REFUSED` */
  remove(): Promise<void>
}

/** Finds the objects of one kind. It reads the kernel when it is iterated, and throws when that fails. */
export type Search = AsyncIterable<Owned>

/** A table of family inet. */
export async function* ownedTable({ nftables }: Namespace, table: string): Search {
  if (!(await hasNftables(nftables))) return
  const found = await nftables.table(table)
  if (found === undefined) return
  const name = `table inet ${table}`
  yield {
    name,
    read: async () => {
      const sets = found.sets.map(async ({ name: set, keyLength, valueLength = 0 }) => {
        const request = { table, set, keyLength, valueLength }
        return { ...request, ...(await nftables.elements(request)) }
      })
      return { ...found, sets: await Promise.all(sets) }
    },
    remove: async () =>
      assertApplied(`remove ${name}`, await nftables.transaction([{ kind: 'deleteTable', table }])),
  }
}

/** The routes and rules of one `RTPROT_…` number. */
export async function* ownedRoutes(kernel: Namespace, protocol: number): Search {
  for (const rule of await kernel.routes.rules()) {
    if (rule.protocol !== protocol) continue
    const name = `rule from ${rule.source ?? 'all'} lookup ${rule.table}`
    yield removedBy(kernel, name, [{ kind: 'deleteRule', rule }])
  }
  const routes = await kernel.routes.routes(protocol)
  if (routes.length === 0) return
  const deletions = routes.map((route) => ({ kind: 'deleteRoute', route }) as const)
  yield removedBy(kernel, `routes of protocol ${protocol} (${routes.length})`, deletions)
}

/** Links, routes or rules that these operations remove. */
export function removedBy(
  { routes }: Namespace,
  name: string,
  operations: readonly RouteOperation[],
): Owned {
  return {
    name,
    remove: async () => assertApplied(`remove ${name}`, await routes.applyRoutes(operations)),
  }
}

/** Whether the kernel has nf_tables. **Source:** `net/netfilter/nfnetlink.c` (EINVAL for an unknown subsystem) */
export function hasNftables(nftables: Nftables): Promise<boolean> {
  return isSupported(nftables.generation(), ['EPROTONOSUPPORT', 'EINVAL'])
}

/** Awaits a read. @param absent the errnos of a kernel without that subsystem @throws any other failure */
export async function isSupported(
  reading: Promise<unknown>,
  absent: readonly string[] = ['EPROTONOSUPPORT'],
): Promise<boolean> {
  try {
    await reading
    return true
  } catch (error) {
    const { cause } = error as { readonly cause?: { readonly errnoName?: string } }
    if (absent.includes(cause?.errnoName ?? '')) return false
    throw error
  }
}
