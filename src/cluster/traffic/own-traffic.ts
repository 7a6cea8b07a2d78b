/** This node's answers in surveys. */
import { NavstarError } from '../../base/error.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { Inventory } from '../health/inventory.ts'
import { ALL, serviceIdOf } from '../service-id.ts'
import type { Balancing } from '../sources.ts'
import { byService, isUsed, type Meter } from './meter.ts'
import type { Topic } from './survey.ts'
import { addTo, noneLike, type Tally } from './tally.ts'

interface Sources {
  readonly self: string
  readonly meter: Meter
  readonly inventory: Inventory
  readonly balancing: Balancing
}

/**
 * Counts what this node's clients do.
 *
 * - `services`: by service.
 * - `service`, of an id: by backend, and all of it under this node's id.
 * - `history`, of an id: by age.
 * - `open`, of hosts and backends with blanks between them: the connections to each.
 *
 * @throws NavstarError `ADMIN_NOT_FOUND` for another topic; when the kernel cannot be read
 */
export async function countOwn(sources: Sources, { topic, subject }: Topic): Promise<Tally> {
  if (topic === 'services') return byService(await sources.meter.current())
  if (topic === 'service') return countService(sources, subject)
  if (topic === 'history') return sources.meter.history.of(subject)
  if (topic === 'open') return countOpen(sources, new Set(subject.split(' ')))
  throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `count ${topic}` })
}

async function countService({ self, meter, inventory }: Sources, id: string): Promise<Tally> {
  const tally: Tally = new Map([[ALL, { requests: 0 }]])
  // This node reaches its own containers without their port mappings, by which others know them.
  const mapped = new Map<string, string>()
  for (const record of inventory.services.get(id)?.records ?? []) {
    if (record.local) mapped.set(formatEndpoint(record.local), formatEndpoint(record))
  }
  for (const { service, backend, counts } of await meter.current()) {
    if (service !== id) continue
    if (!isUsed(counts)) addTo(tally, ALL, noneLike(counts))
    else for (const key of [ALL, self, mapped.get(backend) ?? backend]) addTo(tally, key, counts)
  }
  return tally
}

async function countOpen({ inventory, balancing }: Sources, targets: Set<string>): Promise<Tally> {
  const members = [...balancing.services.snapshot.rows].flatMap(([key, service]) => {
    if (service.protocol !== 'tcp') return []
    const records = [...(inventory.services.get(serviceIdOf(service))?.records ?? [])]
    const meant = records.filter(
      (each) => targets.has(each.nodeIp) || targets.has(formatEndpoint(each)),
    )
    const byBackend = Map.groupBy(meant, (each) => formatEndpoint(each.local ?? each))
    if (byBackend.size === 0) return []
    return service.backends.flatMap((backend) => {
      const stated = byBackend.get(formatEndpoint(backend))
      const names = new Set(stated?.flatMap((each) => [each.nodeIp, formatEndpoint(each)]))
      return stated === undefined ? [] : [{ key, backend, names }]
    })
  })
  const counts = members.length === 0 ? [] : await balancing.plane.openConnections(members)
  const tally: Tally = new Map([...targets].map((target) => [target, { open: 0 }]))
  for (const [index, { names }] of members.entries()) {
    for (const name of names) if (targets.has(name)) addTo(tally, name, { open: counts[index] })
  }
  return tally
}
