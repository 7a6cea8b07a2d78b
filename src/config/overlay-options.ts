/**
 * The options of overlay networks and of the sockets on which container runtimes request addresses.
 * Overlay networks are disabled unless `overlay-store` is set.
 */
import { readFileSync } from 'node:fs'
import { CNI_DEFAULTS, type CniOptions } from '../cni/config.ts'
import { type Cidr, formatCidr, parseCidr } from '../model/cidr.ts'
import { parseHostName } from '../model/endpoint.ts'
import { familyOf, parseIp } from '../model/ip.ts'
import { OVERLAY_DEFAULTS, type OverlayOptions, parseNetworks } from '../overlay/config.ts'
import { parseZooKeeperUrl } from '../zookeeper/url.ts'
import {
  enumOption,
  integerOption,
  LIST_SCHEMA,
  redactUrl,
  rejectValue,
  requireNonEmpty,
  type SectionOptions,
  type SectionParser,
  splitCommaList,
} from './option.ts'

const HOUR_MS = 3_600_000
const LEASE_HOURS = integerOption(1, 8760)

/** The IPv4 and IPv6 ranges from which VTEP addresses are allocated. */
type VtepRanges = Pick<OverlayOptions, 'vtepRange' | 'vtepRange6'>

export const OVERLAY_OPTIONS: SectionOptions<OverlayOptions> = {
  store: {
    name: 'overlay-store',
    placeholder: 'URL|FILE|none',
    redact: redactUrl,
    help: 'The allocation store: node://ADDRESS, zk://…/navstar, a file, mesos (DC/OS) or none',
    defaultText: 'none',
    parse: parseStore,
  },
  networks: {
    name: 'networks',
    placeholder: 'FILE|JSON',
    help: 'Overlay networks to create, a JSON list; default: dcos and dcos6 in a new store',
    example: '[{"name":"web","subnets":["9.1.0.0/16/24"]}]',
    schema: { type: ['array', 'string'], items: { type: 'object' } },
    parse: (text) =>
      parseNetworks(JSON.parse(text.startsWith('[') ? text : readFileSync(text, 'utf8'))),
  },
  leaseMs: {
    name: 'overlay-lease-hours',
    placeholder: 'HOURS',
    help: 'How long an unreachable node keeps its subnets; the same on every node',
    defaultText: String(OVERLAY_DEFAULTS.leaseMs / HOUR_MS),
    schema: LEASE_HOURS.schema,
    parse: (text) => LEASE_HOURS.parse(text) * HOUR_MS,
  },
  projectRange: {
    name: 'project-range',
    placeholder: 'CIDR',
    help: 'The IPv4 block for the networks of Compose projects',
    defaultText: formatCidr(OVERLAY_DEFAULTS.projectRange),
    parse: parseProjectRange,
  },
  fastPath: {
    name: 'overlay-fast-path',
    help: 'Whether eBPF forwards between containers; auto: unless dataplane is nftables or ipvs',
    defaultText: OVERLAY_DEFAULTS.fastPath,
    ...enumOption(['auto', 'on', 'off'] as const),
  },
  encrypt: {
    name: 'encrypt',
    help: 'on: encrypt between all nodes with WireGuard, for good; auto: as the others do',
    defaultText: OVERLAY_DEFAULTS.encrypt,
    ...enumOption(['auto', 'on'] as const),
  },
}

/**
 * The option for the VTEP address ranges. It is separate from `OVERLAY_OPTIONS` because it sets two
 * fields, the IPv4 and the IPv6 range.
 */
export const VTEP_OPTIONS: SectionOptions<{ ranges: VtepRanges }> = {
  ranges: {
    name: 'vtep-range',
    placeholder: 'CIDR,CIDR',
    help: 'Address ranges for tunnel endpoints; the same on every node',
    defaultText: '44.128.0.0/20,fd01:a::/64',
    schema: LIST_SCHEMA,
    parse: parseVtepRanges,
  },
}

export const CNI_OPTIONS: SectionOptions<CniOptions> = {
  socketPath: {
    name: 'cni-socket',
    placeholder: 'PATH',
    help: 'Socket on which navstar-cni requests container addresses',
    defaultText: CNI_DEFAULTS.socketPath,
    parse: requireNonEmpty,
  },
}

export function composeOverlayOptions(read: SectionParser): OverlayOptions {
  return {
    ...OVERLAY_DEFAULTS,
    ...read<OverlayOptions>(OVERLAY_OPTIONS),
    ...read(VTEP_OPTIONS).ranges,
  }
}

function parseProjectRange(text: string): Cidr {
  const range = parseCidr(text)
  if (range && familyOf(range.base) === 4 && range.prefixLength <= 22) return range
  return rejectValue('expected an IPv4 block of /22 or larger, such as 10.56.0.0/13')
}

function parseStore(text: string): OverlayOptions['store'] {
  if (text === 'none') return undefined
  if (text === 'mesos') return { kind: 'mesos' }
  if (text.startsWith('/')) return { kind: 'file', path: text }
  if (text.startsWith('node://')) {
    const name = text.slice('node://'.length)
    const host = parseIp(name.replace(/^\[(.*)\]$/, '$1')) ?? parseHostName(name.toLowerCase())
    if (host !== undefined) return { kind: 'node', host }
    return rejectValue('expected an IP address or a DNS name after node://, without a port')
  }
  if (!text.startsWith('zk://'))
    return rejectValue('expected node://ADDRESS, zk://HOST:2181,…/navstar, /a/path, mesos or none')
  const parsed = parseZooKeeperUrl(text)
  return parsed.kind === 'place'
    ? { kind: 'zookeeper', ...parsed.place }
    : rejectValue(parsed.problem)
}

function parseVtepRanges(text: string): VtepRanges {
  const ranges = splitCommaList(text).map(parseCidr)
  const ofFamily = (family: 4 | 6): Cidr | undefined =>
    ranges.find((range) => range !== undefined && familyOf(range.base) === family)
  const [vtepRange, vtepRange6] = [ofFamily(4), ofFamily(6)]
  if (ranges.length === 2 && vtepRange && vtepRange6) return { vtepRange, vtepRange6 }
  return rejectValue('expected one IPv4 and one IPv6 block, e.g. 44.128.0.0/20,fd01:a::/64')
}
