/**
 * Compares the VIPs, backends and DNS records of dcos-net with those of navstar, without any I/O. A
 * difference blocks the migration if a client that works today could fail or reach another backend.
 */
import { formatList } from '../base/text.ts'
import { ipvsServiceKey, type ObservedIpvsService } from '../kernel/ipvs.ts'
import type { BackendRecord } from '../model/backend.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import type { MigrationDifference } from '../model/migration.ts'
import { formatEndpoint, type Service } from '../model/vip.ts'
import type { DcosNetRecord, DcosNetVip } from './dcos-net.ts'

const VIP_ZONE = '.l4lb.thisdcos.directory'
/** dcos-net keeps a copy of Mesos-DNS' zone here. */
const MESOS_ZONE = /\.mesos\.thisdcos\.directory$/

/** The VIPs as navstar has them. */
export interface OwnVips {
  readonly backends: Iterable<BackendRecord>
  readonly services: Iterable<Service>
  /** Returns the reason why a literal VIP is not allowed, or undefined if it is. */
  refusalOf(address: Ip, port: number): string | undefined
}

/** One VIP of dcos-net, with everything that navstar and IPVS have for it. */
interface VipPair {
  readonly theirs: DcosNetVip
  readonly records: readonly BackendRecord[]
  readonly services: readonly Service[]
  readonly ipvs: readonly ObservedIpvsService[]
}

/** @param ipvs dcos-net's services in the kernel, which show the backends that it really uses */
export function compareVips(
  vips: readonly DcosNetVip[],
  ipvs: readonly ObservedIpvsService[],
  own: OwnVips,
): MigrationDifference[] {
  const records = Map.groupBy(
    own.backends,
    ({ vip, vipPort, protocol }) =>
      `${vip.kind === 'named' ? vip.name + VIP_ZONE : vip.address}:${vipPort}/${protocol}`,
  )
  const services = Map.groupBy(
    own.services,
    ({ name, address, port, protocol }) =>
      `${name === undefined ? address : name + VIP_ZONE}:${port}/${protocol}`,
  )
  const kernel = new Map(ipvs.map((service) => [ipvsServiceKey(service.key), service]))
  const unmatched = new Set(services.keys())
  const differences = vips.flatMap((theirs): MigrationDifference | MigrationDifference[] => {
    const { vip, protocol, backend } = theirs
    if (backend.length === 0) return []
    const [, host = '', port] = /^(.*):(\d+)$/.exec(vip) ?? []
    const literal = parseIp(host)
    const refusal = literal && own.refusalOf(literal, Number(port))
    if (refusal)
      return {
        kind: 'vip-allow',
        subject: vip,
        message: `navstar refuses this ${protocol} VIP: ${refusal}`,
      }
    const key = `${literal ?? host}:${port}/${protocol}`
    unmatched.delete(key)
    const served = services.get(key) ?? []
    const inKernel = served.flatMap((each) => kernel.get(ipvsServiceKey(each)) ?? [])
    return compareVip({ theirs, records: records.get(key) ?? [], services: served, ipvs: inKernel })
  })
  // dcos-net reads only Mesos, so it cannot have the VIPs of navstar's other sources.
  const isOfMesos = (key: string) =>
    records.get(key)?.some(({ taskKey }) => !/^(docker|nomad|services)\//.test(taskKey))
  const additional = [...unmatched].filter(isOfMesos).map((key): MigrationDifference => {
    const [subject = '', protocol] = key.split('/')
    return {
      kind: 'vip',
      subject,
      message: `only navstar has this ${protocol} VIP`,
      isFaultOfDcosNet: true,
    }
  })
  return [...differences, ...additional]
}

function compareVip({ theirs, records, services, ipvs }: VipPair): MigrationDifference[] {
  const { vip, protocol, backend } = theirs
  const listed = new Set(backend.map(({ ip, port }) => formatEndpoint({ address: ip, port })))
  if (services.length === 0) {
    const message = `navstar lacks this ${protocol} VIP; run navstar status on the node of ${[...listed][0]}, or ignore the VIP if its agents are gone`
    return [{ kind: 'vip', subject: vip, message }]
  }
  // On its own node, a mapped port may be replaced with the container's.
  const published = new Map(
    records.flatMap((each) =>
      each.local ? [[formatEndpoint(each.local), formatEndpoint(each)] as const] : [],
    ),
  )
  const listActive = (all: readonly { address: Ip; port: number; weight: number }[]) =>
    new Set(
      all
        .filter(({ weight }) => weight > 0)
        .map(formatEndpoint)
        .map((each) => published.get(each) ?? each),
    )
  const known = new Set(records.map(formatEndpoint))
  const ownActive = listActive(services.flatMap(({ backends }) => backends))
  const active =
    ipvs.length === 0 ? listed : listActive(ipvs.flatMap(({ destinations }) => destinations))
  const describe = (subjects: ReadonlySet<string>, text: string) =>
    [...subjects].map(
      (subject) => ({ kind: 'backend', subject, message: `${protocol} ${vip}: ${text}` }) as const,
    )
  const missing = listed.difference(known)
  return [
    ...describe(
      missing.intersection(active),
      'navstar lacks this backend; run navstar status on its node',
    ),
    ...describe(
      ownActive.difference(listed.intersection(active)),
      'only navstar uses this backend',
    ).map((each) => ({ ...each, isFaultOfDcosNet: true }) as const),
    ...describe(
      listed.intersection(known).intersection(active).difference(ownActive),
      `navstar sends it no connections; see navstar services show ${vip.replace(/:\d+$/, '')}`,
    ),
    ...describe(
      missing.difference(active),
      'only dcos-net lists this backend, and does not use it',
    ).map((each) => ({ ...each, isNote: true }) as const),
  ]
}

/**
 * Compares the address records, which include those of named VIPs. SRV records differ by design.
 *
 * @param resolve returns navstar's addresses for a name and type, or undefined if it forwards the query
 */
export function compareNames(
  records: readonly DcosNetRecord[],
  resolve: (name: string, type: string) => readonly Ip[] | undefined,
): MigrationDifference[] {
  const addresses = records.filter(({ rtype }) => rtype === 'A' || rtype === 'AAAA')
  const sets = Map.groupBy(
    addresses,
    ({ name, rtype }) =>
      `${name.toLowerCase().replace(/\.$/, '').replace(MESOS_ZONE, '.mesos')} ${rtype}`,
  )
  return [...sets].flatMap(([key, set]): MigrationDifference[] => {
    const [subject = '', type = ''] = key.split(' ')
    const own = resolve(subject, type)
    const missing = new Set(set.flatMap(({ host }) => parseIp(host) ?? [])).difference(new Set(own))
    if (own === undefined || missing.size === 0) return []
    const found = own.length === 0 ? 'nothing' : formatList(own)
    const message = `dcos-net answers ${formatList([...missing])}, and navstar ${found}${adviseOnName(subject, own)}`
    const kind = subject.endsWith(VIP_ZONE) ? 'address' : 'name'
    return [
      { kind, subject, message, ...(subject.startsWith('public.thisnode.') && { isNote: true }) },
    ]
  })
}

function adviseOnName(name: string, own: readonly Ip[]): string {
  if (name.endsWith(VIP_ZONE)) return own.length === 0 ? '' : '; check vip-range'
  if (/^(leader|master\d*)\.(mesos|dcos\.)|\.zk$/.test(name)) return '; check masters'
  return name.endsWith('.mesos') && own.length === 0
    ? '; add mesos=MASTER:61053 to dns-upstream'
    : ''
}
