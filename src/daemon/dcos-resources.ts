/** The REST API of dcos-net. **Source:** dcos-net `dcos_rest_vips_handler.erl`, `dcos_rest_dns_handler.erl` */
import { hash } from 'node:crypto'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Reply, type Resources } from '../admin/resource.ts'
import { VERSION } from '../base/program-files.ts'
import { type Dns, recordsOfEntry } from '../dns/dns.ts'
import type { BackendRecord } from '../model/backend-record.ts'
import type { Protocol } from '../model/port.ts'
import type { RunningDaemon } from './resources.ts'

/** A row of `/v1/vips`. */
export interface DcosVip {
  /** Name or address, and port; IPv6 has no brackets. */
  readonly vip: string
  readonly protocol: Protocol
  /** Whatever their health. */
  readonly backend: readonly { readonly ip: string; readonly port: number }[]
}

/** A row of `/v1/records`. */
export interface DcosRecord {
  readonly name: string
  /** An address; of SRV the target and port. */
  readonly host: string
  readonly rtype: 'A' | 'AAAA' | 'SRV'
}

/** A row of `/v1/hosts/NAME`. */
export interface DcosHost {
  readonly host: string
  readonly ip: string
}

/** A row of `/v1/services/NAME`. */
export interface DcosService {
  readonly service: string
  readonly host: string
  readonly port: number
  readonly ip?: string | undefined
}

/** After so many rows the daemon's other work has its turn. */
const ROWS_PER_TURN = 500

/** All but `/v1/nodes` and the metrics. */
export function dcosResources(daemon: RunningDaemon): Resources {
  const { dns, settings = [] } = daemon
  return {
    '/v1/vips': () => vipsReply(daemon),
    '/v1/records': () => recordsReply(daemon),
    '/v1/config': () => Object.fromEntries(settings.map(({ name, value }) => [name, value])),
    '/v1/version': () => ({ Service: 'dcos-dns', Version: VERSION }),
    '/v1/hosts/{name}': (query) => hostsOf(dns, query.get('name') ?? ''),
    '/v1/services/{name}': (query) => servicesOf(dns, query.get('name') ?? ''),
  }
}

function vipsReply({ backends, config }: RunningDaemon): Promise<Reply> {
  const vipOf = ({ vip, vipPort }: BackendRecord) =>
    `${vip.kind === 'named' ? `${vip.name}.${config.dns.zone}` : vip.address}:${vipPort}`
  return listReply(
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

function recordsReply({ zoneEntries }: RunningDaemon): Promise<Reply> {
  return listReply(zoneEntries.snapshot.rows.values(), (entry) =>
    recordsOfEntry(entry).flatMap((record): DcosRecord[] => {
      if (!('data' in record)) return []
      const { name, type: rtype, data } = record
      if (rtype === 'A' || rtype === 'AAAA') return [{ name, host: data, rtype }]
      if (rtype !== 'SRV') return []
      return [{ name, host: `${data.target}:${data.port}`, rtype }]
    }),
  )
}

async function listReply<Item>(
  items: Iterable<Item>,
  rowsOf: (item: Item) => readonly object[],
): Promise<Reply> {
  const lines: string[] = []
  for (const item of [...items]) {
    for (const row of rowsOf(item)) {
      lines.push(JSON.stringify(row))
      if (lines.length % ROWS_PER_TURN === 0) await nextTurn()
    }
  }
  const body = `[${lines.join(',\n')}]\n`
  return new Reply(body, { etag: `"${hash('sha256', body, 'base64')}"` })
}

async function hostsOf(dns: Dns, name: string): Promise<DcosHost[]> {
  return (await resolve(dns, name, 'A')).map(([host = '', ip = '']) => ({ host, ip }))
}

async function servicesOf(dns: Dns, name: string): Promise<DcosService[]> {
  const rows: DcosService[] = []
  for (const [service = '', _priority, _weight, port, host = ''] of await resolve(
    dns,
    name,
    'SRV',
  )) {
    const ips = (await hostsOf(dns, host)).map(({ ip }) => ip)
    for (const ip of ips.length > 0 ? ips : [undefined])
      rows.push({ service, host, port: Number(port), ip })
  }
  return rows
}

/** @returns of each record of this type: its name, then the fields of its data */
async function resolve(dns: Dns, name: string, type: string): Promise<string[][]> {
  const { answers } = await dns.explain({ name, type })
  return answers.flatMap((line) => {
    const [owner = '', _ttl, found, ...fields] = line.split(' ')
    return found === type ? [[owner, ...fields]] : []
  })
}
