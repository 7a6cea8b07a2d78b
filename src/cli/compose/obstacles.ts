/** Finds the keys of a Compose file that work only on one host, and gives advice for each. */
import { formatList } from '../../base/text.ts'
import type { ComposeProject, ComposeService } from './config.ts'
import { RESOLV_CONF } from './override.ts'
import { isManaged, listServiceNames } from './plan.ts'

/** A container mounts such a path, e.g. Docker's socket, for its host and not for data. */
const SYSTEM_PATH = /^\/(var\/run|run|etc|dev|proc|sys)(\/|$)/
/** The keys that are kept, or have advice of their own. All others are reported as dropped. */
const NETWORK_KEYS = [
  'name',
  'driver',
  'driver_opts',
  'external',
  'internal',
  'enable_ipv6',
  'attachable',
]
const ENDPOINT_KEYS = ['aliases', 'mac_address', 'ipv4_address', 'ipv6_address']

/** Returns one sentence with advice for each key. */
export function listObstacles(project: ComposeProject): readonly string[] {
  return [
    ...Object.entries(project.services).flatMap(([name, service]) =>
      listServiceObstacles(project, service).map((text) => `services.${name}.${text}`),
    ),
    ...listSharedVolumes(project),
    ...listNetworkObstacles(project),
    ...listDriverOptions(project),
    ...listDroppedKeys(project),
    ...listSharedProfiles(project),
    ...listSharedNames(project),
    ...listSharedLinks(project),
  ]
}

function listServiceObstacles(project: ComposeProject, service: ComposeService): readonly string[] {
  const namespaces = (['network_mode', 'pid', 'ipc'] as const).flatMap((key) => {
    const other = /^(?:service|container):(.+)/.exec(service[key] ?? '')?.[1]
    return other
      ? `${key}: it shares a namespace with ${other}. List both in COMPOSE_PROFILES of one host.`
      : []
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
      (other) =>
        `volumes_from: it uses the volumes of ${other}. List both in COMPOSE_PROFILES of one host.`,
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

function listDroppedKeys(project: ComposeProject): readonly string[] {
  const describe = (
    path: string,
    networks: Record<string, object | null>,
    known: readonly string[],
  ) =>
    Object.entries(networks).flatMap(([network, settings]) =>
      Object.entries(isManaged(project, network) ? { ...settings } : {})
        .filter(([key, value]) => !known.includes(key) && JSON.stringify(value) !== '{}')
        .map(([key]) => {
          const advice =
            key === 'ipam' ? ' `navstar compose list` shows the subnets that apply instead.' : ''
          return `${path}.${network}.${key}: it is dropped.${advice}`
        }),
    )
  return [
    ...describe('networks', project.networks, NETWORK_KEYS),
    ...Object.entries(project.services).flatMap(([name, { networks }]) =>
      describe(`services.${name}.networks`, networks, ENDPOINT_KEYS),
    ),
  ]
}

/** Compose activates all profiles of a service that a command names. */
function listSharedProfiles({ services }: ComposeProject): readonly string[] {
  const profilesOf = (name: string) => [name, ...(services[name]?.profiles ?? [])]
  return Object.entries(services).flatMap(([name, { depends_on }]) =>
    Object.keys(depends_on)
      .filter((other) => profilesOf(other).some((profile) => profilesOf(name).includes(profile)))
      .map(
        (other) =>
          `services.${name}.profiles: it shares one with ${other}, so Compose starts ${other} wherever it starts ${name}. Keep both on one host, or remove that profile from ${other}.`,
      ),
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
      const isData = type === 'volume' || (type === 'bind' && !SYSTEM_PATH.test(source ?? ''))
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
