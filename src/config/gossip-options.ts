/**
 * The options of cluster membership: cluster id, keys, seeds and probe timing. A node without a
 * cluster id runs standalone.
 */
import { GOSSIP_DEFAULTS, GOSSIP_PORT, type GossipOptions } from '../gossip/config.ts'
import { parseEndpoint, parseHostPort } from '../model/endpoint.ts'
import type { Port } from '../model/port.ts'
import {
  type ConfigOption,
  integerOption,
  LIST_SCHEMA,
  type Prerequisite,
  rejectValue,
  requireNonEmpty,
  type SectionOptions,
  splitCommaList,
} from './option.ts'

/** The option that sets the daemon's state directory. */
export const STATE_DIRECTORY_OPTION: ConfigOption<string> = {
  name: 'state-directory',
  placeholder: 'DIRECTORY',
  help: 'Where this node stores its identity and known members',
  defaultText: GOSSIP_DEFAULTS.stateDirectory,
  parse: requireNonEmpty,
}

export const GOSSIP_OPTIONS: SectionOptions<GossipOptions> = {
  clusterId: {
    name: 'cluster-id',
    placeholder: 'NAME',
    help: 'Name of the cluster to join; without it the node runs standalone',
    example: 'blue',
    parse: parseClusterId,
  },
  keyFile: {
    name: 'gossip-key-file',
    placeholder: 'FILE',
    help: 'The cluster’s key file, the same on every node',
    example: '/etc/navstar/keys.json',
    parse: requireNonEmpty,
  },
  listen: {
    name: 'gossip-listen',
    placeholder: 'ADDRESS:PORT|:PORT',
    help: 'Listen address for gossip, UDP and TCP; default: this node’s address',
    defaultText: `:${GOSSIP_PORT}`,
    parse: parseListen,
  },
  stateDirectory: STATE_DIRECTORY_OPTION,
  datagramBytes: {
    name: 'gossip-datagram-bytes',
    placeholder: 'BYTES',
    help: 'Maximum UDP payload of a gossip datagram',
    defaultText: String(GOSSIP_DEFAULTS.datagramBytes),
    ...integerOption(512, 65_507),
  },
  probeIntervalMs: {
    name: 'gossip-probe-interval-ms',
    placeholder: 'MS',
    help: 'Interval between pings; a longer one saves CPU but detects dead nodes later',
    defaultText: String(GOSSIP_DEFAULTS.probeIntervalMs),
    ...integerOption(100, 2000),
  },
  idleProbeIntervalMs: {
    name: 'gossip-idle-probe-interval-ms',
    placeholder: 'MS',
    help: 'Interval between pings while this host has no traffic; 0: use the normal interval',
    defaultText: String(GOSSIP_DEFAULTS.idleProbeIntervalMs),
    ...integerOption(0, 10_000),
  },
}

type Seeds = Pick<GossipOptions, 'seeds' | 'seedNames'>

/** The option for the seeds. It is separate from `GOSSIP_OPTIONS` because it sets two fields. */
export const SEED_OPTIONS: SectionOptions<{ seeds: Seeds }> = {
  seeds: {
    name: 'gossip-seed',
    placeholder: 'HOST[:PORT],…',
    help: 'Addresses or DNS names of nodes to join through; one reachable seed is enough',
    example: '10.0.0.1,seeds.example.com',
    schema: LIST_SCHEMA,
    parse: parseSeeds,
  },
}

/**
 * Validation rules for gossip options: if the first option of a row is set, the second is required.
 */
export const GOSSIP_PREREQUISITES: readonly Prerequisite[] = [
  ['cluster-id', 'gossip-key-file', 'make one with `navstar cluster keys add --file FILE`'],
  ['gossip-key-file', 'cluster-id'],
  ['gossip-seed', 'cluster-id'],
]

function parseClusterId(text: string): string {
  const isName = /^[\w.:-]{1,128}$/.test(text)
  return isName ? text : rejectValue('expected 1 to 128 letters, digits or ._:-')
}

function parseListen(text: string): GossipOptions['listen'] {
  const port = /^:(\d{1,5})$/.exec(text)?.[1]
  if (port !== undefined && Number(port) < 65_536) return { port: Number(port) }
  return parseEndpoint(text, GOSSIP_PORT) ?? rejectValue('expected ADDRESS:PORT or :PORT')
}

function parseSeeds(text: string): Seeds {
  const parts = splitCommaList(text)
  const seedNames = parts
    .filter((part) => parseEndpoint(part, GOSSIP_PORT) === undefined)
    .map(
      (part) =>
        parseHostPort(part, GOSSIP_PORT as Port) ?? rejectValue(`'${part}' is not HOST:PORT`),
    )
  const seeds = parts.flatMap((part) => parseEndpoint(part, GOSSIP_PORT) ?? [])
  return { seeds, ...(seedNames.length > 0 && { seedNames }) }
}
