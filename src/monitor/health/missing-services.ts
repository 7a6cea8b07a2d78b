/** Explains the failures of clients that call a destination for which the cluster has no service. */
import { suggestName } from '../../base/suggest.ts'
import { formatList } from '../../base/text.ts'
import type { RootCause } from '../../model/cluster-view.ts'
import { VIP_DNS_ZONE } from '../../model/vip.ts'
import { isNameReport } from '../service-id.ts'
import type { Inventory } from './inventory.ts'
import { type FailureReport, listStartTimes } from './service-health.ts'

/** Further destinations are not explained, because each one takes a search through all services. */
const MAX_CAUSES = 20

/** Returns one cause per destination: a service that lost its tasks, a wrong name or port, or an unused address. */
export function explainMissingServices(inventory: Inventory): RootCause[] {
  const reports = inventory
    .serviceReports()
    .filter(({ service }) => service !== '' && !inventory.services.has(service))
  const byId = [...Map.groupBy(reports, ({ service }) => service)]
  const rankOf = (id: string) => Number(inventory.lost.byId.has(id)) - Number(isNameReport(id))
  byId.sort(([left], [right]) => rankOf(right) - rankOf(left))
  return byId.slice(0, MAX_CAUSES).map(([id, own]): RootCause => {
    if (isNameReport(id)) return explainUnknownName(inventory, id, own)
    const hosts = own.map(({ host }) => host)
    const clients = `Clients on ${formatList(hosts)} keep calling it.`
    const lost = inventory.lost.byId.get(id)
    if (lost !== undefined) {
      return {
        kind: 'deployment',
        title: `${id} has lost its last task`,
        sinceMs: lost.sinceMs,
        evidence: [`Last tasks: ${formatList(inventory.lost.describeTasks(lost))}.`, clients],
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
      sinceMs: listStartTimes(own)[0],
      evidence: [clients, ...(others.length > 0 ? [`That VIP serves ${formatList(others)}.`] : [])],
      hint: 'Correct the address in these clients, or start the service.',
      services: others,
      hosts,
    }
  })
}

function explainUnknownName(
  { services }: Inventory,
  name: string,
  reports: readonly FailureReport[],
): RootCause {
  const hosts = reports.map(({ host }) => host)
  const similar = suggestName(
    name,
    [...services.keys()].map((id) => id.slice(0, id.lastIndexOf(':'))),
  )
  const advice = similar === name ? 'It exists now.' : `Did you mean ${similar}.${VIP_DNS_ZONE}?`
  // The name comes from a peer, and the operator may paste the hint into a shell.
  const argument = /^\w[\w.-]*$/.test(name) ? `${name}.${VIP_DNS_ZONE}` : 'NAME'
  return {
    kind: 'clients',
    title: `Clients look up ${name}.${VIP_DNS_ZONE}, which does not exist`,
    sinceMs: listStartTimes(reports)[0],
    evidence: [
      `Clients on ${formatList(hosts)} keep getting NXDOMAIN.`,
      ...(similar ? [advice] : []),
    ],
    hint: `Correct the name in these clients, or start the service. See \`navstar connect ${argument}\`.`,
    services: [],
    hosts,
  }
}
