/**
 * Maps the networks of a Compose project to overlay networks, without any I/O (ADR 46).
 *
 * Services that are on the same Compose networks and have the same DNS settings share one overlay
 * network. Two overlay networks may communicate if they have a Compose network in common. A container
 * thus needs only one interface, and reaches the same services as on one host.
 */
import { hash } from 'node:crypto'
import { isHostName } from '../../model/dns-name.ts'
import type { ProjectNetwork } from '../../overlay/overlay.ts'
import type { ComposeProject, ComposeService } from './config.ts'

/** The services of one overlay network. */
export interface ServiceGroup {
  /** The network's name without the project's, e.g. `default` or `back.front`. */
  readonly key: string
  /** The keys of the Compose networks for which it stands, sorted. */
  readonly networks: readonly string[]
  readonly services: readonly string[]
  /** False for services that also have an external network, because that leads outside. */
  readonly isInternal: boolean
}

/** External networks and those of other drivers, such as macvlan, stay as they are. */
export function isManaged({ networks }: ComposeProject, key: string): boolean {
  const { external, driver = 'bridge' } = networks[key] ?? {}
  return !external && ['bridge', 'overlay'].includes(driver)
}

/** A service that is on none of the project's own networks belongs to no group. */
export function groupServices(project: ComposeProject): readonly ServiceGroup[] {
  const groups = new Map<string, ServiceGroup>()
  for (const [name, service] of Object.entries(project.services)) {
    const networks = Object.keys(service.networks)
      .filter((key) => isManaged(project, key))
      .sort()
    if (networks.length === 0 || service.network_mode !== undefined) continue
    const areInternal = networks.every((key) => project.networks[key]?.internal)
    const isInternal = areInternal && networks.length === Object.keys(service.networks).length
    const key = `${toGroupKey(networks, service)}${areInternal && !isInternal ? '.open' : ''}`
    const services = [...(groups.get(key)?.services ?? []), name]
    groups.set(key, { key, networks, services, isInternal })
  }
  return [...groups.values()]
}

/** With the project's name, a key must fit into a network's name. */
const MAX_KEY_LENGTH = 48

function toGroupKey(
  networks: readonly string[],
  { dns, dns_search, dns_opt }: ComposeService,
): string {
  const digest = (value: unknown) => hash('sha256', JSON.stringify(value)).slice(0, 6)
  const joined = networks.join('.')
  const isPlain = joined.length <= MAX_KEY_LENGTH && networks.every((key) => /^[\w-]+$/.test(key))
  const base = isPlain
    ? joined
    : `${joined.replaceAll(/[^\w.-]/g, '-').slice(0, 40)}-${digest(networks)}`
  const hasSettings = dns.length + dns_search.length + dns_opt.length > 0
  return hasSettings ? `${base}.dns-${digest([dns.length > 0, dns_search, dns_opt])}` : base
}

/** Lists a service's aliases on the project's own networks, including those that `links` give it. */
export function listAliases(project: ComposeProject, name: string): readonly string[] {
  const own = Object.entries(project.services[name]?.networks ?? {}).flatMap(([key, endpoint]) =>
    isManaged(project, key) ? (endpoint?.aliases ?? []) : [],
  )
  const linked = Object.values(project.services)
    .flatMap(({ links }) => links.map((link) => link.split(':')))
    .flatMap(([target, alias = name]) => (target === name && alias !== name ? alias : []))
  return [...new Set([...own, ...linked])]
}

/** Lists the services whose namespaces or volumes a service uses, and which must run on its host. */
export function listLocalDependencies(service: ComposeService): readonly string[] {
  const { network_mode, pid, ipc, volumes_from } = service
  const owners = [network_mode, pid, ipc].flatMap(
    (mode) => /^service:(.+)/.exec(mode ?? '')?.[1] ?? [],
  )
  return [...owners, ...volumes_from.map((source) => source.replace(/:r[ow]$/, ''))]
}

/** Lists the names that lead to a service, in lower case. */
export function listServiceNames(project: ComposeProject, name: string): readonly string[] {
  const { container_name = '', hostname = '' } = project.services[name] ?? {}
  const all = [name, ...listAliases(project, name), container_name, hostname].filter(isHostName)
  return [...new Set(all.map((each) => each.toLowerCase()))]
}

export function planNetworks(project: ComposeProject): readonly ProjectNetwork[] {
  const groups = groupServices(project)
  const nameOf = ({ key }: ServiceGroup) => `${project.name}.${key}`
  return groups.map((group) => {
    const { networks, services } = group
    const { dns = [], dns_search = [], dns_opt = [] } = project.services[services[0] ?? ''] ?? {}
    const neighbours = groups.filter(
      (other) => other !== group && other.networks.some((key) => networks.includes(key)),
    )
    // `dns_search: .` stands for no search domain.
    const search = dns_search.map((each) => each.replace(/\.$/, '')).filter(Boolean)
    return {
      name: nameOf(group),
      allow: neighbours.map(nameOf).sort(),
      internal: group.isInternal,
      ipv6: networks.some((key) => project.networks[key]?.enable_ipv6),
      project: {
        name: project.name,
        names: [...new Set(services.flatMap((name) => listServiceNames(project, name)))].sort(),
        ...(dns_search.length > 0 && { search }),
        ...(dns_opt.length > 0 && { options: dns_opt }),
        ...(dns.length > 0 && { ownDns: true }),
      },
    }
  })
}
