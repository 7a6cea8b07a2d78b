/**
 * Stores which of this node's backends an operator has drained, so that they get no new
 * connections.
 *
 * A drained backend is gossiped with weight 0, which peers of any version honour. Drains are saved
 * in `drains.json` and survive restarts. A host stays drained until it is undrained; the drain of a
 * single backend also ends when its task ends.
 */
import { join } from 'node:path'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { readStateFile, replaceFile } from '../base/files.ts'
import { Table } from '../base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  buildLenientArraySchema,
  buildLenientObjectSchema,
  lenientNumberSchema,
  lenientTextSchema,
} from './json.ts'
import { NodeStatusPublisher, WHOLE_HOST_DRAIN_TARGET } from './node-summary.ts'

const FILE = 'drains.json'

const fileSchema = v.pipe(
  v.nonNullable(v.unknown()),
  buildLenientObjectSchema({
    drains: buildLenientArraySchema(
      buildLenientObjectSchema({
        target: v.optional(v.unknown()),
        sinceMs: lenientNumberSchema,
        origin: lenientTextSchema,
        keys: buildLenientArraySchema(v.unknown()),
      }),
    ),
  }),
  v.transform((saved) => {
    const drains = new Map<string, Drain>()
    for (const { target, sinceMs = 0, keys, origin } of saved.drains) {
      drains.set(String(target), { sinceMs, keys: keys as BackendRecordKey[], origin })
    }
    return drains
  }),
)

type DrainsContext = Pick<DaemonContext, 'clock' | 'log' | 'scope' | 'state' | 'stateDirectory'>
type BackendTable = Table<BackendRecordKey, BackendRecord>

interface Drain {
  readonly sinceMs: number
  /** The node that ordered the drain. The previous version does not save it. */
  readonly origin: string | undefined
  /**
   * The unique keys of the drained backends. A key includes the task's identity, so a new task that
   * reuses the same address and port is not drained.
   */
  readonly keys: readonly BackendRecordKey[]
}

/**
 * Finds the backends with the given `address:port`. A task can have several addresses, such as IPv4
 * and IPv6, so the result also includes the same task's backends on that port at its other
 * addresses.
 */
export function findBackendsByEndpoint(
  endpoint: string,
  records: readonly BackendRecord[],
): BackendRecord[] {
  const named = records.filter(
    (each) => endpoint.includes(each.address) && formatEndpoint(each) === endpoint,
  )
  return records.filter((each) =>
    named.some(({ taskKey, port }) => each.port === port && each.taskKey === taskKey),
  )
}

/**
 * Loads the list of drained backends from `drains.json`. If it is unreadable, nothing is drained.
 */
export async function loadDrainedBackendStore(ctx: DrainsContext): Promise<DrainedBackendStore> {
  const path = join(ctx.stateDirectory, FILE)
  const file = await readStateFile(path, fileSchema)
  if (file.kind === 'invalid') ctx.state.reportLoss(FILE, file.error)
  return new DrainedBackendStore(ctx, file.kind === 'valid' ? file.value : new Map())
}

/**
 * Stores which of this node's backends an operator has drained, or that the whole host is drained.
 */
export class DrainedBackendStore {
  /**
   * Publishes this node's status by gossip, including the list of drained backends. The publisher
   * is created here rather than in the cluster monitor, because gossip needs it before the monitor
   * has started.
   */
  readonly summary: NodeStatusPublisher = new NodeStatusPublisher()
  readonly #ctx: DrainsContext
  readonly #drains: Map<string, Drain>
  #input: BackendTable = new Table()
  readonly #output: BackendTable = new Table()

  constructor(ctx: DrainsContext, drains: Map<string, Drain>) {
    this.#ctx = ctx
    this.#drains = drains
    this.#publish()
  }

  /**
   * Returns a continuously updated copy of the backend table in which drained backends have weight
   * 0. Call it only once.
   */
  apply(backends: BackendTable): BackendTable {
    this.#input = backends
    this.#refresh(backends.snapshot.rows.keys())
    this.#ctx.scope.defer(backends.onChange(({ keys }) => this.#refresh(keys)))
    return this.#output
  }

  /** Drains or undrains one backend (`target` is its `address:port`) or the whole node (`host`). */
  async set(target: string, isDrained: boolean, origin?: string): Promise<void> {
    const { clock, log } = this.#ctx
    const { rows } = this.#input.snapshot
    const byBackend = Map.groupBy(
      findBackendsByEndpoint(target, [...rows.values()]),
      formatEndpoint,
    )
    for (const each of new Set([target, ...byBackend.keys()])) {
      const keys = byBackend.get(each)?.map(({ key }) => key) ?? []
      if (!isDrained) this.#drains.delete(each)
      else if (!this.#drains.has(each))
        this.#drains.set(each, { sinceMs: clock.wallMs(), keys, origin })
    }
    log.info(isDrained ? 'drained by an operator' : 'no longer drained', { target, origin })
    this.#refresh(rows.keys())
    await this.#save()
  }

  #refresh(keys: Iterable<BackendRecordKey>): void {
    const { rows, isComplete } = this.#input.snapshot
    for (const [target, drain] of isComplete ? this.#drains : []) {
      if (target === WHOLE_HOST_DRAIN_TARGET || drain.keys.some((key) => rows.has(key))) continue
      this.#drains.delete(target)
      this.#ctx.scope.run(() => this.#save())
    }
    const changes = [...keys].map((key) => [key, this.#applyDrain(rows.get(key))] as const)
    this.#output.update(changes, isComplete)
  }

  #applyDrain(record: BackendRecord | undefined): BackendRecord | undefined {
    if (record === undefined || this.#drains.size === 0) return record
    const drain = this.#drains.get(formatEndpoint(record))
    if (!this.#drains.has(WHOLE_HOST_DRAIN_TARGET) && !drain?.keys.includes(record.key))
      return record
    // Set the backend's weight to 0, which stops new connections to it. Also remove its
    // `drainReason`: other nodes interpret weight 0 without a reason as a drain by an operator.
    const { drainReason: _, ...rest } = record
    return { ...rest, weight: 0 }
  }

  #publish(): void {
    const drains = [...this.#drains].map(([target, { sinceMs, origin }]) => ({
      target,
      sinceMs,
      origin,
    }))
    this.summary.setDrains(drains)
  }

  async #save(): Promise<void> {
    const { state, stateDirectory } = this.#ctx
    this.#publish()
    const drains = [...this.#drains].map(([target, drain]) => ({ target, ...drain }))
    const text = JSON.stringify({ version: 1, drains })
    await state.write(FILE, () => replaceFile(join(stateDirectory, FILE), text))
  }
}
