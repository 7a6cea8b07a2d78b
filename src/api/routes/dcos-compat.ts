/**
 * The REST API of dcos-net and of DC/OS' overlay modules for Mesos, for existing tools that read
 * them. DC/OS defines the paths and field names, so they must not change.
 *
 * **Source:** dcos-net `dcos_rest_vips_handler.erl`, `dcos_rest_dns_handler.erl`
 */

import { hash } from 'node:crypto'
import { setImmediate as yieldToEventLoop } from 'node:timers/promises'
import { VERSION } from '../../base/paths.ts'
import { type DnsComponent, decodeDnsRecords } from '../../dns/dns.ts'
import type { BackendRecord } from '../../model/backend.ts'
import { formatCidr } from '../../model/cidr.ts'
import { familyOf } from '../../model/ip.ts'
import { bridgeNameOf, type Network, type NodeSubnet } from '../../model/network.ts'
import type { Protocol } from '../../model/port.ts'
import type { OverlayOptions } from '../../overlay/config.ts'
import type { Components, OverlayNode, OverlayTopology } from '../components.ts'
import { type ApiRoutes, RawResponse } from '../route.ts'

/** A VIP with its backends, as dcos-net's API returns it from `/v1/vips`. */
export interface DcosVip {
  /** The VIP's name or address, followed by its port. IPv6 addresses have no brackets. */
  readonly vip: string
  readonly protocol: Protocol
  /** All backends of the VIP, including unhealthy ones. */
  readonly backend: readonly { readonly ip: string; readonly port: number }[]
}

/** A DNS record, as dcos-net's API returns it from `/v1/records`. */
export interface DcosRecord {
  readonly name: string
  /** The IP address, or `target:port` for an SRV record. */
  readonly host: string
  readonly rtype: 'A' | 'AAAA' | 'SRV'
}

/** An address of a host name, as dcos-net's API returns it from `/v1/hosts/NAME`. */
export interface DcosHost {
  readonly host: string
  readonly ip: string
}

/** An SRV lookup result, as dcos-net's API returns it from `/v1/services/NAME`. */
export interface DcosSrvResult {
  readonly service: string
  readonly host: string
  readonly port: number
  readonly ip?: string | undefined
}

/** A route that builds a long list yields to the event loop after this many rows. */
const ROWS_PER_YIELD = 500

/** Returns the routes that emulate dcos-net's REST API, except for `/v1/nodes` and the metrics. */
export function dcosNetRoutes({
  config,
  settings = [],
  l4lb,
  dns,
  zones,
}: Pick<Components, 'config' | 'settings' | 'l4lb' | 'dns' | 'zones'>): ApiRoutes {
  return {
    '/v1/vips': () => listVips(l4lb, config.dns.zone),
    '/v1/records': () => listDnsRecords(zones),
    '/v1/config': () => Object.fromEntries(settings.map(({ name, value }) => [name, value])),
    '/v1/version': () => ({ Service: 'dcos-dns', Version: VERSION }),
    '/v1/hosts/{name}': (query) => resolveHosts(dns, query.get('name') ?? ''),
    '/v1/services/{name}': (query) => resolveServices(dns, query.get('name') ?? ''),
  }
}

function listVips({ backends }: Components['l4lb'], zone: string): Promise<RawResponse> {
  const vipOf = ({ vip, vipPort }: BackendRecord) =>
    `${vip.kind === 'named' ? `${vip.name}.${zone}` : vip.address}:${vipPort}`
  return encodeList(
    Map.groupBy(backends.snapshot.rows.values(), vipOf),
    ([vip, records]): DcosVip[] =>
      Array.from(
        Map.groupBy(records, ({ protocol }) => protocol),
        ([protocol, rows]) => {
          return {
            vip,
            protocol,
            backend: rows.map(({ address, port }) => ({ ip: address, port })),
          }
        },
      ),
  )
}

function listDnsRecords(zones: Components['zones']): Promise<RawResponse> {
  return encodeList(zones.entries.snapshot.rows.values(), (entry) =>
    decodeDnsRecords(entry).flatMap((record): DcosRecord[] => {
      if (!('data' in record)) return []
      const { name, type: rtype, data } = record
      if (rtype === 'A' || rtype === 'AAAA') return [{ name, host: data, rtype }]
      if (rtype !== 'SRV') return []
      return [{ name, host: `${data.target}:${data.port}`, rtype }]
    }),
  )
}

async function encodeList<Item>(
  items: Iterable<Item>,
  rowsOf: (item: Item) => readonly object[],
): Promise<RawResponse> {
  const lines: string[] = []
  for (const item of [...items]) {
    for (const row of rowsOf(item)) {
      lines.push(JSON.stringify(row))
      if (lines.length % ROWS_PER_YIELD === 0) await yieldToEventLoop()
    }
  }
  const body = `[${lines.join(',\n')}]\n`
  return new RawResponse(body, { etag: `"${hash('sha256', body, 'base64')}"` })
}

async function resolveHosts(dns: DnsComponent, name: string): Promise<DcosHost[]> {
  return (await resolve(dns, name, 'A')).map(([host = '', ip = '']) => ({ host, ip }))
}

async function resolveServices(dns: DnsComponent, name: string): Promise<DcosSrvResult[]> {
  const rows: DcosSrvResult[] = []
  for (const [service = '', _priority, _weight, port, host = ''] of await resolve(
    dns,
    name,
    'SRV',
  )) {
    const ips = (await resolveHosts(dns, host)).map(({ ip }) => ip)
    for (const ip of ips.length > 0 ? ips : [undefined])
      rows.push({ service, host, port: Number(port), ip })
  }
  return rows
}

/** Resolves a DNS name. Returns one array per answer: the owner name, then the RDATA fields. */
async function resolve(dns: DnsComponent, name: string, type: string): Promise<string[][]> {
  const { answers } = await dns.explain({ name, type })
  return answers.flatMap((line) => {
    const [owner = '', _ttl, found, ...fields] = line.split(' ')
    return found === type ? [[owner, ...fields]] : []
  })
}

/**
 * Emulates DC/OS' overlay modules: `/overlay-agent/overlay` describes this node, and
 * `/overlay-master/state` describes all nodes. The routes are absent if the overlay is disabled.
 *
 * **Source:** DC/OS `dcos-mesos-modules` `overlay/messages.proto` (AgentInfo, State)
 */
export function dcosOverlayRoutes({
  topology: overlay,
  discovery: { nodeIp },
  config,
}: Pick<Components, 'topology' | 'discovery' | 'config'>): ApiRoutes {
  if (overlay === undefined) return {}
  const { vtepRange, vtepRange6 } = config.overlay
  const infoOf = (node: OverlayNode) => agentInfo(node, overlay, config.overlay)
  const own = (): object => {
    const [vtep] = overlay.vteps.snapshot.rows.values()
    const ip = nodeIp()
    const leases = [...overlay.leases.snapshot.rows.values()]
    return vtep && ip ? infoOf({ ...vtep, nodeIp: ip, leases }) : { ip, overlays: [] }
  }
  return {
    '/overlay-agent/overlay': own,
    '/overlay-master/state': () => ({
      agents: [own(), ...Array.from(overlay.others(), infoOf)],
      network: {
        vtep_subnet: formatCidr(vtepRange),
        vtep_subnet6: formatCidr(vtepRange6),
        overlays: [...overlay.networks.snapshot.rows.values()].map(overlayInfo),
      },
    }),
  }
}

function agentInfo(
  node: OverlayNode,
  { networks }: OverlayTopology,
  { vtepRange, vtepRange6 }: OverlayOptions,
): object {
  const vxlan = {
    vni: 1024,
    vtep_name: 'vtep1024',
    vtep_mac: node.mac,
    vtep_ip: `${node.address}/${vtepRange.prefixLength}`,
    ...(node.address6 && { vtep_ip6: `${node.address6}/${vtepRange6.prefixLength}` }),
  }
  const overlays = node.leases.flatMap((block) => {
    const network = networks.snapshot.rows.get(block.network)
    if (network?.id !== block.networkId) return []
    const bridge = { name: bridgeNameOf(block.network), ...subnetFields(block, 'ip', 'ip6') }
    return {
      info: overlayInfo(network),
      ...subnetFields(block, 'subnet', 'subnet6'),
      mesos_bridge: bridge,
      backend: { vxlan },
      state: { status: 'STATUS_OK' },
    }
  })
  return { ip: node.nodeIp, overlays }
}

function subnetFields({ subnets }: NodeSubnet, name4: string, name6: string): object {
  const named = subnets.map((subnet) => [
    familyOf(subnet.base) === 4 ? name4 : name6,
    formatCidr(subnet),
  ])
  return Object.fromEntries(named)
}

function overlayInfo({ name, ranges }: Network): object {
  const fields = ranges.map(({ cidr, blockLength }) =>
    familyOf(cidr.base) === 4
      ? { subnet: formatCidr(cidr), prefix: blockLength }
      : { subnet6: formatCidr(cidr), prefix6: blockLength },
  )
  return Object.assign({ name }, ...fields)
}
