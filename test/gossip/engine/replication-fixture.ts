/** Fixtures for replication tests: a node that publishes records and one that receives them. */

import type { LocalRecords } from '../../../src/gossip/engine/replication/local-records.ts'
import type { ReplicaStore } from '../../../src/gossip/engine/replication/replicas.ts'
import type { EngineSettings } from '../../../src/gossip/engine/settings.ts'
import type { DeltaMessage } from '../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { EngineHarness, overrideGetter } from './harness.ts'
import { announce } from './nodes.ts'
import { change } from './replication/record-sets.ts'

interface OwnerOptions {
  readonly firstVersion?: number
  readonly settings?: Partial<EngineSettings>
}

/** A node that publishes records. Its deltas are collected instead of broadcast. */
export class Owner {
  readonly harness: EngineHarness
  readonly replicas: ReplicaStore
  readonly localRecords: LocalRecords
  readonly deltas: DeltaMessage[] = []

  constructor(name: string, { firstVersion = 1, settings = {} }: OwnerOptions = {}) {
    this.harness = new EngineHarness(name, settings, firstVersion)
    const { replicas, localRecords, joining, broadcaster } = this.harness.modules
    this.replicas = replicas
    this.localRecords = localRecords
    overrideGetter(joining, 'mayPublish', () => true)
    broadcaster.broadcast = (delta) => this.deltas.push(delta)
  }

  get node(): NodeId {
    return this.harness.ctx.self
  }

  /** Publishes `{ key: value }`. An undefined value deletes the record. */
  publish(values: Readonly<Record<string, string | undefined>>, isComplete = true): this {
    const changes = Object.entries(values).map(([key, value]) => change(key, value))
    this.harness.call(() => this.localRecords.publish(changes, isComplete))
    this.harness.pass(10)
    return this
  }

  /** Returns the first delta for a peer that stores this version. */
  deltaFrom(storedVersion: number): DeltaMessage {
    const delta = this.replicas.chunkFor({ node: this.node, storedVersion, isStaged: false })
    if (delta === undefined) throw new Error(`nothing is newer than ${storedVersion}`)
    return delta
  }

  /** Returns all chunks for a peer that stores this version, in the order of its requests. */
  chunksFrom(storedVersion: number): DeltaMessage[] {
    const parts = [this.deltaFrom(storedVersion)]
    for (let last = parts[0]; last !== undefined && last.through < last.signedDigest.version; ) {
      const isStaged = parts[0]?.from === 0
      last = this.replicas.chunkFor({ node: this.node, storedVersion: last.through, isStaged })
      if (last !== undefined) parts.push(last)
    }
    return parts
  }

  /** Returns the live records by key. */
  live(node: NodeId = this.node): Record<string, string> {
    const rows = [...this.replicas.live()].filter((row) => row.node === node)
    return Object.fromEntries(rows.map(({ key, value }) => [key, Buffer.from(value).toString()]))
  }
}

/** Summarizes a replica, so that two nodes can be compared. */
export function summarizeReplica(replicas: ReplicaStore, node: NodeId): unknown {
  const holding = replicas.of(node)
  if (holding === undefined) return undefined
  const { version, tombstoneHorizon } = holding.signedDigest
  const digest = Buffer.from(holding.set.digest()).toString('hex')
  return { version, tombstoneHorizon, digest, size: holding.set.size }
}

/** A chunk size at which five records need several chunks. */
export const SMALL_CHUNKS: Partial<EngineSettings> = { chunkBytes: 60 }

/** A node that receives the owner's records. */
export class Receiver {
  readonly harness: EngineHarness
  readonly replicas: ReplicaStore

  readonly #owner: Owner | undefined

  constructor(owner?: Owner, settings: Partial<EngineSettings> = {}) {
    this.harness = new EngineHarness('receiver', settings)
    this.replicas = this.harness.modules.replicas
    this.#owner = owner
    if (owner !== undefined)
      this.harness.ctx.membership.announce(announce(owner.harness.ctx.signer))
  }

  /** Receives the owner's new deltas and returns the outcome of each. */
  follow(): string[] {
    return this.#owner?.deltas.splice(0).map((delta) => this.receive(delta).kind) ?? []
  }

  receive(delta: DeltaMessage): ReturnType<ReplicaStore['receive']> {
    return this.harness.call(() => this.replicas.receive(delta))
  }

  /** Returns and clears the changed rows, as `{ key: value | undefined }`. */
  takeRows(): Record<string, string | undefined> {
    const rows = this.harness.rows.splice(0)
    return Object.fromEntries(
      rows.map(([id, row]) => [id.split('/').at(-1), row && Buffer.from(row.value).toString()]),
    )
  }
}

/** Returns an owner that has published these values. */
export function ownerOf(
  values: Readonly<Record<string, string>>,
  settings: Partial<EngineSettings> = {},
): Owner {
  return new Owner('owner', { settings }).publish(values)
}

export const VALUES: Readonly<Record<string, string>> = {
  a: 'one',
  b: 'two',
  c: 'three',
  d: 'four',
  e: 'five',
}
