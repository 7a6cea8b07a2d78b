/**
 * Defines the general configuration options, and those for Docker, the services file, the load
 * balancer and DNS. `ALL_OPTIONS` combines them with the options in the `*-options.ts` files.
 */
import { LOG_FORMATS, LOG_LEVELS, type LogFormat, type LogLevel } from '../base/log.ts'
import { DOCKER_SOCKET, SERVICES_FILE } from '../discovery/config.ts'
import {
  type Cname,
  DNS_PORT,
  type DnsOptions,
  type DnsUpstream,
  RESOLVER_IPS,
} from '../dns/config.ts'
import {
  DEFAULT_VIP_RANGES,
  L4LB_DEFAULTS,
  type L4lbOptions,
  VIP_ALLOW_DEFAULTS,
} from '../l4lb/config.ts'
import type { Cidr } from '../model/cidr.ts'
import { toDnsName } from '../model/dns-name.ts'
import { parseEndpoint, parseHostName } from '../model/endpoint.ts'
import { familyOf, type Ip, parseIp } from '../model/ip.ts'
import { parseZone } from '../model/node.ts'
import { formatEndpoint } from '../model/vip.ts'
import { API_OPTIONS, CATALOG_OPTIONS } from './api-options.ts'
import { GOSSIP_OPTIONS, SEED_OPTIONS } from './gossip-options.ts'
import { INGRESS_OPTIONS } from './ingress-options.ts'
import { MESOS_CREDENTIAL_OPTIONS, MESOS_OPTIONS } from './mesos-options.ts'
import { NOMAD_OPTIONS } from './nomad-options.ts'
import {
  type ConfigOption,
  enumOption,
  LIST_SCHEMA,
  parseCidrs,
  parseClients,
  rejectValue,
  requireNonEmpty,
  type SectionOptions,
  splitCommaList,
} from './option.ts'
import { CNI_OPTIONS, OVERLAY_OPTIONS, VTEP_OPTIONS } from './overlay-options.ts'

/** Where navstar discovers tasks besides Mesos: Docker, and a YAML file of static services. */
export interface SourceOptions {
  /** The path of Docker's API socket, or undefined if Docker discovery is disabled. */
  readonly docker: string | undefined
  /** The path of the YAML file that defines static services, or undefined if that is disabled. */
  readonly services: string | undefined
  /** The frameworks whose named VIPs the tasks of other frameworks and sources may serve. */
  readonly sharedFrameworks?: readonly string[]
}

export const SOURCE_OPTIONS: SectionOptions<SourceOptions> = {
  docker: {
    name: 'docker-host',
    placeholder: 'SOCKET|none',
    help: 'Docker’s or Podman’s API, if it exists; the default finds both',
    defaultText: DOCKER_SOCKET,
    parse: (text) => pathOrNone(text.replace(/^unix:\/\//, '')),
  },
  services: {
    name: 'services-file',
    placeholder: 'FILE|none',
    help: 'A YAML file of services and their backends; it need not exist',
    defaultText: SERVICES_FILE,
    parse: pathOrNone,
  },
  sharedFrameworks: {
    name: 'vip-frameworks',
    placeholder: 'NAME,…',
    help: 'Frameworks whose named VIPs any task of this node may serve, with VIP_0_FRAMEWORK',
    example: 'marathon',
    schema: LIST_SCHEMA,
    parse: splitCommaList,
  },
}

/** General daemon settings: the log level, and how this node's IP address is determined. */
export interface GeneralOptions {
  readonly logLevel: LogLevel
  readonly logFormat: LogFormat
  readonly nodeIp?: Ip
  /** The path of an executable that prints this node's IP address. */
  readonly ipDetect?: string
  /** The machines outside the cluster that may route to VIPs and containers. If absent, all may. */
  readonly routedClients?: readonly Cidr[]
}

export const GENERAL_OPTIONS: SectionOptions<GeneralOptions> = {
  nodeIp: {
    name: 'ip',
    placeholder: 'ADDRESS',
    help: 'The address that peers connect to; default: its Mesos agent’s, or its source address to a seed',
    example: '10.0.0.7',
    parse: (text) => parseIp(text) ?? rejectValue('expected an IP address'),
  },
  ipDetect: {
    name: 'ip-detect',
    placeholder: 'FILE',
    help: 'An executable that prints this node’s address; run at each start unless ip is given',
    example: '/opt/mesosphere/bin/detect_ip',
    parse: requireNonEmpty,
  },
  routedClients: {
    name: 'routed-clients',
    placeholder: 'CIDR,…|none',
    help: 'Other machines that may route to VIPs and containers; default: all, but init sets none',
    example: '10.0.0.0/24,fd00::/64',
    schema: LIST_SCHEMA,
    parse: parseClients,
  },
  logLevel: {
    name: 'log-level',
    help: 'Minimum severity of messages logged to standard error',
    defaultText: 'info',
    ...enumOption(LOG_LEVELS),
  },
  logFormat: {
    name: 'log-format',
    help: 'auto is text in a terminal and the journal, and otherwise JSON',
    defaultText: 'auto',
    ...enumOption(LOG_FORMATS),
  },
}

export const L4LB_OPTIONS: SectionOptions<L4lbOptions> = {
  dataplane: {
    name: 'dataplane',
    help: 'The dataplane; auto keeps the one in the kernel, or takes the first that works',
    defaultText: L4LB_DEFAULTS.dataplane,
    ...enumOption(['auto', 'ebpf', 'nftables', 'ipvs'] as const),
  },
  cgroup: {
    name: 'cgroup',
    placeholder: 'DIRECTORY',
    help: 'The cgroup2 directory whose processes the ebpf dataplane serves; default: all',
    example: '/sys/fs/cgroup/containers',
    parse: requireNonEmpty,
  },
  bpfNamespaces: {
    name: 'bpf-namespaces',
    help: 'Where eBPF translates sockets; with host, sidecar proxies see the VIP',
    defaultText: L4LB_DEFAULTS.bpfNamespaces,
    ...enumOption(['all', 'host'] as const),
  },
  pinDirectory: {
    name: 'bpf-pin-directory',
    placeholder: 'DIRECTORY',
    help: 'Where BPF maps and links are pinned, in a bpffs mount',
    defaultText: L4LB_DEFAULTS.pinDirectory,
    parse: requireNonEmpty,
  },
  namespaceDirectory: {
    name: 'namespace-directory',
    placeholder: 'DIRECTORY',
    help: 'Lists isolated network namespaces in which VIPs are also served',
    defaultText: L4LB_DEFAULTS.namespaceDirectory,
    parse: requireNonEmpty,
  },
  zone: {
    name: 'zone',
    placeholder: 'NAME',
    help: 'This node’s zone, e.g. a rack; VIPs can prefer backends in the client’s zone',
    example: 'rack-7',
    parse: (text) =>
      parseZone(text) ?? rejectValue('expected at most 63 letters, digits, - _ . or /'),
  },
  ranges: {
    name: 'vip-range',
    placeholder: 'CIDR,…',
    help: 'Address ranges for named VIPs, at most one per family',
    defaultText: DEFAULT_VIP_RANGES.join(','),
    schema: LIST_SCHEMA,
    parse: parseRanges,
  },
  allowed: {
    name: 'vip-allow',
    placeholder: 'CIDR,…',
    help: 'Ranges allowed for literal VIPs; default: unused private ones (default-ipv4, default-ipv6)',
    example: '203.0.113.0/24',
    schema: LIST_SCHEMA,
    parse: parseVipAllow,
  },
}

export const DNS_OPTIONS: SectionOptions<DnsOptions> = {
  listen: {
    name: 'dns-listen',
    placeholder: 'ADDRESS:PORT,…|none',
    help: 'Listen addresses for DNS',
    defaultText: RESOLVER_IPS.join(','),
    schema: LIST_SCHEMA,
    parse: parseEndpoints,
  },
  allowed: {
    name: 'dns-allow',
    placeholder: 'CIDR,…',
    help: 'Other clients that may query DNS; default: only this host and its containers',
    example: '10.0.0.0/24,fd00::/64',
    schema: LIST_SCHEMA,
    parse: parseCidrs,
  },
  upstreams: {
    name: 'dns-upstream',
    placeholder: '[NAME=]ADDRESS,…|none',
    help: 'Upstream resolvers, for all external names or per domain; default: the host’s resolvers',
    example: '10.0.0.2,corp.example=10.0.0.3',
    schema: LIST_SCHEMA,
    parse: (text) => splitCommaList(text).map(parseUpstream),
  },
  cnames: {
    name: 'dns-cname',
    placeholder: 'NAME=TARGET,…',
    help: 'Custom names under thisdcos.directory, and their targets',
    example: 'registry.thisdcos.directory=master.mesos',
    schema: LIST_SCHEMA,
    parse: (text) => splitCommaList(text).map(parseCname),
  },
  domain: {
    name: 'dns-domain',
    placeholder: 'DOMAIN',
    help: 'The cluster’s own domain, which also enables short names such as db; default: none',
    example: 'navstar.internal',
    parse: parseDomain,
  },
  serviceDirectory: {
    name: 'dns-service',
    placeholder: 'DIRECTORY',
    help: 'Directory of a navstar-dns that runs as a systemd service; default: the daemon starts its own',
    example: '/var/lib/navstar-dns',
    parse: requireNonEmpty,
  },
}

/** All options of the daemon, in the order of `--help`. */
export const ALL_OPTIONS: readonly ConfigOption<unknown>[] = [
  MESOS_OPTIONS,
  MESOS_CREDENTIAL_OPTIONS,
  NOMAD_OPTIONS,
  SOURCE_OPTIONS,
  GENERAL_OPTIONS,
  L4LB_OPTIONS,
  INGRESS_OPTIONS,
  OVERLAY_OPTIONS,
  VTEP_OPTIONS,
  CNI_OPTIONS,
  DNS_OPTIONS,
  API_OPTIONS,
  CATALOG_OPTIONS,
  GOSSIP_OPTIONS,
  SEED_OPTIONS,
].flatMap((options) => Object.values<ConfigOption<unknown>>(options))

function pathOrNone(text: string): string | undefined {
  if (text.includes('://')) return rejectValue('expected a path, or none')
  return text === 'none' ? undefined : requireNonEmpty(text)
}

function parseEndpoints(text: string): readonly string[] {
  return splitCommaList(text).map((part) => {
    const endpoint = parseEndpoint(part, DNS_PORT)
    return endpoint === undefined
      ? rejectValue(`'${part}' is not ADDRESS:PORT`)
      : formatEndpoint(endpoint)
  })
}

/** Parses an upstream DNS server, for all domains (`10.0.0.2`) or one (`corp.example=10.0.0.2`). */
function parseUpstream(text: string): DnsUpstream {
  const [server = '', below = '.'] = text.split('=').toReversed()
  const name = below === '.' ? below : parseHostName(below)?.toLowerCase().replace(/\.$/, '')
  if (name !== undefined && parseEndpoint(server, DNS_PORT)) return { server, below: name }
  return rejectValue(`'${text}' is not ADDRESS:PORT or NAME=ADDRESS:PORT`)
}

/**
 * Parses a CNAME record from the configuration. Names in the DNS zones that navstar generates
 * automatically are rejected.
 *
 * **Source:** dcos-net `dcos_dns_sup.erl` (validate_zone_name)
 */
function parseCname(text: string): Cname {
  const [name, target] = text.split('=').map((part) => parseHostName(part)?.toLowerCase())
  const isOwn = /\.thisdcos\.directory$/.test(name ?? '')
  const isTaken = /(^|\.)(l4lb|dclb|dcos|mesos|thisnode)\.thisdcos\.directory$/.test(name ?? '')
  if (name !== undefined && target !== undefined && isOwn && !isTaken) return { name, target }
  return rejectValue(
    `'${text}' is not NAME.thisdcos.directory=TARGET, or NAME is in a generated zone`,
  )
}

/** A single label would hide a whole top-level domain, and systemd-resolved reserves `local` for mDNS. */
function parseDomain(text: string): string {
  const domain = text.toLowerCase().replace(/\.$/, '')
  if (!domain.includes('.') || domain.length > 120 || toDnsName(domain) !== domain)
    return rejectValue('expected a domain of two or more labels, e.g. navstar.internal')
  const reserved = /(^|\.)(local|localhost|mesos|spartan|zk|dcos\.directory|thisdcos\.\w+)$/
  return reserved.test(domain) ? rejectValue('that domain is reserved') : domain
}

function parseVipAllow(text: string): L4lbOptions['allowed'] {
  return splitCommaList(text).flatMap<L4lbOptions['allowed'][number]>(
    (part) => Object.values(VIP_ALLOW_DEFAULTS).find((each) => each === part) ?? parseCidrs(part),
  )
}

function parseRanges(text: string): readonly Cidr[] {
  const ranges = parseCidrs(text)
  const families = new Set(ranges.map(({ base }) => familyOf(base)))
  return families.size === ranges.length
    ? ranges
    : rejectValue('expected at most one block per family')
}
