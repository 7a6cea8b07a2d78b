/**
 * Formats the file that puts a Compose project on its overlay networks. The file names the project by
 * a variable, so that `docker compose -p staging` never joins the networks of another project.
 */
import { hash } from 'node:crypto'
import { projectResolvConfOf } from '../../model/network.ts'
import type { ComposeProject, ComposeService } from './config.ts'
import {
  groupServices,
  isManaged,
  listAliases,
  listLocalDependencies,
  type ServiceGroup,
} from './plan.ts'

const HEADER = '# Written by navstar compose init. Copy it to each host, and do not edit it.'
// biome-ignore lint/suspicious/noTemplateCurlyInString: Compose interpolates it
const PROJECT = '${COMPOSE_PROJECT_NAME}'
export const RESOLV_CONF = '/etc/resolv.conf'

/** The addresses and paths that are the same on all hosts. */
export interface HostFacts {
  readonly resolver: string
  readonly stateDirectory: string
}

/** True if navstar has written the file, even if someone has edited it since. */
export function isGenerated(text: string | undefined): boolean {
  return text?.startsWith(HEADER) === true
}

/** True if navstar has written the file, and nobody has edited it. */
export function isUnedited(text: string): boolean {
  return withHeader(text.split('\n').slice(2).join('\n')) === text
}

function withHeader(body: string): string {
  return `${HEADER}\n# Checksum: ${hash('sha256', body).slice(0, 12)}\n${body}`
}

/** JSON is valid YAML, and quotes every name safely. */
const quote = JSON.stringify

/** @param comments lines that precede the content */
export function formatOverride(
  project: ComposeProject,
  host: HostFacts,
  comments: readonly string[] = [],
): string {
  const groups = groupServices(project)
  const lines = [
    ...comments,
    'services:',
    ...Object.entries(project.services).flatMap(([name, service]) => {
      const group = groups.find(({ services }) => services.includes(name))
      return [
        `  ${quote(name)}:`,
        ...formatPlacement(name, service),
        ...(group ? formatNetworking(project, name, group, host) : []),
      ]
    }),
    'networks:',
    ...groups.flatMap(({ key }) => [
      `  navstar.${key}:`,
      `    name: ${PROJECT}.${key}`,
      '    external: true',
    ]),
  ]
  return withHeader(`${lines.join('\n')}\n`)
}

/**
 * A service starts only where it is named, as an argument or as a profile. Compose skips an optional
 * dependency whose profile is not active, and otherwise still waits for it.
 */
function formatPlacement(name: string, service: ComposeService): readonly string[] {
  const local = listLocalDependencies(service)
  const remote = Object.entries(service.depends_on).filter(([other]) => !local.includes(other))
  return [
    `    profiles: !override ${quote([...new Set([name, ...service.profiles])])}`,
    ...(remote.length > 0 ? ['    depends_on:'] : []),
    ...remote.map(
      ([other, keys]) => `      ${quote(other)}: ${quote({ ...keys, required: false })}`,
    ),
  ]
}

function formatNetworking(
  project: ComposeProject,
  name: string,
  group: ServiceGroup,
  host: HostFacts,
) {
  const service = project.services[name] as ComposeService
  const endpoints = Object.entries(service.networks)
  const aliases = listAliases(project, name)
  const mac_address = endpoints.find(([key]) => group.networks.includes(key))?.[1]?.mac_address
  const source = `${host.stateDirectory}/${projectResolvConfOf(`${PROJECT}.${group.key}`)}`
  const mount = [
    '    volumes:',
    '      - type: bind',
    `        source: ${quote(source)}`,
    `        target: ${RESOLV_CONF}`,
    '        read_only: true',
    '        bind: {create_host_path: false}',
  ]
  const dropDefaults = (_: string, value: unknown) =>
    Array.isArray(value) && value.length === 0 ? undefined : value
  return [
    '    networks: !override',
    `      navstar.${group.key}: ${quote({ aliases, mac_address }, dropDefaults)}`,
    ...endpoints
      .filter(([key]) => !isManaged(project, key))
      .map(([key, endpoint]) => `      ${quote(key)}: ${quote(endpoint ?? {}, dropDefaults)}`),
    // With `dns`, Docker forwards queries from the container's address, which identifies the project.
    `    dns: !override ${quote([...new Set([host.resolver, ...service.dns])])}`,
    // With `ndots`, Docker forwards no single label. The mounted file has the options instead.
    ...(service.dns_opt.length > 0 ? ['    dns_opt: !reset []'] : []),
    ...(service.volumes.some(({ target }) => target === RESOLV_CONF) ? [] : mount),
  ]
}
