/**
 * Runs the daemon's load balancer code in a separate process: fills a dataplane, changes backends
 * and audits. Takes a {@link NodeRequest} and prints a {@link NodeReport}, both as JSON.
 */

import { access } from 'node:fs/promises'
import { Registry } from 'prom-client'
import { systemClock } from '../src/base/clock.ts'
import { withHealth } from '../src/base/health.ts'
import { silentLog } from '../src/base/log.ts'
import { seededRandom, systemRandom } from '../src/base/random.ts'
import { Scope } from '../src/base/scope.ts'
import { Table } from '../src/base/table.ts'
import { startBalancer } from '../src/l4lb/balancer/balancer.ts'
import { L4LB_DEFAULTS } from '../src/l4lb/config.ts'
import type { Dataplane } from '../src/l4lb/dataplane/dataplane.ts'
import { AddressPolicy } from '../src/l4lb/vips/address-policy.ts'
import { cidrToVipRange } from '../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../src/l4lb/vips/allocator.ts'
import type { BackendRecord, BackendRecordKey } from '../src/model/backend.ts'
import { openHostDataplane } from './dataplanes.ts'
import type { ChangeKind, NodeReport, NodeRequest } from './node.ts'
import { rssAfterGcBytes } from './process-usage.ts'
import { syntheticRecord, syntheticRecords, VIP_RANGE } from './synthetic.ts'
import { measureRepairs } from './tampering.ts'

type Records = Table<BackendRecordKey, BackendRecord>
type RecordChanges = readonly (readonly [BackendRecordKey, BackendRecord | undefined])[]

const order = JSON.parse(process.argv[2] ?? '{}') as NodeRequest
const applied = watchOperations()
const scope = new Scope((error) => {
  throw error
})
try {
  process.stdout.write(`${JSON.stringify(await measure())}\n`)
} finally {
  await scope.close()
}

async function measure(): Promise<NodeReport> {
  const rssBefore = rssAfterGcBytes()
  const records: Records = new Table()
  const dataplane = await openHostDataplane(order.dataplane, order.sandbox)
  const empty = applied.after(1)
  const ctx = withHealth({
    clock: systemClock,
    random: systemRandom,
    log: silentLog,
    registry: new Registry(),
    scope,
  })
  const l4lb = startBalancer(ctx, L4LB_DEFAULTS, {
    dataplane: applied.watch(dataplane),
    allocator: new VipAllocator([cidrToVipRange(VIP_RANGE)]),
    policy: new AddressPolicy({ ranges: [VIP_RANGE], allowed: [] }, new Table()),
    records,
    problems: () => [],
    nodeIp: () => undefined,
  })
  await empty // The first repair creates the dataplane's base objects.
  const filled = await fill(records)
  const rssFilled = process.memoryUsage.rss()
  return {
    ...filled,
    rssBefore,
    rssFilled,
    rssAfter: rssAfterGcBytes(),
    rssPeak: process.resourceUsage().maxRSS * 1024,
    auditMs: await auditTimes(dataplane),
    observeMs: await observeTime(),
    changes: await changeTimes(records),
    repairsMs: order.isDamaged ? await measureRepairs(order, l4lb) : {},
  }
}

async function fill(
  records: Records,
): Promise<Pick<NodeReport, 'syncMs' | 'deriveMs' | 'syncCpuMs'>> {
  const { vips, backends } = order
  const rows = Array.from({ length: vips }, (_, vip) => {
    const numbers = Array.from({ length: backends }, (_, index) => vip * backends + index)
    return syntheticRecords(vip, numbers).map(put)
  }).flat()
  const done = applied.after(vips)
  const usage = process.cpuUsage()
  const startMs = systemClock.nowMs()
  records.update(rows, true)
  const derivedMs = systemClock.nowMs()
  await done
  const { user, system } = process.cpuUsage(usage)
  const syncMs = systemClock.nowMs() - startMs
  return { syncMs, deriveMs: derivedMs - startMs, syncCpuMs: (user + system) / 1000 }
}

async function auditTimes(dataplane: Dataplane): Promise<number[]> {
  const times: number[] = []
  for (let count = 0; count < 5; count++) {
    const startMs = systemClock.nowMs()
    if (!(await dataplane.audit())) throw new Error('the audit found a difference')
    times.push(systemClock.nowMs() - startMs)
  }
  return times
}

/** Times a full dump by a newly opened dataplane, as after a daemon restart. */
async function observeTime(): Promise<number> {
  const dataplane = await openHostDataplane(order.dataplane, order.sandbox)
  const startMs = systemClock.nowMs()
  const defects = await dataplane.observe()
  const durationMs = systemClock.nowMs() - startMs
  await dataplane.close()
  if ([...dataplane.programmed.keys()].length !== order.vips || defects.length > 0)
    throw new Error(`observed ${defects}`)
  return durationMs
}

/** Makes changes at random times, so that some coincide with a poll, as in production. */
async function changeTimes(records: Records): Promise<Record<ChangeKind, number[]>> {
  const times: Record<ChangeKind, number[]> = {
    replace: [],
    drain: [],
    remove: [],
    add: [],
    none: [],
  }
  const random = seededRandom(1)
  for (let round = 0; round * 5 < order.changes; round++) {
    const vip = Math.floor(random.next() * order.vips)
    for (const [kind, changes] of changesOf(vip, round)) {
      await systemClock.sleep(random.next() * 20, { signal: scope.signal })
      const done = applied.after(1)
      const startMs = systemClock.nowMs()
      records.update(changes)
      await done
      times[kind].push(systemClock.nowMs() - startMs)
      await systemClock.sleep(random.next() * 20, { signal: scope.signal })
      const idleMs = systemClock.nowMs()
      await access('/')
      times.none.push(systemClock.nowMs() - idleMs)
    }
  }
  return times
}

/** Returns the changes in one backend's life cycle, which ends with its replacement. */
function changesOf(vip: number, round: number): [ChangeKind, RecordChanges][] {
  const { vips, backends } = order
  const fresh = vips * backends + round * 2
  const first = syntheticRecord(vip, vip * backends + (round % backends))
  const [second, third] = [syntheticRecord(vip, fresh), syntheticRecord(vip, fresh + 1)]
  return [
    ['replace', [put(second), [first.key, undefined]]],
    ['drain', [put(syntheticRecord(vip, fresh, 0))]],
    // Undrain again: removing a drained backend would change nothing in nftables.
    ['drain', [put(second)]],
    ['remove', [[second.key, undefined]]],
    ['add', [put(third)]],
  ]
}

function put(record: BackendRecord): readonly [BackendRecordKey, BackendRecord] {
  return [record.key, record]
}

/** Wraps a dataplane so that callers can wait until it has applied a number of operations. */
function watchOperations(): {
  watch: (dataplane: Dataplane) => Dataplane
  after: (count: number) => Promise<void>
} {
  let waiting = 0
  let resolve = (): void => undefined
  return {
    watch: (dataplane) => {
      const apply = dataplane.apply.bind(dataplane)
      dataplane.apply = async (operations) => {
        const outcomes = await apply(operations)
        const failed = outcomes.find(({ error }) => error !== undefined)
        if (failed !== undefined) throw failed.error
        waiting -= operations.length
        if (waiting <= 0) resolve()
        return outcomes
      }
      return dataplane
    },
    after: (count) => {
      const pending = Promise.withResolvers<void>()
      waiting = count
      resolve = pending.resolve
      return pending.promise
    },
  }
}
