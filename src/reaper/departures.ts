/**
 * Tells other nodes when this host has booted, and when its containers have ended. The gossip record
 * only says whom to ask. The times are ages in the answer to a request, so no two clocks are compared.
 */
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { parsedString, parseJson } from '../base/schema.ts'
import { Table } from '../base/table.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { type LocalRecord, type LocalRecordId, localIdOf, RECORD_KINDS } from '../model/record.ts'

/** A node lists at most this many addresses, each for at least {@link RETENTION_MS}. */
const MAX_ADDRESSES = 256
const RETENTION_MS = 300_000

const ipSchema = parsedString(parseIp)
const ageSchema = v.pipe(v.number(), v.minValue(0))

const NOTICE_SCHEMA = v.object({
  boot: v.string(),
  /** Each ended container's address, with a number that tells its departures apart. */
  ended: v.pipe(v.array(v.tuple([ipSchema, v.number()])), v.maxLength(MAX_ADDRESSES)),
})

export const AGES_SCHEMA: v.GenericSchema<unknown, DepartureAges> = v.object({
  uptimeMs: ageSchema,
  ended: v.pipe(v.array(v.tuple([ipSchema, ageSchema])), v.maxLength(MAX_ADDRESSES)),
})

export interface DepartureNotice {
  readonly boot: string
  readonly ended: readonly (readonly [address: Ip, serial: number])[]
}

export interface DepartureAges {
  readonly uptimeMs: number
  readonly ended: readonly (readonly [address: Ip, ageMs: number])[]
}

export function decodeNotice({ value }: LocalRecord): DepartureNotice | undefined {
  return parseJson(NOTICE_SCHEMA, value)
}

interface Departure {
  readonly port: string
  readonly atMs: number
}

export class DepartureLog {
  readonly records: Table<LocalRecordId, LocalRecord> = new Table()
  readonly #clock: DaemonContext['clock']
  readonly #boot: { readonly id: string; readonly uptimeMs: () => number }
  /** In the order of their times. */
  readonly #ended = new Map<Ip, Departure>()

  constructor(
    clock: DaemonContext['clock'],
    boot: { readonly id: string; readonly uptimeMs: () => number },
  ) {
    this.#clock = clock
    this.#boot = boot
    this.#publish()
  }

  /** Follows the containers on this host's overlay bridges, by the name of their port. Returns a function that stops. */
  follow<Container extends { readonly addresses: readonly Ip[] }>(
    containers: Table<string, Container>,
  ): () => void {
    return containers.onChange(({ before, snapshot: { rows } }) => {
      const nowMs = this.#clock.nowMs()
      const gone = [...before].filter(([port]) => !rows.has(port))
      for (const [port, { addresses }] of gone)
        for (const address of addresses) {
          this.#ended.delete(address)
          this.#ended.set(address, { port, atMs: nowMs })
        }
      // A port returns if it was only detached from its bridge.
      this.#forget(({ port, atMs }) => rows.has(port) || nowMs - atMs > RETENTION_MS)
      if (gone.length > 0) this.#publish()
    })
  }

  ages(): DepartureAges {
    const nowMs = this.#clock.nowMs()
    const ended = [...this.#ended].map(([address, { atMs }]) => [address, nowMs - atMs] as const)
    return { uptimeMs: this.#boot.uptimeMs(), ended }
  }

  #forget(isObsolete: (departure: Departure) => boolean): void {
    for (const [address, departure] of this.#ended)
      if (isObsolete(departure) || this.#ended.size > MAX_ADDRESSES) this.#ended.delete(address)
  }

  #publish(): void {
    const ended = [...this.#ended].map(
      ([address, { atMs }]) => [address, Math.round(atMs)] as const,
    )
    const notice: DepartureNotice = { boot: this.#boot.id, ended }
    const record = {
      kind: RECORD_KINDS.departures,
      schema: 1,
      key: '',
      value: Buffer.from(JSON.stringify(notice)),
    }
    this.records.update([[localIdOf(record), record]], true)
  }
}
