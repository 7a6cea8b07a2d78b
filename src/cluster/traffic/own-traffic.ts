/** This node's answers in surveys. */
import { NavstarError } from '../../base/error.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { formatEndpoint, serviceKeyOf } from '../../model/vip.ts'
import { backendAt } from '../drains.ts'
import type { Inventory } from '../health/inventory.ts'
import { ALL, serviceIdBehind, serviceIdOf } from '../service-id.ts'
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
  if (topic === 'open') return countOpen(sources, subject.split(' '))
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

async function countOpen({ balancing }: Sources, targets: readonly string[]): Promise<Tally> {
  const attempt = 'count open connections'
  if (!balancing.backends.snapshot.isComplete) throw new NavstarError('NOT_READY', { attempt })
  if (balancing.hasRetiredPlane()) {
    const message = 'it cannot count the connections of its previous plane'
    throw new NavstarError('KERNEL_READ_FAILED', { attempt, message })
  }
  // Not only those with the weight 0: this node may not have heard of the drain yet.
  const all = [...balancing.backends.snapshot.rows.values()].filter(
    ({ protocol }) => protocol === 'tcp',
  )
  const byHost = Map.groupBy(all, ({ nodeIp }): string => nodeIp)
  const byPort = Map.groupBy(all, ({ port }): number | undefined => port)
  const served = Map.groupBy(balancing.services.snapshot.rows.values(), serviceIdOf)
  const members = targets.flatMap((target) => {
    const meant =
      byHost.get(target) ?? backendAt(target, byPort.get(parseEndpoint(target)?.port) ?? [])
    return [...Map.groupBy(meant, serviceIdBehind)].flatMap(([id, records]) => {
      const endpoints = new Set(records.map((each) => formatEndpoint(each.local ?? each)))
      return (served.get(id) ?? []).flatMap((service) => {
        const backends = service.backends.filter((each) => endpoints.has(formatEndpoint(each)))
        return backends.map((backend) => ({ key: serviceKeyOf(service), backend, target }))
      })
    })
  })
  const counts = members.length === 0 ? [] : await balancing.plane.openConnections(members)
  const tally: Tally = new Map(targets.map((target) => [target, { open: 0 }]))
  for (const [index, { target }] of members.entries()) addTo(tally, target, { open: counts[index] })
  return tally
}
