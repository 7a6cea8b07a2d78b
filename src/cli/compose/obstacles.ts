/** Finds the keys of a Compose file that work only on one host, and gives advice for each. */
import { formatList } from '../../base/text.ts'
import { isSystemPath } from '../../model/task.ts'
import type { ComposeProject, ComposeService } from './config.ts'
import { RESOLV_CONF } from './override.ts'
import { isManaged, listServiceNames } from './plan.ts'

/** Returns one sentence with advice for each key. */
export function listObstacles(project: ComposeProject): readonly string[] {
  return [
    ...Object.entries(project.services).flatMap(([name, service]) =>
      listServiceObstacles(project, service).map((text) => `services.${name}.${text}`),
    ),
    ...listSharedVolumes(project),
    ...listNetworkObstacles(project),
    ...listDriverOptions(project),
    ...listSharedNames(project),
    ...listSharedLinks(project),
  ]
}

function listServiceObstacles(project: ComposeProject, service: ComposeService): readonly string[] {
  const namespaces = (['network_mode', 'pid', 'ipc'] as const).flatMap((key) => {
    const other = /^(?:service|container):(.+)/.exec(service[key] ?? '')?.[1]
    return other ? `${key}: it shares a namespace with ${other}. Start both on the same host.` : []
  })
  const addresses = Object.entries(service.networks).flatMap(([network, endpoint]) =>
    (['ipv4_address', 'ipv6_address'] as const)
      .filter((key) => isManaged(project, network) && endpoint?.[key])
      .map(
        (key) =>
          `networks.${network}.${key}: the static address ${endpoint?.[key]} is dropped, because each host has its own subnet. Use the service’s name instead.`,
      ),
  )
  const hasResolvConf = service.volumes.some(({ target }) => target === RESOLV_CONF)
  return [
    ...namespaces,
    ...addresses,
    ...listCircularChecks(service),
    ...service.volumes_from.map(
      (other) => `volumes_from: it uses the volumes of ${other}. Start both on the same host.`,
    ),
    ...(hasResolvConf
      ? [
          `volumes: it mounts its own ${RESOLV_CONF}, so a local replica hides the others. Use dns instead.`,
        ]
      : []),
  ]
}

/** A VIP serves only healthy replicas, so a check that calls it could never pass. */
function listCircularChecks({ labels, healthcheck }: ComposeService): readonly string[] {
  const words =
    healthcheck?.test
      .slice(1)
      .join(' ')
      .match(/(?<=\/\/|@|-h ?|--host[= ])[\w.-]+/g) ?? []
  return Object.entries(labels)
    .filter(([key]) => /^vip_?\d*$/i.test(key))
    .map(([, value]) => value.replace(/^\/|:\d+$/g, ''))
    .filter((name) => words.some((word) => word === name))
    .map(
      (name) =>
        `healthcheck: ${name} is the VIP, which serves only healthy replicas. Check localhost instead.`,
    )
}

function listDriverOptions(project: ComposeProject): readonly string[] {
  return Object.entries(project.networks).flatMap(([key, { driver_opts }]) =>
    Object.keys(isManaged(project, key) ? driver_opts : {}).map((option) => {
      const advice = option.includes('host_binding')
        ? 'Its ports are published on all addresses, unless each entry of `ports` names one.'
        : 'See `navstar networks set --help` for the settings of a network.'
      return `networks.${key}.driver_opts: ${option} is dropped. ${advice}`
    }),
  )
}

/** The alias of a link applies to one client in Docker, but to the whole project here. */
function listSharedLinks({ services }: ComposeProject): readonly string[] {
  const links = new Set(Object.values(services).flatMap((service) => service.links))
  const pairs = [...links].map((link) => link.split(':')).filter((pair) => pair.length > 1)
  return [...Map.groupBy(pairs, ([, alias]) => alias)].flatMap(([alias, all]) =>
    all.length > 1
      ? `links: ${alias} leads to ${formatList(all.map(([target = '']) => target))} for every client. Give each link its own alias.`
      : [],
  )
}

/** A file that every service only reads, or one such as Docker's socket, is the same on each host. */
function listSharedVolumes({ services }: ComposeProject): readonly string[] {
  const mounts = Object.entries(services).flatMap(([name, { volumes }]) =>
    volumes.flatMap(({ type, source, read_only }) => {
      const isData = type === 'volume' || (type === 'bind' && !isSystemPath(source ?? ''))
      return source && isData ? { name, source, isWritten: type === 'volume' || !read_only } : []
    }),
  )
  return [...Map.groupBy(mounts, ({ source }) => source)].flatMap(([source, all]) => {
    const names = [...new Set(all.map(({ name }) => name))]
    if (names.length < 2 || !all.some(({ isWritten }) => isWritten)) return []
    return `volumes: ${formatList(names, 5)} share ${source}, of which each host has its own copy. Start them on the same host, or use network storage.`
  })
}

function listNetworkObstacles(project: ComposeProject): readonly string[] {
  return Object.entries(project.networks).flatMap(([key, { name = key, external, driver }]) => {
    if (external)
      return `networks.${key}.external: ${name} is left as it is. Unless it is a network of navstar, it connects only containers on the same host.`
    if (!isManaged(project, key))
      return `networks.${key}.driver: a ${driver} network is left as it is, and its containers’ names work only on their own host.`
    if (name === `${project.name}_${key}`) return []
    return `networks.${key}.name: the network is no longer called ${name}, so other projects cannot join it by that name.`
  })
}

/** Docker keeps the aliases of different networks apart, but a project has one domain. */
function listSharedNames(project: ComposeProject): readonly string[] {
  const uses = Object.entries(project.services).flatMap(([service, { networks }]) =>
    listServiceNames(project, service).map((name) => ({
      name,
      service,
      networks: Object.keys(networks),
    })),
  )
  return [...Map.groupBy(uses, ({ name }) => name)].flatMap(([name, all]) => {
    const hasCommonNetwork = all[0]?.networks.some((key) =>
      all.every(({ networks }) => networks.includes(key)),
    )
    if (all.length < 2 || hasCommonNetwork) return []
    return `aliases: ${name} leads to ${formatList(all.map(({ service }) => service))} from every network. Give each service its own name.`
  })
}
