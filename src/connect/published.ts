/** The step `publish` of a connection test: what the entry hosts do with an address and port. */
import { formatList } from '../base/text.ts'
import { type Publication, parsePublishTarget } from '../model/ingress.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { Destination } from './inputs.ts'
import type { Finding } from './report.ts'
import type { Walk } from './target.ts'

/**
 * Reports on a destination that is, or should be, a published port.
 *
 * @returns the id of the service that is published there, false after a failure, or undefined if the
 * destination has nothing to do with published ports
 */
export function checkPublishedPort(
  { inputs, report, cluster }: Walk,
  destination: Destination,
): string | false | undefined {
  const { address, port, protocol } = destination
  const view = inputs.describeIngress()
  const where = formatEndpoint(destination)
  const floating = view.floating.find((each) => each.address === address)
  const fail = (text: string, finding: Finding) => {
    report.step('publish', 'failed', text)
    report.fail(finding)
    return false as const
  }
  if (floating && floating.holder === undefined) {
    const states = formatList(floating.candidates.map(({ host, state }) => `${host} (${state})`))
    const message = `No host holds the floating address ${address}. Its candidates are ${states}.`
    return fail(`${address} has no holder`, {
      code: 'not-published',
      message,
      fix: 'See why: navstar status',
    })
  }
  const entry = view.entryHosts.find(({ host, addresses }) =>
    floating ? host === floating.holder : addresses.includes(address),
  )
  const wanted = view.publications.filter(
    ({ service, target }) =>
      service.endsWith('/udp') === (protocol === 'udp') &&
      parsePublishTarget(target)?.port === port,
  )
  const here = wanted.filter(({ host }) => host === entry?.host)
  const served = here.find(({ endpoints }) => endpoints.includes(where))
  if (served && entry) {
    const clients = entry.clients === undefined ? '' : `, for clients ${entry.clients}`
    report.step('publish', 'ok', `${entry.host} publishes ${served.service} at ${where}${clients}`)
    warnOfMasquerading({ report }, served)
    return served.service
  }
  const [refused] = here
  if (refused) {
    const finding = explainRefusal(refused)
    if (floating || !refused.refusal?.includes(where))
      return fail(`${where} is not published`, finding)
    // Another program has the port, and the test continues with it.
    report.warn(finding)
  } else if (floating) {
    const message = `${address} is a floating address, and no service is published on its port ${port}.`
    const fix = `Start a task with the label VIP_0_PUBLISH=${port}, and list ${port} in publish-ports. If it keeps exiting, navstar status --cluster shows that.`
    return fail(`${where} is not published`, { code: 'not-published', message, fix })
  } else if (wanted[0] && cluster.nodes.some(({ host }) => host === address)) {
    const { service } = wanted[0]
    report.warn({
      code: 'not-published',
      message: `${service} asks for port ${port}, but ${address} is not an address on which an entry host publishes ports.`,
      fix: `Set publish-ports on that host, or see where the service is published: navstar services show ${service}`,
    })
  }
  return undefined
}

/** Warns if a service asks to be published, but no entry host does so. */
export function checkPublication({ inputs, report }: Walk, id: string): void {
  const own = inputs.describeIngress().publications.filter(({ service }) => service === id)
  const [first] = own
  if (first && own.every(({ endpoints }) => endpoints.length === 0))
    report.warn(explainRefusal(first))
}

function explainRefusal({
  service,
  host,
  refusal = 'the service has no backend with the IP version of that address',
}: Publication): Finding {
  return {
    code: 'not-published',
    message: `${service} is not published${host && ` on ${host}`}: ${refusal}.`,
    fix: `See all entry hosts: navstar services show ${service}`,
  }
}

function warnOfMasquerading(
  { report }: Pick<Walk, 'report'>,
  { service, masqueraded }: Publication,
): void {
  for (const { backend, reason } of masqueraded.slice(0, 1))
    report.warn({
      code: 'masqueraded',
      message: `The backend ${backend} sees the entry host's address instead of the client's: ${reason}.`,
      fix: `See all such backends: navstar services show ${service}`,
    })
}
