/** Simulates a malicious member, which has the cluster key but can sign only as itself. */
import type { Random } from '../../src/base/random.ts'
import type {
  AliveMessage,
  DeltaMessage,
  EvictionMessage,
  Message,
  SuspectMessage,
  VersionedRecord,
} from '../../src/gossip/wire/messages.ts'

/** The number of old messages that are stored for replay. */
const REPLAY_POOL_SIZE = 50
const LIE_RATE = 0.3

/** Tampers with outgoing messages, which invalidates their signatures, and replays old ones. */
export class Tamperer {
  readonly #random: Random
  readonly #kept: Message[] = []

  constructor(random: Random) {
    this.#random = random
  }

  alter(messages: readonly Message[]): readonly Message[] {
    return messages.flatMap((message) => {
      if (message.kind === 'delta' || message.kind === 'alive') this.#keep(message)
      return this.#random.next() < LIE_RATE ? this.#lie(message) : [message]
    })
  }

  #keep(message: Message): void {
    const place =
      this.#kept.length < REPLAY_POOL_SIZE ? this.#kept.length : this.#below(REPLAY_POOL_SIZE)
    this.#kept[place] = message
  }

  #lie(message: Message): readonly Message[] {
    switch (message.kind) {
      case 'delta':
        return [this.#alterDelta(message), ...this.#replay()]
      case 'alive':
        return [this.#alterAlive(message)]
      case 'welcome':
        return [
          {
            ...message,
            aliveMessages: message.aliveMessages.map((each) => this.#alterAlive(each)),
          },
        ]
      case 'suspect':
        return [this.#alterSuspect(message)]
      case 'eviction':
        return [this.#alterEviction(message)]
      case 'have':
        return [
          { ...message, entries: message.entries.map((e) => ({ ...e, version: e.version + 7 })) },
        ]
      case 'sync-rows':
        return [
          {
            ...message,
            rows: message.rows.map((row) => ({ ...row, storedVersion: row.storedVersion + 7 })),
          },
        ]
      case 'ping':
      case 'ack':
        return [message, ...this.#replay()]
      default:
        return [message]
    }
  }

  #replay(): readonly Message[] {
    const old = this.#kept[this.#below(REPLAY_POOL_SIZE)]
    return old === undefined || this.#random.next() < 0.8 ? [] : [old]
  }

  #alterDelta(delta: DeltaMessage): DeltaMessage {
    const { signedDigest, records } = delta
    switch (this.#below(7)) {
      case 0:
        return { ...delta, records: records.map((record) => this.#alterRecord(record)) }
      case 1:
        return { ...delta, records: records.slice(1) }
      case 2:
        return { ...delta, records: [...records, ...records.map((r) => this.#alterRecord(r))] }
      case 3:
        return {
          ...delta,
          signedDigest: { ...signedDigest, version: signedDigest.version + 1 },
          through: delta.through + 1,
        }
      case 4:
        return { ...delta, from: 0 }
      case 5:
        return {
          ...delta,
          signedDigest: { ...signedDigest, tombstoneHorizon: signedDigest.version },
        }
      default:
        return { ...delta, from: Math.max(0, delta.from - 1), through: delta.through - 1 }
    }
  }

  #alterRecord(record: VersionedRecord): VersionedRecord {
    switch (this.#below(4)) {
      case 0:
        return { ...record, value: new Uint8Array([6, 6, 6]) }
      case 1:
        return { ...record, key: `${record.key}x` }
      case 2:
        return { ...record, isDeleted: true, value: new Uint8Array(0) }
      default:
        return { ...record, version: record.version - 1 }
    }
  }

  #alterAlive(aliveMessage: AliveMessage): AliveMessage {
    switch (this.#below(3)) {
      case 0:
        return { ...aliveMessage, incarnation: aliveMessage.incarnation + 1 }
      case 1:
        return { ...aliveMessage, isLeaving: !aliveMessage.isLeaving }
      default:
        return {
          ...aliveMessage,
          endpoint: { ...aliveMessage.endpoint, port: aliveMessage.endpoint.port + 1 },
        }
    }
  }

  #alterSuspect(suspectMessage: SuspectMessage): SuspectMessage {
    const { subject, reporter, incarnation } = suspectMessage
    return this.#random.next() < 0.5
      ? { ...suspectMessage, subject: reporter, reporter: subject }
      : { ...suspectMessage, incarnation: incarnation + 1 }
  }

  #alterEviction(eviction: EvictionMessage): EvictionMessage {
    const { subject, issuer, incarnation } = eviction
    return this.#random.next() < 0.5
      ? { ...eviction, subject: issuer, issuer: subject }
      : { ...eviction, incarnation: incarnation + 1 }
  }

  #below(limit: number): number {
    return Math.floor(this.#random.next() * limit)
  }
}
