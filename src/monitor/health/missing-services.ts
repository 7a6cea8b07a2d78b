/** Explains the failures of clients that call a destination for which the cluster has no service. */
import { formatList } from '../../base/text.ts'
import type { RootCause } from '../../model/cluster-view.ts'
import type { ClusterNodeAndServiceIndex } from './inventory.ts'
import { listStartTimesAscending } from './service-health.ts'

/** Further destinations are not explained, because each one takes a search through all services. */
const MAX_CAUSES = 20

/** Returns one cause per destination: a service that lost its tasks, a wrong port or an unused address. */
export function explainMissingServices(inventory: ClusterNodeAndServiceIndex): RootCause[] {
  const reports = inventory
    .serviceReports()
    .filter(({ service }) => service !== '' && !inventory.services.has(service))
  const byId = [...Map.groupBy(reports, ({ service }) => service)]
  const isLost = (id: string) => Number(inventory.lost.byId.has(id))
  byId.sort(([left], [right]) => isLost(right) - isLost(left))
  return byId.slice(0, MAX_CAUSES).map(([id, own]): RootCause => {
    const hosts = own.map(({ host }) => host)
    const clients = `Clients on ${formatList(hosts)} keep calling it.`
    const lost = inventory.lost.byId.get(id)
    if (lost !== undefined) {
      return {
        kind: 'deployment',
        title: `${id} has lost its last task`,
        sinceMs: lost.sinceMs,
        evidence: [`Last tasks: ${formatList(lost.tasks)}.`, clients],
        hint: 'Read the logs of these tasks and start the service again, or stop its clients.',
        services: [id],
        hosts,
      }
    }
    const prefix = id.slice(0, id.lastIndexOf(':') + 1)
    const others = [...inventory.services.keys()].filter((each) => each.startsWith(prefix))
    return {
      kind: 'clients',
      title: `Clients call ${id}, ${others.length > 0 ? 'which is the wrong port' : 'where no service exists'}`,
      sinceMs: listStartTimesAscending(own)[0],
      evidence: [clients, ...(others.length > 0 ? [`That VIP serves ${formatList(others)}.`] : [])],
      hint: 'Correct the address in these clients, or start the service.',
      services: others,
      hosts,
    }
  })
}
