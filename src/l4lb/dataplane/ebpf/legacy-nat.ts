/**
 * Drains and removes the NAT in BPF that earlier versions used for forwarded traffic. They
 * attached two tc filters to every link, and pinned their connection table as `tracked`.
 *
 * The filters balance new connections only on the links in their map `links`. Once that map is
 * empty, new connections reach nftables, and the filters translate only their open connections.
 * They read the current backends from the socket hooks' maps, so a UDP flow still leaves a removed
 * backend.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { type BpfMap, type BpfMapEntries, openPinnedMap } from '../../../kernel/bpf.ts'
import type { NetworkNamespaceHandle } from '../../../kernel/namespace.ts'
import { assertKernelOperationsSucceeded } from '../../../kernel/operation.ts'
import { protocolToNumber } from '../../../model/port.ts'
import { binaryStringsToBytes, splitIntoBinaryStrings } from '../slots.ts'

/** The kernel interface that is needed to detach tc filters. */
export type TcFilterDetachApi = Pick<NetworkNamespaceHandle, 'routes' | 'linkPrograms'>

const PINS = [
  ...['program-enter', 'program-leave', 'links', 'fragments', 'aliases', 'packets'],
  ...['tracked_ports', 'tracked'],
]

/**
 * A key of `tracked` has the source and destination address (16 bytes each), the two ports and the
 * protocol. A value has the same addresses and ports after translation, flags, and the time of the
 * last packet. Each direction of a connection has its own entry.
 */
const [KEY_BYTES, VALUE_BYTES] = [40, 48]
const [PROTOCOL_OFFSET, FLAGS_OFFSET, SEEN_NS_OFFSET] = [36, 36, 40]
/** A FIN or RST was seen, or the daemon terminated the connection. */
const CLOSED_FLAGS = 4 | 8
/** The flow passes the filters unchanged, because nftables or IPVS translates it. */
const UNTRANSLATED_FLAG = 64
/** The entry only reverses source NAT, and accompanies the entries of a connection. */
const REVERSE_SNAT_FLAG = 16

/** The idle time after which a connection no longer needs the filters, in seconds. */
const IDLE_SECONDS = {
  /** This is just above the default TCP keepalive time of two hours. */
  open: 7_500,
  /** A half-closed connection may still carry data in the other direction. */
  closing: 5,
  udp: 30,
} as const

/** The tc filters of an earlier version in one network namespace, and their pins in one directory. */
export class LegacyBpfNat {
  readonly #directory: string
  readonly #namespace: TcFilterDetachApi

  /** @param directory a versioned pin directory, such as `/sys/fs/bpf/navstar/v3` */
  constructor(directory: string, namespace: TcFilterDetachApi) {
    this.#directory = directory
    this.#namespace = namespace
  }

  /** Stops the filters from taking new connections. Idempotent. */
  async retire(): Promise<void> {
    await this.#withMap('links', async (map) => {
      const { keys } = await map.dump()
      if (keys.length > 0) await map.delete(keys)
    })
  }

  /** Deletes the filters' UDP flows, so that the active dataplane balances their next datagram. */
  async deleteUdpFlows(): Promise<void> {
    await this.#withMap('tracked', async (map) => {
      const keys = splitIntoBinaryStrings((await map.dump()).keys, KEY_BYTES).filter(isUdp)
      if (keys.length > 0) await map.delete(binaryStringsToBytes(keys))
    })
  }

  /**
   * Removes the filters and their maps, unless a connection needs them.
   *
   * @returns true if nothing remains
   * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
   */
  async sweep(): Promise<boolean> {
    const entries = await this.#withMap('tracked', (map) => map.dump())
    if (entries && hasLiveConnection(entries, process.hrtime.bigint())) return false
    const { routes, linkPrograms } = this.#namespace
    const results = await linkPrograms.detach((await routes.links()).map(({ index }) => index))
    assertKernelOperationsSucceeded('remove the tc filters of the previous version', results)
    for (const pin of PINS) await rm(join(this.#directory, pin), { force: true })
    return true
  }

  async #withMap<T>(name: string, use: (map: BpfMap) => Promise<T>): Promise<T | undefined> {
    const path = join(this.#directory, name)
    if (!existsSync(path)) return undefined
    const map = await openPinnedMap(path)
    try {
      return await use(map)
    } finally {
      map.close()
    }
  }
}

/** True if a dump of `tracked` has a connection that is still in use at the monotonic `nowNs`. */
export function hasLiveConnection({ keys, values }: BpfMapEntries, nowNs: bigint): boolean {
  const tuples = splitIntoBinaryStrings(keys, KEY_BYTES)
  const translations = splitIntoBinaryStrings(values, VALUE_BYTES)
  const fields = new DataView(values.buffer, values.byteOffset, values.length)
  const hasFlag = (at: number, flags: number) =>
    (fields.getUint8(at * VALUE_BYTES + FLAGS_OFFSET) & flags) !== 0
  const closed = new Set(tuples.filter((_, at) => hasFlag(at, CLOSED_FLAGS)))
  return tuples.some((tuple, at) => {
    if (hasFlag(at, UNTRANSLATED_FLAG | REVERSE_SNAT_FLAG)) return false
    const opposite = swapEndpoints(translations[at] ?? '') + tuple.slice(PROTOCOL_OFFSET)
    const tcpState = closed.has(tuple) || closed.has(opposite) ? 'closing' : 'open'
    const idleNs = nowNs - fields.getBigUint64(at * VALUE_BYTES + SEEN_NS_OFFSET, true)
    return Number(idleNs) / 1e9 < IDLE_SECONDS[isUdp(tuple) ? 'udp' : tcpState]
  })
}

function swapEndpoints(tuple: string): string {
  return tuple.slice(16, 32) + tuple.slice(0, 16) + tuple.slice(34, 36) + tuple.slice(32, 34)
}

function isUdp(tuple: string): boolean {
  return tuple.charCodeAt(PROTOCOL_OFFSET) === protocolToNumber('udp')
}
