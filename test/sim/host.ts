/** A machine in the simulated cluster, which runs at most one daemon. */

import type { EngineInput } from '../../src/gossip/engine/effects.ts'
import type { GossipEngine } from '../../src/gossip/engine/engine.ts'
import type { SavedMember } from '../../src/gossip/engine/saved-state.ts'
import type { Timer } from '../../src/gossip/engine/timers.ts'
import type { AliveMessage, MessageSigner } from '../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../src/model/endpoint.ts'
import type { NodeId } from '../../src/model/node.ts'
import type { LocalRecord, LocalRecordId } from '../../src/model/record.ts'
import { View } from './views.ts'

/** The state that survives a crash. */
export interface Disk {
  readonly signer: MessageSigner
  readonly incarnation: number
  readonly version: number
  readonly members: readonly AliveMessage[]
  /** The saved members and records. They may be outdated, or undefined if the file was lost. */
  readonly journal: Journal | undefined
}

export interface Journal {
  readonly entries: readonly SavedMember[]
  readonly savedMs: number
}

/** Changes of a host's own records. An undefined record is a deletion. */
export type Changes = readonly (readonly [LocalRecordId, LocalRecord | undefined])[]

/** The state of a host. Only the simulation modifies it. */
export class Host {
  readonly index: number
  endpoint: Endpoint
  /** The number of starts. Inputs for an earlier run are not delivered to a later one. */
  life = 0
  startedMs = 0
  /** The number of identities so far. Losing the disk creates a new one. */
  identity = 0
  engine: GossipEngine | undefined
  signer: MessageSigner | undefined
  disk: Disk | undefined
  /** The offset of the host's monotonic clock from the simulation's time. */
  clockOffsetMs = 0
  /** The error of the host's wall clock. */
  dateOffsetMs = 0
  pausedUntilMs = 0
  /** The contents of the daemon's tables. */
  view: View = new View()
  /** The inputs that arrived while the daemon was stalled. */
  inbox: EngineInput[] = []
  inboxDatagrams = 0
  /** The due time of the next tick and its timer, which fires slightly late like a real one. */
  queuedDueMs: number = Number.POSITIVE_INFINITY
  tick: Timer | undefined
  /** The records that the host publishes. They survive restarts of the daemon. */
  readonly own: Map<LocalRecordId, LocalRecord> = new Map()
  /** True once the current run has published all of {@link own}. */
  isPublished = false
  /** True if the host tampers with its outgoing messages. */
  isByzantine = false
  /** True if the host never returns. */
  isGone = false
  /** One bit per partition, set if the host is on its sending or receiving side. */
  cutFrom = 0
  cutTo = 0

  constructor(index: number, endpoint: Endpoint) {
    this.index = index
    this.endpoint = endpoint
  }

  get isUp(): boolean {
    return this.engine !== undefined
  }

  get node(): NodeId | undefined {
    return this.signer?.node
  }

  toString(): string {
    return `n${this.index}${'′'.repeat(Math.max(0, this.identity - 1))}`
  }
}

/** A host whose daemon is running. */
export type RunningHost = Host & { readonly engine: GossipEngine; readonly node: NodeId }
