/** Runs one scenario and checks the invariants after each step. */
import { seededRandom } from '../../../src/base/random.ts'
import { encodeOwner, VTEPS_PATH } from '../../../src/overlay/subnets/schema.ts'
import { MemoryTree } from '../../overlay/memory-store.ts'
import { Violation } from '../violation.ts'
import { checkCluster } from './checks.ts'
import { Cluster } from './cluster.ts'
import { applyStep, generateSteps, type Step } from './steps.ts'

/** A scenario: the size of the cluster and the steps to apply. */
export interface IpamRun {
  readonly seed: number
  readonly hostCount: number
  readonly isStoreEmbedded: boolean
  readonly steps: readonly Step[]
  /** Creates the store. Tests substitute a faulty one. */
  readonly openTree?: () => MemoryTree
  readonly say?: (line: string) => void
}

/** Generates the scenario for a seed. */
export function drawRun(seed: number, stepCount: number, isStoreEmbedded = false): IpamRun {
  const random = seededRandom(seed ^ 0x6970616d)
  // When the store loses data while gossip is partitioned, a duplicate cannot be ruled out. A
  // scenario therefore contains only one of the two faults.
  const omitted = seed % 3 === 0 ? 'silence' : 'restore-store'
  const steps = generateSteps(random, stepCount).filter(({ kind }) => kind !== omitted)
  return { seed, hostCount: 2 + (seed % 4), isStoreEmbedded, steps }
}

/** Runs a scenario. Returns the violated invariant, or undefined on success. */
export function playIpam(run: IpamRun): string | undefined {
  const { seed, hostCount, isStoreEmbedded, steps, openTree, say } = run
  try {
    // Simulated gossip has no delay, which would hide races in the store. Some seeds go without it.
    const cluster = new Cluster(hostCount, openTree?.() ?? new MemoryTree(), {
      hasGossip: seed % 3 !== 1,
      isStoreEmbedded,
    })
    if (seed % 2 === 0) cluster.work(1)
    for (const step of steps) {
      say?.(`${cluster.environment.nowMs} ${step.kind} ${step.which % hostCount} ${step.amount}`)
      applyStep(cluster, step)
      checkCluster(cluster)
    }
    endFaults(cluster)
    checkCluster(cluster)
    checkConverged(cluster)
    return undefined
  } catch (error) {
    return error instanceof Error ? (error.stack ?? error.message) : String(error)
  }
}

/** Ends all faults and lets 60 hours pass. */
function endFaults(cluster: Cluster): void {
  cluster.makeNetwork('dcos')
  cluster.makeNetwork('web')
  for (const host of cluster.hosts) {
    host.cut(false)
    host.isReachable = true
    host.isSuspended = false
    host.disk.isFull = false
    if (host.daemon !== undefined) host.daemon.effectsLeft = Number.POSITIVE_INFINITY
    cluster.start(host)
  }
  cluster.work(60)
  for (const { daemon } of cluster.hosts) daemon?.connection.settle()
}

/** Checks that every node has a VTEP and subnets, and that no address or claim has leaked. */
function checkConverged({ hosts, environment, networks }: Cluster): void {
  const pools = [VTEPS_PATH, ...networks.map(({ id }) => `subnets/${id}`)]
  for (const { node, daemon, containers } of hosts) {
    const recorded = daemon?.attachments.snapshot.rows.size
    if (recorded !== containers.size) {
      throw new Violation('no address leaks', `${node} has ${recorded} for ${containers.size}`)
    }
    const held = daemon?.engine.claimedIndexes() ?? []
    for (const pool of pools) {
      const open = held.filter((number) => number.pool === pool && number.isOpen)
      if (open.length === 0) throw new Violation('each node has what it needs', `${node}: ${pool}`)
      const claims = [...environment.tree.readAll(pool).values()]
      const claimed = claims.filter(({ value }) => value === encodeOwner(node)).length
      if (claimed !== open.length) {
        throw new Violation('no claim leaks', `${node}: ${claimed} of ${pool} for ${open.length}`)
      }
    }
  }
}
