/**
 * The eBPF fast path for traffic between overlay containers (ADR 29). This file decides whether the
 * node uses it, runs its reconciler and reports its state. The programs and maps are pinned, so they
 * keep forwarding while the daemon is down.
 */
import { existsSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { onNodeIpChange } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { createReconciler, type Reconciler } from '../../base/reconciler.ts'
import { OVERLAY_PINS, probeBpfFeatures } from '../../kernel/bpf.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { runKernelWrite } from '../../kernel/operation.ts'
import type { OwnedObjects } from '../../kernel/owned.ts'
import { anyPrefixOverlaps } from '../../model/cidr.ts'
import type { OverlayOptions } from '../config.ts'
import type { OverlayContext } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import { PACKET_COUNTERS } from './entries.ts'
import {
  type FastPathInputs,
  type FastPathOperation,
  FastPathSync,
  removePins,
  SAMPLED_PEERS,
} from './sync.ts'

export interface FastPathOptions {
  readonly mode: OverlayOptions['fastPath']
  /** The value of the option `dataplane`. */
  readonly dataplane: string
  /** The value of the option `bpf-pin-directory`. */
  readonly pinDirectory: string
}

/** The state of the fast path. Unless it is `on`, all traffic takes the kernel path. */
export interface FastPathStatus {
  readonly state: 'on' | 'off' | 'failed'
  /** The number of this node's containers whose traffic is accelerated. */
  readonly containers: number
  /** While it is on: the number of this node's other containers, which use the kernel path. */
  readonly skippedContainers?: number
  /** The reason why the fast path is off, has failed, or does not serve traffic to other nodes. */
  readonly reason?: string
}

export interface FastPath {
  status(): FastPathStatus
}

const MAX_BACKOFF_MS = 60_000
const LOCAL_ONLY_REASON = 'not to other nodes, because the tunnel is down or has a qdisc'

/** Returns the reason why this host does not use the fast path, or undefined if it does. */
export async function findFastPathObstacle({
  mode,
  dataplane,
}: Omit<FastPathOptions, 'pinDirectory'>): Promise<string | undefined> {
  if (mode === 'off') return 'overlay-fast-path is off'
  if (mode === 'auto' && dataplane !== 'auto' && dataplane !== 'ebpf')
    return `the dataplane is ${dataplane}, and overlay-fast-path is not on`
  const features = await probeBpfFeatures()
  if (!features.has('tcx')) return 'the kernel lacks TCX (Linux 6.6), or BPF is not permitted'
  return features.has('bpf_file_system') ? undefined : 'no BPF file system is mounted'
}

/** Starts maintaining the fast path, or removes that of an earlier daemon if it is not to be used. */
export async function startFastPath(
  ctx: OverlayContext,
  options: FastPathOptions,
  inputs: FastPathInputs,
): Promise<FastPath> {
  const { health, scope } = ctx
  const log = ctx.log.child('overlay')
  const metrics = overlayMetrics(ctx.registry)
  const reason = await findFastPathObstacle(options)
  if (reason !== undefined) {
    const problems = await removeFastPath(options.pinDirectory)
    const attempt = 'start the fast path'
    if (options.mode === 'on')
      problems.push(new NavstarError('FAST_PATH_FAILED', { attempt, cause: reason }))
    const state = problems.length > 0 ? 'failed' : 'off'
    health.watch('FAST_PATH_SYNC_FAILED', () => problems)
    return { status: () => ({ state, containers: 0, reason }) }
  }
  const kernel = scope.own(await openNamespace())
  const directory = join(options.pinDirectory, OVERLAY_PINS)
  const target = scope.own(new FastPathSync(kernel, inputs, directory))
  const loop: Reconciler<FastPathOperation> = createReconciler({ ...ctx, log }, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    metrics: metrics.fastPath,
    // Repairs are not reported, because every container that ends detaches its programs.
    code: 'FAST_PATH_SYNC_FAILED',
    onApplied: (operations) => {
      if (operations.some(({ kind }) => kind === 'attach')) loop.wake()
    },
  })
  followInputs(ctx, inputs, { target, loop })
  kernel.watchQdiscsAndLinks(() => loop.refresh())
  loop.start(scope)
  metrics.gauges.fastPathContainers = () => target.containerCount
  metrics.gauges.fastPathPackets = async () =>
    (await target.countPackets()).map((count, index) => [PACKET_COUNTERS[index] ?? '', count])
  return {
    status: () => {
      const { lastError } = loop.status
      if (lastError) return { state: 'failed', containers: 0, reason: lastError.message }
      const { containerCount: containers, isLocalOnly } = target
      const skippedContainers = Math.max(0, inputs.bindings.snapshot.rows.size - containers)
      const limit = isLocalOnly && { reason: LOCAL_ONLY_REASON }
      return { state: 'on', containers, skippedContainers, ...limit }
    },
  }
}

function followInputs(
  ctx: OverlayContext,
  { networks, ownSubnets, bindings, peers, host, nodeIp, encryption }: FastPathInputs,
  { target, loop }: { target: FastPathSync; loop: Reconciler<FastPathOperation> },
): void {
  const { scope } = ctx
  const compareAll = (): void => {
    target.invalidate()
    loop.refresh()
  }
  scope.defer(networks.onChange(compareAll))
  onNodeIpChange(ctx, nodeIp, compareAll)
  for (const table of [ownSubnets, bindings, encryption])
    if (table) scope.defer(table.onChange(() => loop.refresh()))
  const onRangeUse = host?.rangesInUse.onChange(({ keys }) => {
    const ranges = [...networks.snapshot.rows.values()].flatMap((network) => network.ranges)
    const cidrs = ranges.map(({ cidr }) => cidr)
    if (anyPrefixOverlaps(keys, cidrs)) compareAll()
  })
  if (onRangeUse) scope.defer(onRangeUse)
  let wasComplete = peers.snapshot.isComplete
  scope.defer(
    peers.onChange(({ keys, before, snapshot: { rows, isComplete } }) => {
      target.markDirty(keys)
      // The route to a new peer may reveal another uplink.
      const hasNewPath = before.size < keys.size && rows.size - keys.size < SAMPLED_PEERS
      if (isComplete !== wasComplete) compareAll()
      else if (hasNewPath) loop.refresh()
      else loop.wake()
      wasComplete = isComplete
    }),
  )
}

/** Yields the fast path's pins. Removing them detaches its programs, and the kernel path takes over. */
export async function* findFastPathPins(pinDirectory: string): OwnedObjects {
  const path = join(pinDirectory, OVERLAY_PINS)
  if (!existsSync(path)) return
  yield {
    name: `BPF maps and programs pinned in ${path}`,
    read: async () => ({ pins: await readdir(path) }),
    remove: () => runKernelWrite(`unpin ${path}`, () => removePins(path)),
  }
}

/** Removes the fast path of an earlier daemon. Returns the error if that fails. */
export async function removeFastPath(pinDirectory: string): Promise<NavstarError[]> {
  try {
    for await (const pins of findFastPathPins(pinDirectory)) await pins.remove()
    return []
  } catch (cause) {
    return [new NavstarError('FAST_PATH_FAILED', { attempt: 'remove the fast path', cause })]
  }
}
