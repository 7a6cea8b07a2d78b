/**
 * Collects the names by which this host's containers may call each other through Docker's resolver.
 * Docker forwards such a name while its container is stopped, and DNS must then not answer it with
 * another project's service (ADR 46).
 */
import { isHostName, toDnsLabel } from '../../model/dns-name.ts'
import type { ContainerSummary, DockerNetwork } from './api.ts'
import {
  COMPOSE_SERVICE_LABEL,
  DEFAULT_NETWORKS,
  findComposeProject,
  hasVipLabels,
  isOverlayNetwork,
  PROJECT_LABEL,
} from './container.ts'

/** A scope keeps only its latest names, because one-off containers have random ones. */
const MAX_NAMES_PER_SCOPE = 256

export class LocalNames {
  readonly #byScope = new Map<string, Set<string>>()
  #active: ReadonlySet<string> = new Set()

  /** The sorted names of each scope that has a running container: a Compose project, or a network. */
  get all(): readonly (readonly [string, readonly string[]])[] {
    return [...this.#active].map((scope) => [scope, [...(this.#byScope.get(scope) ?? [])].sort()])
  }

  /**
   * Adds the names of these containers. A name outlasts its container, which may come back.
   *
   * @param containers.known the running containers, and any stopped ones that have been read
   */
  update(
    containers: Readonly<Record<'running' | 'known', readonly ContainerSummary[]>>,
    networks: ReadonlyMap<string, DockerNetwork>,
  ): void {
    const before = this.#active
    this.#active = new Set(containers.running.flatMap((each) => listScopes(each, networks)))
    for (const scope of before) if (!this.#active.has(scope)) this.#forgetIfRemoved(scope, networks)
    for (const container of containers.known) {
      for (const scope of listScopes(container, networks)) {
        const names = new Set([...(this.#byScope.get(scope) ?? []), ...listNames(container)])
        this.#byScope.set(scope, new Set([...names].slice(-MAX_NAMES_PER_SCOPE)))
      }
    }
  }

  #forgetIfRemoved(scope: string, networks: ReadonlyMap<string, DockerNetwork>): void {
    const isOfScope = ({ Name, Labels }: DockerNetwork) =>
      findComposeProject(Labels) === scope || toNetworkScope(Name) === scope
    if (![...networks.values()].some(isOfScope)) this.#byScope.delete(scope)
  }
}

/** Docker's default networks have no names, and `navstar-dns` recognizes the containers of a project's. */
function listScopes(
  { Labels, NetworkSettings }: ContainerSummary,
  networks: ReadonlyMap<string, DockerNetwork>,
): readonly string[] {
  const own = Object.keys(NetworkSettings?.Networks ?? {})
    .filter((name) => !DEFAULT_NETWORKS.includes(name))
    .flatMap((name) => networks.get(name) ?? [])
  if (own.length === 0 || own.some((network) => network.Labels?.[PROJECT_LABEL])) return []
  const project = findComposeProject(Labels)
  if (project !== undefined) return [project]
  // The name of a container with a VIP label often is that VIP's short name.
  if (hasVipLabels(Labels) || own.some(isOverlayNetwork)) return []
  return own.map(({ Name }) => toNetworkScope(Name))
}

function toNetworkScope(name: string): string {
  return toDnsLabel(`network-${name}`)
}

function listNames({ Names, Labels }: ContainerSummary): readonly string[] {
  const service = Labels?.[COMPOSE_SERVICE_LABEL]
  // E.g. `db:service_healthy:false,cache:service_started:false`.
  const dependencies = Labels?.['com.docker.compose.depends_on']?.split(',') ?? []
  const names = [service, ...dependencies.map((each) => each.split(':')[0]), Names?.[0]?.slice(1)]
  return names.flatMap((name = '') => (isHostName(name) ? name.toLowerCase() : []))
}
