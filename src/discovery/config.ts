/** Options and defaults of service discovery, and the parser for `--masters`. */

import type { HostLink } from '../kernel/host-links.ts'
import type { Cidr } from '../model/cidr.ts'
import { formatHostPort, type HostPort, parseHostPort } from '../model/endpoint.ts'
import type { Ip } from '../model/ip.ts'
import type { Port } from '../model/port.ts'
import { isZnodePath, parseZooKeeperUrl, type ZooKeeperUrl } from '../zookeeper/url.ts'

/** The sources from which this node discovers its tasks and its own IP address. */
export interface DiscoveryOptions {
  readonly mesos: MesosOptions
  readonly nomad: NomadOptions
  /** The path of Docker's API socket. Undefined disables Docker discovery. */
  readonly dockerSocketPath: string | undefined
  /** Reads the host's links. A port that is published on a container link serves only this host. */
  readonly readLinks?: (nodeIp?: Ip) => Promise<readonly HostLink[]>
  /** The path of the YAML file that defines static services. Undefined disables that file. */
  readonly servicesFile: string | undefined
  /** The frameworks whose named VIPs the tasks of other frameworks and sources may serve. */
  readonly sharedFrameworks: readonly string[]
  /** The prefixes of the labels that tasks keep. The default is none. */
  readonly labelPrefixes?: readonly string[]
  /** The ranges of named VIPs. A host name in the services file must not resolve into them. */
  readonly vipRanges: readonly Cidr[]
  readonly nodeIp: NodeIpOptions
}

/** Options for reading the local Nomad client. */
export interface NomadOptions {
  /** The client's base URL, or `auto` to detect it. Undefined disables Nomad discovery. */
  readonly url: string | undefined
  /** The secret id of an ACL token. */
  readonly token?: string
  readonly caPem?: string
  readonly certificatePem?: string
  readonly keyPem?: string
  /** The users, besides root, that the client may run as. */
  readonly agentUids?: readonly number[]
}

/** The default port of Nomad's HTTP API. */
export const NOMAD_PORT: Port = 4646 as Port

/** Inputs for choosing the node IP. */
export interface NodeIpOptions {
  /** The node IP that the operator set with `--ip` or `--ip-detect`. If absent, it is detected. */
  readonly configured: Ip | undefined
  readonly gossip: {
    /** Has an address only if the operator specified one. */
    readonly listen: { readonly address?: Ip }
    readonly seeds: readonly { readonly address: Ip }[]
  }
  /**
   * True if this host is not part of a cluster (no cluster id is configured). Any local address can
   * then serve as the node IP.
   */
  readonly isStandalone: boolean
  /**
   * The addresses of navstar's DNS resolver. They are the same on every host, so they cannot be the
   * node IP.
   */
  readonly resolverAddresses: readonly Ip[]
}

/** The default path of Docker's API socket. */
export const DOCKER_SOCKET = '/var/run/docker.sock'
/** The API socket of root's Podman. It is read too, unless `docker-host` names another socket. */
export const PODMAN_SOCKET = '/run/podman/podman.sock'

/** The default path of the services file. */
export const SERVICES_FILE = '/etc/navstar/services.yaml'

/** HTTP credentials. Apache Mesos accepts `basic` or `bearer`; DC/OS Enterprise uses `dcos`. */
export type MesosCredential =
  | { readonly kind: 'basic'; readonly user: string; readonly password: string }
  | { readonly kind: 'bearer'; readonly token: string }
  | { readonly kind: 'dcos'; readonly token: string }

/**
 * How the leading Mesos master is found, as parsed from `--masters`: through ZooKeeper, through
 * Exhibitor, from a list of addresses, or from a file.
 */
export type MasterSource =
  /** `path` is the znode under which the masters register, for example `/mesos`. */
  | ({ readonly kind: 'zookeeper' } & ZooKeeperUrl)
  | {
      readonly kind: 'exhibitor'
      /** Exhibitor's list of ZooKeeper servers, e.g. `http://h:8181/exhibitor/v1/cluster/list`. */
      readonly url: string
      readonly path: string
    }
  /** A fixed list of Mesos master URLs, such as `http://10.0.0.1:5050`. */
  | { readonly kind: 'addresses'; readonly masters: readonly string[] }
  | {
      readonly kind: 'file'
      /**
       * The path of a JSON file that lists the Mesos masters' addresses, such as DC/OS'
       * `/opt/mesosphere/etc/master_list`.
       */
      readonly path: string
    }

/** Options for polling the local Mesos agent and for contacting the masters. */
export interface MesosOptions {
  /**
   * The local Mesos agent's base URL, such as `http://127.0.0.1:5051`, or `auto` to detect it.
   * Undefined means that this host runs no Mesos agent, as on a DC/OS master.
   */
  readonly agentUrl: string | undefined
  /**
   * The host address on which the tasks' mapped ports are reachable. The default is the address to
   * which the Mesos agent is bound.
   */
  readonly agentIp?: Ip
  /**
   * The credentials for HTTP requests to Mesos. They are also sent after a redirect, unless it
   * leads from HTTPS to HTTP.
   */
  readonly credential?: MesosCredential
  /** The users, besides root, that the local Mesos agent may run as. */
  readonly agentUids?: readonly number[]
  /** CA certificates (PEM) for the agent and the masters. The default is Node.js' trust store. */
  readonly caPem?: string
  /** Where to find the Mesos masters. If absent, this node does not contact them. */
  readonly masters?: MasterSource
  /**
   * The Mesos agent's `--work_dir` as this process sees it, or `auto` to read it from the agent's
   * flags. The directory is watched with inotify to detect task changes; undefined disables that.
   */
  readonly workDirectory: string | undefined
  /**
   * The interval between successful polls of the Mesos agent, with 10 % jitter. It grows while the
   * agent's tasks do not change.
   */
  readonly pollIntervalMs: number
  /** The maximum delay before a failed poll of the Mesos agent is retried. */
  readonly maxBackoffMs: number
  /** A request to Mesos fails if its response is not complete within this time. */
  readonly timeoutMs: number
  /** The maximum size of a response after decompression. */
  readonly maxStateBytes: number
}

/** The Mesos options that apply unless the operator overrides them. */
export const MESOS_DEFAULTS: MesosOptions & { readonly agentUrl: string } = Object.freeze({
  agentUids: [],
  agentUrl: 'auto',
  workDirectory: 'auto',
  pollIntervalMs: 250,
  maxBackoffMs: 60_000,
  timeoutMs: 10_000,
  maxStateBytes: 256 * 1024 * 1024,
})

/** The default port of a Mesos agent. **Source:** Apache Mesos `SlaveInfo.port` */
export const AGENT_PORT: Port = 5051 as Port

/** The Mesos agent URL that `--mesos auto` uses until it has detected the real one. */
export const DEFAULT_AGENT_URL: string = `http://127.0.0.1:${AGENT_PORT}`

/** The default port of a Mesos master. **Source:** Apache Mesos `MasterInfo.port` */
export const MASTER_PORT: Port = 5050 as Port

/**
 * Formats a master's URL, always with the port: `http://10.0.0.1:5050`, `https://[fd01::1]:443`.
 */
export function formatMasterUrl(endpoint: HostPort, isTls: boolean): string {
  return `${isTls ? 'https' : 'http'}://${formatHostPort(endpoint)}`
}

const EXPECTED =
  'expected zk://HOST:2181,…/mesos, http://HOST:5050,…, an Exhibitor URL or the path of a master_list'

/**
 * Parses `--masters`:
 * - `zk://[user:password@]a:2181,b:2181/mesos`
 * - `http://a:5050,http://b:5050`, or the same with `https`
 * - `http://a:8181/exhibitor/v1/cluster/list`, followed by `#/path` if the znode is not `/mesos`
 * - `/opt/mesosphere/etc/master_list` or `file:///…`
 *
 * @throws Error with a message that describes the problem and never contains a password
 */
export function parseMasters(text: string): MasterSource {
  const trimmed = text.trim()
  if (trimmed.startsWith('zk://')) {
    const parsed = parseZooKeeperUrl(trimmed)
    if (parsed.kind === 'problem') throw new Error(parsed.problem)
    return { ...parsed.place, kind: 'zookeeper' }
  }
  if (/^https?:\/\//.test(trimmed)) return parseUrls(trimmed)
  const path = trimmed.replace(/^file:\/\/(?=\/)/, '')
  if (!path.startsWith('/') || path.endsWith('/')) throw new Error(EXPECTED)
  return { kind: 'file', path }
}

function parseUrls(text: string): MasterSource {
  const exhibitor = URL.canParse(text) ? new URL(text) : undefined
  if (exhibitor?.pathname.includes('/exhibitor/') === true) return parseExhibitorUrl(exhibitor)
  const masters = text.split(',').map((part, index) => {
    const [, scheme, host = ''] = /^(https?):\/\/([^/?#]+)\/?$/.exec(part.trim()) ?? []
    const endpoint = parseHostPort(host, MASTER_PORT)
    if (endpoint === undefined)
      throw new Error(`master ${index + 1} is not of the form http://HOST:PORT`)
    return formatMasterUrl(endpoint, scheme === 'https')
  })
  return { kind: 'addresses', masters }
}

function parseExhibitorUrl(url: URL): MasterSource {
  const path = url.hash === '' ? '/mesos' : url.hash.slice(1)
  if (!isZnodePath(path)) throw new Error(`'${path}' is not a valid ZooKeeper path`)
  if (url.username !== '' || url.password !== '')
    throw new Error('the Exhibitor URL must not contain credentials')
  url.hash = ''
  return { kind: 'exhibitor', url: url.href, path }
}
