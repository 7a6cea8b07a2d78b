/**
 * Moves a host from dcos-net to navstar (ADR 39). `navstar migrate` saves a phase and reloads the
 * daemon, whose components then start in the role that the phase gives them. This component publishes
 * the phase, compares navstar with dcos-net, and retires the dataplane of dcos-net.
 */

import { join } from 'node:path'
import * as v from 'valibot'
import { raceWithAbort } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { errorMessageOf, NavstarError } from '../base/errors.ts'
import { replaceFile } from '../base/files.ts'
import { encodeState, openStateFile } from '../base/state-files.ts'
import { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import type { Cidr } from '../model/cidr.ts'
import {
  describeMigration,
  isPassivePhase,
  MIGRATION_PHASES,
  type MigrationCheck,
  type MigrationDifference,
  type MigrationNode,
  type MigrationPhase,
  type MigrationStatus,
} from '../model/migration.ts'
import type { Member, NodeId } from '../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
  toRecordId,
} from '../model/record.ts'
import {
  type CheckedNode,
  checkDcosNetOnPeers,
  checkPeers,
  checkSetup,
  compareWithDcosNet,
} from './check.ts'
import { detectDcosNet, hasVipLink, isUnitReplaced, startDcosNet, stopDcosNet } from './dcos-net.ts'
import { FLOW_TABLE } from './ipvs-flows.ts'
import { DcosNetDataplane } from './retire.ts'

export { checkDcosNetOnPeers, detectDcosNet, FLOW_TABLE, hasVipLink, startDcosNet, stopDcosNet }

/** The content of `migration.json` in the state directory. */
export interface MigrationState {
  readonly phase: MigrationPhase
  /** The kinds and subjects of the differences that the operator has accepted. */
  readonly ignored: readonly string[]
}

const STATE_FILE = 'migration.json'
const stateSchema = v.object({ phase: v.picklist(MIGRATION_PHASES), ignored: v.array(v.string()) })

/** Returns the saved phase, or undefined if the file is missing or damaged. */
export function readMigrationState(stateDirectory: string): MigrationState | undefined {
  return openStateFile({ stateDirectory }, STATE_FILE, stateSchema).take()
}

/** @throws Error from the file system */
export function saveMigrationState(directory: string, state: MigrationState): Promise<void> {
  return replaceFile(join(directory, STATE_FILE), encodeState(STATE_FILE, state))
}

/**
 * Determines the phase in which a daemon starts, or returns undefined on a host without dcos-net. Call
 * it before the daemon binds its ports.
 *
 * @param readKernelPhase recovers the phase of a serving node whose state file is lost
 */
export async function findMigrationState(
  directory: string,
  readKernelPhase: () => Promise<MigrationPhase | undefined>,
): Promise<MigrationState | undefined> {
  const recover = async (): Promise<MigrationState> => {
    const phase = isUnitReplaced() ? 'finished' : hasVipLink() && (await readKernelPhase())
    if (!phase) return { phase: 'blocked', ignored: [] }
    // If the disk is full, the next start recovers the phase again.
    await saveMigrationState(directory, { phase, ignored: [] }).catch(() => undefined)
    return { phase, ignored: [] }
  }
  const { phase, ignored } = readMigrationState(directory) ?? (await recover())
  if (phase === 'blocked') return (await detectDcosNet()) ? { phase, ignored } : undefined
  const hasReturned = phase === 'finished' && (await detectDcosNet()) !== undefined
  return { phase: hasReturned ? 'handover' : phase, ignored }
}

/** Guards a command that would change the host's resolver or networks. @throws NavstarError `MIGRATION_NEEDED` */
export async function assertNoDcosNet(attempt: string): Promise<void> {
  const cause = await detectDcosNet()
  if (cause !== undefined) throw new NavstarError('MIGRATION_NEEDED', { attempt, cause })
}

/** Turns the differences whose kind or subject is listed into notes. */
export function ignoreDifferences(
  differences: readonly MigrationDifference[],
  ignored: readonly string[],
): readonly MigrationDifference[] {
  return differences.map((each) =>
    ignored.includes(each.kind) || ignored.includes(each.subject)
      ? { ...each, isNote: true }
      : each,
  )
}

/** The daemon's other components, as the migration uses them. */
export interface MigratingNode extends CheckedNode {
  readonly members: Table<NodeId, Member>
  readonly records: Table<GossipRecordId, ClusterRecord>
  /** Describes a component that has not yet reached the state of this phase, if there is one. */
  findPending(): Promise<string | undefined>
}

type MigrationContext = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>

interface MigrationOptions {
  readonly vipRanges: readonly Cidr[]
  readonly hasNftables: boolean
}

const RECORD = { kind: RECORD_KINDS.migration, schema: 1, key: '' } as const
const MIN_RETIRE_INTERVAL_MS = 2000
/** The pause after a pass over the IPVS connections, as a multiple of its duration. */
const RETIRE_PAUSE_FACTOR = 10
const MAX_RETIRE_INTERVAL_MS = 30_000
const COMPARISON_INTERVAL_MS = 30_000

export class Migration {
  /** The gossip record with this node's phase. */
  readonly #records: Table<LocalRecordId, LocalRecord> = new Table()
  readonly records: readonly RecordSource[] = [
    { kinds: [RECORD_KINDS.migration], records: this.#records },
  ]
  /** True if the nftables dataplane works on this host. */
  readonly hasNftables: boolean
  readonly #ctx: MigrationContext
  readonly #state: MigrationState
  readonly #kernel: NetNamespace
  readonly #dataplane: DcosNetDataplane
  #ipvsConnections: number | undefined
  #kernelProblem: string | undefined
  #lastingDifference: string | undefined

  private constructor(
    ctx: MigrationContext,
    state: MigrationState,
    options: MigrationOptions,
    kernel: NetNamespace,
  ) {
    this.#ctx = ctx
    this.#state = state
    this.hasNftables = options.hasNftables
    this.#kernel = kernel
    this.#dataplane = new DcosNetDataplane(kernel, options.vipRanges)
    const record = { ...RECORD, value: Buffer.from(state.phase) }
    this.#records.replace(new Map([[localIdOf(record), record]]))
  }

  /** Protects the connections of IPVS. Call it before the load balancer starts. */
  static async open(
    ctx: MigrationContext,
    state: MigrationState,
    options: MigrationOptions,
  ): Promise<Migration> {
    const migration = new Migration(ctx, state, options, ctx.scope.own(await openNamespace()))
    if (state.phase === 'handover') await migration.#dataplane.releaseVtep()
    if (state.phase !== 'blocked') await migration.#retire()
    return migration
  }

  /** Starts the background work of this phase, and returns the migration as the API uses it. */
  start(node: MigratingNode): RunningMigration {
    const { phase } = this.#state
    const { scope, health } = this.#ctx
    health.watch('MIGRATION_BLOCKED', () => phase === 'blocked' && describeMigration({ phase }))
    health.watch('MIGRATION_INCOMPLETE', () => [
      this.#kernelProblem ?? this.#lastingDifference,
      phase === 'observe' && describeMigration({ phase }),
    ])
    health.watch('MIGRATION_PENDING', () => node.findPending())
    if (!isPassivePhase(phase)) scope.run((signal) => this.#keepRetiring(node, signal))
    if (phase === 'serve') scope.run((signal) => this.#keepComparing(node, signal))
    let running: Promise<MigrationCheck> | undefined
    return {
      phase,
      peers: () => listPeers(node),
      status: async () => ({
        phase,
        pending: await node.findPending(),
        problem: this.#kernelProblem ?? this.#lastingDifference,
        ipvsConnections: this.#ipvsConnections,
        isCleanedUp: this.#isCleanedUp(),
      }),
      check: () => {
        // Any local user may request a check, so concurrent requests share one.
        running ??= this.#check(node, true).finally(() => {
          running = undefined
        })
        return running
      },
    }
  }

  #isCleanedUp(): boolean {
    return this.#state.phase === 'finished' && !hasVipLink()
  }

  async #check(node: MigratingNode, withNames: boolean): Promise<MigrationCheck> {
    const { phase, ignored } = this.#state
    const peers = listPeers(node)
    const members = new Set([node.nodeIp(), ...peers.map(({ address }) => address)])
    // Once it has stopped on one node, dcos-net no longer has the state of the whole cluster.
    const isOutdated =
      phase === 'finished' ||
      (phase === 'handover' && peers.some((peer) => peer.phase === 'finished'))
    const { compared, differences } = isOutdated
      ? { compared: { vips: 0, backends: 0, names: 0 }, differences: [] }
      : await compareWithDcosNet(node, this.#dataplane, { members, withNames })
    const all = [
      ...(await checkSetup(node, this.#kernel, peers)),
      ...checkPeers(peers),
      ...differences,
    ]
    return { compared, differences: ignoreDifferences(all, ignored) }
  }

  /** Reports a difference that two successive comparisons find. dcos-net lags by a few seconds. */
  async #keepComparing(node: MigratingNode, signal: AbortSignal): Promise<void> {
    let before = new Set<string>()
    for (;;) {
      await this.#ctx.clock.sleep(COMPARISON_INTERVAL_MS, { signal })
      const found = await raceWithAbort(this.#check(node, false), signal).then(
        ({ differences }) =>
          differences
            .filter(({ isNote }) => !isNote)
            .map(({ subject, message }) => `${subject}: ${message}`),
        (error: unknown) => [`failed to compare with dcos-net: ${errorMessageOf(error)}`],
      )
      this.#lastingDifference = found.find((each) => before.has(each))
      before = new Set(found)
    }
  }

  async #keepRetiring(node: MigratingNode, signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    while (!this.#isCleanedUp()) {
      const startMs = clock.nowMs()
      await this.#retire(node)
      const pauseMs = Math.max(
        MIN_RETIRE_INTERVAL_MS,
        RETIRE_PAUSE_FACTOR * (clock.nowMs() - startMs),
      )
      await clock.sleep(Math.min(pauseMs, MAX_RETIRE_INTERVAL_MS), { signal })
    }
  }

  /** Makes one pass over the kernel objects of dcos-net. Without `node`, it removes none of them. */
  async #retire(node?: MigratingNode): Promise<void> {
    const { phase } = this.#state
    try {
      const flows = isPassivePhase(phase) || !hasVipLink() ? [] : await this.#dataplane.readFlows()
      const open = flows.filter(({ isClosed }) => !isClosed)
      if (!isPassivePhase(phase)) this.#ipvsConnections = open.length
      if (this.hasNftables) await this.#dataplane.protect(phase === 'serve' ? flows : open, phase)
      const nodeIp = node?.nodeIp()
      if (phase === 'finished' && nodeIp && (await node?.findPending()) === undefined)
        await this.#dataplane.sweep(open, nodeIp)
      this.#kernelProblem = undefined
    } catch (error) {
      if (this.#kernelProblem === undefined)
        this.#ctx.log.warn('failed to retire the dataplane of dcos-net, will retry', { error })
      this.#kernelProblem = errorMessageOf(error)
    }
  }
}

/** The migration of a running daemon. */
export interface RunningMigration {
  readonly phase: MigrationPhase
  status(): Promise<MigrationStatus>
  peers(): readonly MigrationNode[]
  /** @throws NavstarError `KERNEL_READ_FAILED` */
  check(): Promise<MigrationCheck>
}

function listPeers({ members, records }: MigratingNode): readonly MigrationNode[] {
  const peers = [...members.snapshot.rows.values()].filter(
    ({ isSelf, state }) => !isSelf && state !== 'left',
  )
  return peers.map(({ id, endpoint: { address }, state }) => {
    const record = records.snapshot.rows.get(toRecordId(id, localIdOf(RECORD)))
    const text = record && Buffer.from(record.value).toString()
    return { address, state, phase: MIGRATION_PHASES.find((phase) => phase === text) }
  })
}
