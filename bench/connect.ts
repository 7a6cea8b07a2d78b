/**
 * Compares connections through a VIP with direct ones: new connections, open ones and bulk
 * transfer.
 *
 * Each path has its own backend port. With a shared port, connections that the backend still tracks
 * would stall those of another path. Each path also has its own namespace, so that one path's
 * nftables rules and conntrack do not slow down another.
 */

import type { Dataplane } from '../src/l4lb/dataplane/dataplane.ts'
import { formatCidr } from '../src/model/cidr.ts'
import type { Port } from '../src/model/port.ts'
import type { Service } from '../src/model/vip.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'
import { fill, openHostDataplane } from './dataplanes.ts'
import { buildLoad, type Load, type LoadResult, runLoad, serve } from './load.ts'
import {
  addClient,
  addNamespace,
  inNamespace,
  linkAddresses,
  shortenConntrackMemory,
} from './network.ts'
import { formatRatio, formatSpread, summarize, summarizeRatios } from './numbers.ts'
import type { BenchSandbox } from './places.ts'
import { isInstalled, PROXIES, PROXY_ADDRESS, startProxy, type TcpProxy } from './proxies.ts'
import type { Settings } from './settings.ts'
import { syntheticServices, VIP_RANGE, vipAddress } from './synthetic.ts'
import type { Row } from './table.ts'

const VIP_BLOCK = formatCidr(VIP_RANGE)
const OTHER_VIPS = 10_000
const BACKENDS = 10
/** Slices per repeat. The machine's speed varies within a second by more than the paths differ. */
const SLICES = 10

/** A network path from the client to the server. */
interface Path {
  readonly name: string
  readonly host: HostSandbox
  /** The link number for {@link addClient}. */
  readonly link: number
  readonly port: Port
  readonly dataplane?: 'ebpf' | 'nftables'
  /** A hand-written nftables table for the client's namespace. */
  readonly table?: string
  readonly proxy?: TcpProxy
  /** Whether the client connects to the VIP instead of the server's own address. */
  readonly isTranslated?: boolean
}

/** A workload and its name in the results table. */
interface Kind {
  readonly measure: string
  readonly load: Pick<Load, 'mode' | 'clients'>
  /** Performance targets by path name. */
  readonly targets: Readonly<Record<string, string>>
}

const TARGETS = { ebpf: '≥ 0.99', nftables: '≥ 0.95' }

const KINDS: readonly Kind[] = [
  {
    measure: 'connect-request-response, 1 client, per s',
    load: { mode: 'crr', clients: 1 },
    targets: TARGETS,
  },
  {
    measure: 'connect-request-response, 16 clients, per s',
    load: { mode: 'crr', clients: 16 },
    targets: TARGETS,
  },
  {
    measure: 'connect() alone, p50, µs',
    load: { mode: 'connect', clients: 1 },
    targets: {},
  },
  {
    measure: 'requests on an open connection, per s',
    load: { mode: 'rr', clients: 1 },
    targets: TARGETS,
  },
  {
    measure: 'requests on 16 open connections, per s',
    load: { mode: 'rr', clients: 16 },
    targets: TARGETS,
  },
  {
    measure: 'bulk, Gbit/s',
    load: { mode: 'bulk', clients: 1 },
    targets: TARGETS,
  },
]

export async function measureConnect(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  await buildLoad()
  const server = sandbox.host('server')
  const paths = pathsOf(sandbox)
  await addNamespace(server)
  for (const { host, link } of paths) await addClient(host, server, link)
  await serve(
    server,
    paths.map(({ port }) => port),
  )
  const dataplanes = await openDataplanes(paths)
  await loadTables(paths)
  for (const { proxy, host, link, port } of paths) {
    if (proxy !== undefined) await startProxy(proxy, host, `${linkAddresses(link).server}:${port}`)
  }
  settings.say(`${OTHER_VIPS} other VIPs with ${BACKENDS} backends each are loaded`)
  try {
    const rows: Row[] = []
    for (const kind of KINDS) rows.push(...(await measureKind(kind, paths, settings)))
    return rows
  } finally {
    for (const dataplane of dataplanes) await dataplane.close()
  }
}

function pathsOf(sandbox: BenchSandbox): Path[] {
  const direct = sandbox.host('direct')
  return [
    { name: 'direct', host: direct, link: 1, port: 9001 as Port },
    { name: 'direct again', host: sandbox.host('again'), link: 11, port: 9011 as Port },
    {
      name: 'direct, conntrack on',
      host: sandbox.host('tracked'),
      link: 2,
      port: 9002 as Port,
      table: TRACKING_TABLE,
    },
    {
      name: 'one nft rule',
      host: sandbox.host('rule'),
      link: 4,
      port: 9005 as Port,
      table: ruleTable(`${linkAddresses(4).server}:9005`),
      isTranslated: true,
    },
    {
      name: 'ebpf',
      host: sandbox.host('ebpf'),
      link: 10,
      port: 9003 as Port,
      dataplane: 'ebpf',
      isTranslated: true,
    },
    {
      name: 'nftables',
      host: sandbox.host('nft'),
      link: 3,
      port: 9004 as Port,
      dataplane: 'nftables',
      isTranslated: true,
    },
    ...PROXIES.filter(isInstalled).map((proxy, index): Path => {
      const host = sandbox.host(`proxy${index}`)
      return { name: proxy.name, host, link: 5 + index, port: (9006 + index) as Port, proxy }
    }),
  ]
}

const MEASURED_VIP = vipAddress(OTHER_VIPS)

/** The kernel enables conntrack only once a rule matches on connection state. */
const TRACKING_TABLE =
  'table ip bench { chain output { type filter hook output priority 0; ct state invalid drop; }; }'

/** The cheapest possible NAT: one rule for one VIP. */
function ruleTable(target: string): string {
  const rule = `ip daddr ${MEASURED_VIP} tcp dport 80 dnat to ${target}`
  return `table ip bench { chain output { type nat hook output priority -100; ${rule}; }; }`
}

async function openDataplanes(paths: readonly Path[]): Promise<Dataplane[]> {
  const dataplanes: Dataplane[] = []
  for (const { host, link, port, dataplane: kind } of paths) {
    if (kind === undefined) continue
    const { client, server } = linkAddresses(link)
    const dataplane = await openHostDataplane(kind, host, client)
    const measured: Service = {
      address: MEASURED_VIP,
      port: 80 as Port,
      protocol: 'tcp',
      backends: [{ address: server, port, weight: 1 }],
    }
    await fill(dataplane, [...syntheticServices(OTHER_VIPS, BACKENDS), measured])
    dataplanes.push(dataplane)
  }
  return dataplanes
}

async function loadTables(paths: readonly Path[]): Promise<void> {
  for (const { host, link, table, dataplane } of paths) {
    if (table !== undefined) {
      await inNamespace(host, `echo '${table}' | nft -f -`)
      await inNamespace(host, `ip route add ${VIP_BLOCK} via ${linkAddresses(link).server}`)
    }
    if (table !== undefined || dataplane === 'nftables') await shortenConntrackMemory(host)
  }
}

async function measureKind(kind: Kind, paths: readonly Path[], settings: Settings): Promise<Row[]> {
  const results = new Map<string, number[]>(paths.map(({ name }) => [name, []]))
  for (let repeat = -1; repeat < settings.repeats * SLICES; repeat++) {
    const seconds = repeat < 0 ? 0.5 : settings.seconds / SLICES // The first run is a warm-up.
    for (const path of paths) {
      const tally = await runLoad(path.host, { ...kind.load, target: targetOf(path), seconds })
      if (tally.errors > 0) settings.say(`${path.name}: ${tally.errors} failed`)
      if (repeat >= 0) results.get(path.name)?.push(rateOf(tally, kind.load.mode))
    }
  }
  return paths.map(({ name }) => rowOf(kind, name, results))
}

function targetOf({ link, port, isTranslated, proxy }: Path): string {
  if (proxy !== undefined) return PROXY_ADDRESS
  const { server } = linkAddresses(link)
  return isTranslated ? `${MEASURED_VIP}:80` : `${server}:${port}`
}

function rateOf({ count, bytes, seconds, p50Us }: LoadResult, mode: Load['mode']): number {
  if (mode === 'connect') return p50Us
  return mode === 'bulk' ? (bytes * 8) / seconds / 1e9 : count / seconds
}

function rowOf(kind: Kind, name: string, results: ReadonlyMap<string, readonly number[]>): Row {
  const { measure, targets, load } = kind
  const numbers = results.get(name) ?? []
  const baseline = name === 'nftables' && load.mode === 'crr' ? 'one nft rule' : 'direct'
  const row = { measure, subject: name, value: formatSpread(summarize(numbers)) }
  if (name === 'direct') return row
  const target = targets[name]
  const ratio = formatRatio(summarizeRatios(numbers, results.get(baseline) ?? []))
  return { ...row, baseline, ratio, ...(target !== undefined && { target }) }
}
