/** Compares the digests that the running nodes publish of the options that must be equal on all of them. */
import { formatList } from '../../base/text.ts'
import type { Inventory } from './inventory.ts'

/**
 * Returns a text such as `dns-domain differs: host1 | host2, host3`, in which hosts with equal values
 * form a group. All nodes find the same text, so that only some of them need to gossip it.
 */
export function describeDifferingOptions({
  nodes,
  summaries,
}: Pick<Inventory, 'nodes' | 'summaries'>): string | undefined {
  const hostsByOptions = new Map<string, string[]>()
  for (const [id, { options, hostname }] of summaries) {
    const node = nodes.get(id)
    if (options === undefined || node?.state !== 'alive') continue
    const hosts = hostsByOptions.get(options) ?? []
    hosts.push(hostname ?? node.host)
    hostsByOptions.set(options, hosts)
  }
  if (hostsByOptions.size < 2) return undefined
  const variants = [...hostsByOptions].map(([text, hosts]) => ({
    digests: new URLSearchParams(text.replaceAll(' ', '&')),
    hosts,
  }))
  const names = new Set(variants.flatMap(({ digests }) => [...digests.keys()]))
  const differences = [...names].sort().flatMap((name) => {
    const groups = [...Map.groupBy(variants, ({ digests }) => digests.get(name)).values()]
    const lists = groups.map((same) => formatList(same.flatMap(({ hosts }) => hosts).sort()))
    return groups.length > 1 ? `${name} differs: ${lists.sort().join(' | ')}` : []
  })
  return differences.join('; ') || undefined
}
