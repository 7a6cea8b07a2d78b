/**
 * Builds the daemon's configuration. Flags override environment variables, which override the
 * configuration file. Validation reports all problems together, and the result is deeply frozen.
 */
import { join } from 'node:path'
import { CATALOG_ENDPOINT, type CatalogOptions } from '../catalog/config.ts'
import { CNI_DEFAULTS, type CniOptions } from '../cni/config.ts'
import type { DiscoveryOptions, MesosOptions } from '../discovery/config.ts'
import { DOCKER_SOCKET, type NomadOptions, SERVICES_FILE } from '../discovery/config.ts'
import { DNS_DEFAULTS, type DnsOptions, RESOLVER_IPS } from '../dns/config.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../gossip/config.ts'
import { INGRESS_DEFAULTS, type IngressOptions } from '../ingress/config.ts'
import { L4LB_DEFAULTS, type L4lbOptions } from '../l4lb/config.ts'
import type { ApiOptions } from '../model/api-options.ts'
import type { OverlayOptions } from '../overlay/config.ts'
import {
  API_PREREQUISITES,
  CATALOG_OPTIONS,
  checkTlsKeyPair,
  parseApiOptions,
} from './api-options.ts'
import { GOSSIP_OPTIONS, GOSSIP_PREREQUISITES, SEED_OPTIONS } from './gossip-options.ts'
import { INGRESS_OPTIONS, INGRESS_PREREQUISITES } from './ingress-options.ts'
import {
  type ConfigSources,
  collectOptions,
  fromFlagValue,
  parseOptions,
  type RawOptions,
  throwInvalidConfig,
} from './load.ts'
import { composeMesosOptions } from './mesos-options.ts'
import { NOMAD_OPTIONS, NOMAD_PREREQUISITES } from './nomad-options.ts'
import {
  type ConfigOption,
  type SectionOptions,
  type SectionParser,
  STRING_SCHEMA,
} from './option.ts'
import {
  ALL_OPTIONS,
  DNS_OPTIONS,
  GENERAL_OPTIONS,
  type GeneralOptions,
  L4LB_OPTIONS,
  SOURCE_OPTIONS,
  type SourceOptions,
} from './options.ts'
import { CNI_OPTIONS, composeOverlayOptions } from './overlay-options.ts'

/** The daemon's validated configuration, with one section per component. */
export interface DaemonConfig extends GeneralOptions, SourceOptions {
  readonly mesos: MesosOptions
  readonly nomad: NomadOptions
  readonly l4lb: L4lbOptions
  readonly ingress: IngressOptions
  readonly overlay: OverlayOptions
  readonly cni: CniOptions
  readonly dns: DnsOptions
  readonly gossip: GossipOptions
  readonly api: ApiOptions
  readonly catalog: CatalogOptions
}

/**
 * Merges and validates the options from all sources, and applies the defaults.
 *
 * @throws NavstarError `CONFIG_INVALID` that lists every problem
 */
export function composeConfig(sources: ConfigSources): DaemonConfig {
  const problems: string[] = []
  const config = tryComposeConfig(sources, problems)
  return problems.length > 0 ? throwInvalidConfig(problems) : config
}

/**
 * Like `composeConfig`, but does not throw: an invalid option gets its default value, and its error
 * is appended to `problems`.
 */
export function tryComposeConfig(sources: ConfigSources, problems: string[]): DaemonConfig {
  const settings = collectOptions(sources, problems)
  const read: SectionParser = (options) => parseOptions(options, settings, problems)
  const node = read(GENERAL_OPTIONS)
  const gossip = {
    ...GOSSIP_DEFAULTS,
    ...read<GossipOptions>(GOSSIP_OPTIONS),
    ...read(SEED_OPTIONS).seeds,
  }
  const catalog = { labelPrefixes: [], ...read(CATALOG_OPTIONS) }
  const config: DaemonConfig = {
    logLevel: 'info',
    logFormat: 'auto',
    ...node,
    mesos: { ...composeMesosOptions(read), ...(node.nodeIp && { agentIp: node.nodeIp }) },
    nomad: { url: 'auto', ...read(NOMAD_OPTIONS) },
    docker: DOCKER_SOCKET,
    services: SERVICES_FILE,
    ...read(SOURCE_OPTIONS),
    l4lb: { ...L4LB_DEFAULTS, ...read<L4lbOptions>(L4LB_OPTIONS) },
    ingress: { ...INGRESS_DEFAULTS, ...read<IngressOptions>(INGRESS_OPTIONS) },
    overlay: composeOverlayOptions(read),
    dns: {
      ...DNS_DEFAULTS,
      ...read<DnsOptions>(DNS_OPTIONS),
      ...(catalog.token && { catalog: CATALOG_ENDPOINT }),
    },
    gossip,
    cni: {
      ...CNI_DEFAULTS,
      queueDirectory: join(gossip.stateDirectory, 'cni'),
      ...read<CniOptions>(CNI_OPTIONS),
    },
    api: parseApiOptions(read, gossip.stateDirectory),
    catalog,
  }
  problems.push(...checkDependencies(settings), ...checkTlsKeyPair(config.api))
  if (config.overlay.encrypt === 'on' && [undefined, 'mesos'].includes(config.overlay.store?.kind))
    problems.push('encrypt: needs overlay-store, with a store other than mesos')
  return deepFreeze(config)
}

/**
 * Parses only the given options, for a command that must work while the rest of the configuration
 * is invalid or incomplete. Defaults are not applied.
 *
 * @throws NavstarError `CONFIG_INVALID` that lists the problems of these options
 */
export function parseSelectedOptions<Part>(
  options: SectionOptions<Part>,
  sources: ConfigSources,
): Partial<Part> {
  const problems: string[] = []
  const setting = parseOptions(options, collectOptions(sources, []), problems)
  return problems.length > 0 ? throwInvalidConfig(problems) : setting
}

function checkDependencies(settings: RawOptions): string[] {
  return [
    ...GOSSIP_PREREQUISITES,
    ...API_PREREQUISITES,
    ...NOMAD_PREREQUISITES,
    ...INGRESS_PREREQUISITES,
  ].flatMap(([name, needed, reason]) => {
    const setting = settings.get(name)
    if (setting === undefined || settings.has(needed)) return []
    return `${setting.origin}: ${name} needs ${needed}${reason === undefined ? '' : `: ${reason}`}`
  })
}

/**
 * Freezes a value recursively. It descends into objects that are already frozen, because default
 * values may be frozen only at the top level.
 */
function deepFreeze<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  for (const field of Object.values(value)) deepFreeze(field)
  return Object.freeze(value)
}

/** Returns the JSON schema of the configuration file, for validation and completion in editors. */
export function buildConfigSchema(): Readonly<Record<string, unknown>> {
  return {
    $schema: 'http://json-schema.org/draft-07/schema#',
    title: 'Configuration of navstar',
    type: 'object',
    additionalProperties: false,
    properties: Object.fromEntries(
      ALL_OPTIONS.map((option) => [option.name, toSchemaProperty(option)]),
    ),
  }
}

function toSchemaProperty({
  help,
  schema = STRING_SCHEMA,
  defaultText,
  example,
}: ConfigOption<unknown>): object {
  return {
    description: help,
    ...schema,
    ...(defaultText !== undefined && { default: fromFlagValue(defaultText, schema) }),
    ...(example !== undefined && { examples: [fromFlagValue(example, schema)] }),
  }
}

/**
 * Extracts the settings for task discovery from the configuration.
 */
export function toDiscoveryOptions(config: DaemonConfig): DiscoveryOptions {
  return {
    mesos: config.mesos,
    dockerSocketPath: config.docker,
    servicesFile: config.services,
    nomad: config.nomad,
    sharedFrameworks: config.sharedFrameworks ?? [],
    labelPrefixes: config.catalog.labelPrefixes,
    vipRanges: config.l4lb.ranges,
    nodeIp: {
      configured: config.nodeIp,
      gossip: config.gossip,
      isStandalone: config.gossip.clusterId === undefined,
      resolverAddresses: RESOLVER_IPS,
    },
  }
}
