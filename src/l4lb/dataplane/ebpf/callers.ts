/**
 * Reads the counters per client and VIP that `native/bpf/src/callers.h` maintains. The programs
 * identify a client by two numbers, which are resolved to a cgroup path and addresses once, when the
 * client first appears. Each reading also deletes idle rows and returns them to their cgroup's quota.
 */
import { join } from 'node:path'
import type { BpfMap } from '../../../kernel/bpf.ts'
import {
  describeNamespace,
  findCgroupPaths,
  listNamespacesOfCgroup,
} from '../../../kernel/cgroups.ts'
import { CALLER_IDLE_MS, type CallerCounters, type ClientIdentity } from '../../../model/caller.ts'
import { isHostDependentAddress } from '../../../model/cidr.ts'
import type { Ip } from '../../../model/ip.ts'
import { type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import { binaryStringsToBytes } from '../slots.ts'
import { decodeVipKey } from './maps.ts'

/** The sizes of `struct client`, `struct caller_key` and `struct caller` in `layout.h`. */
const CLIENT_BYTES = 16
const KEY_BYTES = 40
const VALUE_BYTES = 16

/** Each namespace costs a thread and a netlink dump. Clients beyond this wait for the next reading. */
const MAX_NAMESPACES_PER_READING = 256
const MAX_ADDRESSES = 16

export interface CallerMaps {
  readonly callers: BpfMap
  readonly quotas: BpfMap
}

/** The cgroup to which the programs are attached, and the cookie of the host's network namespace. */
export interface CallerScope {
  readonly cgroup: string
  readonly hostNamespace: number | undefined
}

interface Row {
  /** Undefined for a key that this version cannot decode. */
  readonly key: ServiceKey | undefined
  readonly attempts: number
  readonly failures: number
  readonly changedMs: number
}

/** Reads and maintains the BPF maps `callers` and `caller_quotas`. */
export class CallerReader {
  readonly #maps: CallerMaps
  readonly #scope: CallerScope
  /** The rows of the last reading, by their key as a binary string. */
  #rows: ReadonlyMap<string, Row> = new Map()
  /** The clients of those rows, by their `struct client` as a binary string. */
  readonly #clients = new Map<string, ClientIdentity>()

  constructor(maps: CallerMaps, scope: CallerScope) {
    this.#maps = maps
    this.#scope = scope
  }

  /** @throws NavstarError `BPF_MAP_FAILED`, `KERNEL_READ_FAILED` */
  async read(nowMs: number): Promise<readonly CallerCounters[]> {
    const rows = await this.#dump(nowMs)
    const idle = [...rows].filter(([, { changedMs }]) => nowMs - changedMs >= CALLER_IDLE_MS)
    for (const [id] of idle) rows.delete(id)
    this.#rows = rows
    if (idle.length > 0) {
      await this.#maps.callers.delete(binaryStringsToBytes(idle.map(([id]) => id)))
      await this.#recountQuotas()
    }
    await this.#identifyClients()
    return [...rows].flatMap(([id, { key, attempts, failures }]) => {
      const client = this.#clients.get(id.slice(0, CLIENT_BYTES)) ?? { addresses: [] }
      return key === undefined ? [] : { id, client, key, attempts, failures }
    })
  }

  close(): void {
    this.#maps.callers.close()
    this.#maps.quotas.close()
  }

  async #dump(nowMs: number): Promise<Map<string, Row>> {
    const dump = await this.#maps.callers.dump()
    const [keys, values] = [Buffer.from(dump.keys), Buffer.from(dump.values)]
    const rows = new Map<string, Row>()
    for (let index = 0; index * KEY_BYTES < keys.length; index++) {
      const id = keys.toString('latin1', index * KEY_BYTES, (index + 1) * KEY_BYTES)
      const attempts = Number(values.readBigUInt64LE(index * VALUE_BYTES))
      const failures = Number(values.readBigUInt64LE(index * VALUE_BYTES + 8))
      const known = this.#rows.get(id)
      const vip = known ? undefined : decodeVipKey(keys, index * KEY_BYTES + CLIENT_BYTES)
      const key = vip ? serviceKeyOf(vip) : known?.key
      const isUnchanged = known?.attempts === attempts && known.failures === failures
      rows.set(id, isUnchanged ? known : { key, attempts, failures, changedMs: nowMs })
    }
    return rows
  }

  /** A row that a program creates meanwhile is missed, until the next recount. */
  async #recountQuotas(): Promise<void> {
    const { quotas } = this.#maps
    const used = Map.groupBy(this.#rows.keys(), (id) => readClient(id).cgroup)
    const listed = new BigUint64Array(Uint8Array.from((await quotas.dump()).keys).buffer)
    await quotas.delete(packUint64s(listed.filter((cgroup) => !used.has(cgroup))))
    const counts = [...used.values()].map(({ length }) => BigInt(length))
    await quotas.update(packUint64s(used.keys()), packUint64s(counts))
  }

  async #identifyClients(): Promise<void> {
    const present = new Set([...this.#rows.keys()].map((id) => id.slice(0, CLIENT_BYTES)))
    for (const client of this.#clients.keys())
      if (!present.has(client)) this.#clients.delete(client)
    const unknown = [...present].filter((client) => !this.#clients.has(client))
    if (unknown.length === 0) return
    const byCgroup = Map.groupBy(unknown, (client) => readClient(client).cgroup)
    const paths = await findCgroupPaths(this.#scope.cgroup, new Set(byCgroup.keys()))
    let searched = 0
    for (const [id, clients] of byCgroup) {
      if (searched < MAX_NAMESPACES_PER_READING)
        searched += await this.#identify(clients, paths.get(id))
    }
  }

  /** Identifies clients of one cgroup. Returns the number of network namespaces that it opened. */
  async #identify(clients: readonly string[], cgroup: string | undefined): Promise<number> {
    const { cgroup: root, hostNamespace } = this.#scope
    const isOnHost = (client: string) => Number(readClient(client).namespace) === hostNamespace
    const isSearched = cgroup !== undefined && hostNamespace && !clients.every(isOnHost)
    const all = isSearched ? await listNamespacesOfCgroup(join(root, cgroup)) : []
    const namespaces = all.slice(0, MAX_NAMESPACES_PER_READING)
    const addresses = await readAddresses(namespaces)
    for (const client of clients) {
      const own = isOnHost(client) ? [] : addresses.get(readClient(client).namespace)
      this.#clients.set(client, { cgroup, addresses: own ?? [] })
    }
    return namespaces.length
  }
}

/** Returns the addresses of the network namespaces at these paths, by cookie. */
async function readAddresses(paths: readonly string[]): Promise<Map<bigint, readonly Ip[]>> {
  const byCookie = new Map<bigint, readonly Ip[]>()
  for (const path of paths) {
    const namespace = await describeNamespace(path)
    if (namespace === undefined) continue
    const routable = namespace.addresses.filter((address) => !isHostDependentAddress(address))
    byCookie.set(namespace.cookie, routable.slice(0, MAX_ADDRESSES))
  }
  return byCookie
}

/** Decodes the `struct client` at the start of a binary string. */
function readClient(text: string): { readonly cgroup: bigint; readonly namespace: bigint } {
  const bytes = Buffer.from(text, 'latin1')
  return { cgroup: bytes.readBigUInt64LE(0), namespace: bytes.readBigUInt64LE(8) }
}

function packUint64s(numbers: Iterable<bigint>): Uint8Array {
  return new Uint8Array(BigUint64Array.from(numbers).buffer)
}
