/**
 * Resolves the name of a service, for every argument that takes one. It accepts each form that any
 * output prints: the id (`web.marathon:80`), the DNS name in full or shortened, the VIP's address and
 * the label (`/web:80`), each with or without the port and the protocol.
 */
import { NavstarError } from '../base/errors.ts'
import { suggestName } from '../base/suggest.ts'
import { formatList } from '../base/text.ts'
import { toDnsName } from '../model/dns-name.ts'
import { parseIp } from '../model/ip.ts'

/** The services among which a name is resolved. */
export interface KnownServices {
  readonly ids: readonly string[]
  /** Returns the ids of the services whose VIP has this IP address. */
  findIdsAt(address: string): ReadonlySet<string>
}

interface ServiceNameParts {
  readonly host: string
  readonly port: string | undefined
  readonly protocol: string | undefined
}

function splitName(text: string): ServiceNameParts {
  const [, rest = '', protocol] = /^(.*?)(?:\/(tcp|udp))?$/s.exec(text) ?? []
  if (parseIp(rest) !== undefined) return { host: rest, port: undefined, protocol }
  const [, host = '', port] = /^\[?(.*?)\]?(?::(\d+))?$/s.exec(rest) ?? []
  return { host, port, protocol }
}

/** Removes the VIP zone or the cluster's domain: `web.marathon.l4lb.thisdcos.directory:80` becomes `web.marathon:80`. */
export function stripDomains(text: string, domains: readonly (string | undefined)[]): string {
  const [, name = '', suffix = ''] = /^(.*?)\.?((?::\d+)?(?:\/(?:tcp|udp))?)$/s.exec(text) ?? []
  const domain = domains.find((each) => each && name.toLowerCase().endsWith(`.${each}`))
  return domain === undefined ? text : name.slice(0, -domain.length - 1) + suffix
}

/**
 * Returns the id of the one service that `text` denotes. A full name takes precedence over the first
 * labels of a longer one, and TCP over UDP on the same port.
 *
 * @throws NavstarError `VIP_UNKNOWN` if no service matches, or several
 */
export function resolveServiceName(text: string, { ids, findIdsAt }: KnownServices): string {
  if (ids.includes(text)) return text
  const shown = text.slice(0, 300)
  const { host, port, protocol } = splitName(shown.toLowerCase().replace(/\.l4lb\.[a-z.]*/, ''))
  const address = parseIp(host)
  const name = address ?? toDnsName(host)
  const served = address === undefined ? new Set() : findIdsAt(address)
  const all = ids.map((id) => ({ id, ...splitName(id) }))
  const exact = all.filter((each) => each.host === name || served.has(each.id))
  const longer = all.filter((each) => !parseIp(each.host) && each.host.startsWith(`${name}.`))
  const fits = (each: ServiceNameParts) =>
    (port ?? each.port) === each.port && [undefined, each.protocol ?? 'tcp'].includes(protocol)
  const found = (exact.some(fits) ? exact : longer).filter(fits).map(({ id }) => id)
  const [first, ...others] = found.sort()
  if (first !== undefined && others.every((id) => id === `${first}/udp`)) return first
  const firstLabels = (each: ServiceNameParts) =>
    each.host.split('.', name.split('.').length).join('.')
  const similar = address === undefined ? suggestName(name, all.map(firstLabels)) : undefined
  const meant =
    first ?? (exact[0] ?? longer[0] ?? all.find((each) => firstLabels(each) === similar))?.id
  throw new NavstarError('VIP_UNKNOWN', {
    attempt: `find a service '${shown}'`,
    message: first
      ? `'${shown}' may mean ${formatList(found)}`
      : `The cluster has no service '${shown}'`,
    hint: `${meant && !first ? `Did you mean ${meant}? ` : ''}Give a name from navstar services list.`,
  })
}
