/** The options of gossip, and which of them need each other. */
import { GOSSIP_DEFAULTS, GOSSIP_PORT, type GossipOptions } from '../gossip/config.ts'
import { type Endpoint, parseEndpoint } from '../model/endpoint.ts'
import {
  fail,
  LIST,
  type Need,
  nonEmpty,
  type OptionsOf,
  splitList,
  wholeNumber,
} from './option.ts'

/** The options of gossip. */
export const GOSSIP_OPTIONS: OptionsOf<GossipOptions> = {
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
    parse: nonEmpty,
  },
  listen: {
    name: 'gossip-listen',
    placeholder: 'ADDRESS:PORT|:PORT',
    help: 'Listen address for gossip, UDP and TCP; default: this node’s address',
    defaultText: `:${GOSSIP_PORT}`,
    parse: parseListen,
  },
  seeds: {
    name: 'gossip-seed',
    placeholder: 'ADDRESS[:PORT],…',
    help: 'Nodes to join the cluster through; one reachable seed is enough',
    example: '10.0.0.1,10.0.0.2',
    schema: LIST,
    parse: parseSeeds,
  },
  caKey: {
    name: 'gossip-ca',
    placeholder: 'FILE|BASE64',
    help: 'Ed25519 public key of the cluster’s CA; if set, only certified nodes are trusted',
    example: '/etc/navstar/ca',
    parse: nonEmpty,
  },
  certificate: {
    name: 'gossip-certificate',
    placeholder: 'FILE|BASE64',
    help: 'This node’s certificate, signed by the cluster’s CA',
    example: '/etc/navstar/certificate',
    parse: nonEmpty,
  },
  stateDirectory: {
    name: 'state-directory',
    placeholder: 'DIRECTORY',
    help: 'Where this node stores its identity and known members',
    defaultText: GOSSIP_DEFAULTS.stateDirectory,
    parse: nonEmpty,
  },
  datagramBytes: {
    name: 'gossip-datagram-bytes',
    placeholder: 'BYTES',
    help: 'Maximum UDP payload of a gossip datagram',
    defaultText: String(GOSSIP_DEFAULTS.datagramBytes),
    ...wholeNumber(512, 65_507),
  },
  probeIntervalMs: {
    name: 'gossip-probe-interval-ms',
    placeholder: 'MS',
    help: 'Interval between pings; a longer one saves CPU but detects dead nodes later',
    defaultText: String(GOSSIP_DEFAULTS.probeIntervalMs),
    ...wholeNumber(100, 2000),
  },
  restProbeIntervalMs: {
    name: 'gossip-rest-probe-interval-ms',
    placeholder: 'MS',
    help: 'Interval between pings of a host without traffic; 0: as for the others',
    defaultText: String(GOSSIP_DEFAULTS.restProbeIntervalMs),
    ...wholeNumber(0, 10_000),
  },
}

/** Options with one that each needs, and what more there is to say. */
export const GOSSIP_NEEDS: readonly Need[] = [
  ['cluster-id', 'gossip-key-file', 'make one with `navstar keys`'],
  ['gossip-key-file', 'cluster-id'],
  ['gossip-seed', 'cluster-id'],
  ['gossip-ca', 'gossip-certificate', 'others would not believe this node'],
  ['gossip-certificate', 'gossip-ca'],
  ['gossip-ca', 'cluster-id'],
]

function parseClusterId(text: string): string {
  const isName = /^[\w.:-]{1,128}$/.test(text)
  return isName ? text : fail('expected 1 to 128 letters, digits or ._:-')
}

function parseListen(text: string): GossipOptions['listen'] {
  const port = /^:(\d{1,5})$/.exec(text)?.[1]
  if (port !== undefined && Number(port) < 65_536) return { port: Number(port) }
  return parseEndpoint(text, GOSSIP_PORT) ?? fail('expected ADDRESS:PORT or :PORT')
}

function parseSeeds(text: string): readonly Endpoint[] {
  return splitList(text).map(
    (part) => parseEndpoint(part, GOSSIP_PORT) ?? fail(`'${part}' is no ADDRESS:PORT`),
  )
}
