/**
 * Decides when this node gossips its status. A change is published at once, so that every node knows
 * it within seconds. Every update reaches all nodes, so two rules bound their number: a node pauses
 * between updates for a time that grows with the cluster, and it does not report a failing service
 * or a problem of VIPs that enough peers already report (ADR 35).
 */

import { Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { PROBLEMS } from '../base/problem-codes.ts'
import { formatList } from '../base/text.ts'
import type { NodeProblem } from '../model/cluster-view.ts'
import type { SkewDetector } from './clock-skew.ts'
import type { Inventory } from './health/inventory.ts'
import { sanitizeText } from './json.ts'
import type { LocalStatus, NodeSummary, StatusPublisher } from './node-summary.ts'
import { describeFailing, isSameProblem } from './node-summary.ts'

/** The pause after an update is 1 s for up to this many nodes, 2 s for twice as many, and so on. */
export const NODES_PER_STEP = 250
const PAUSE_MS = 1000
const MAX_REPORTERS = 16
/** In a cluster of more than {@link NODES_PER_STEP} nodes, an update is delayed by up to this long. */
const MAX_DELAY_MS = 1500

interface ReporterDependencies {
  readonly inventory: Inventory
  readonly summary: StatusPublisher
  readonly skew: SkewDetector
  readonly facts: () => LocalStatus
}

/** Publishes this node's status when it may have changed. */
export class StatusReporter {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'random' | 'health'>
  readonly #inputs: ReporterDependencies
  readonly #wakeup = new Wakeup()
  #failing: NodeSummary['failing'] = []

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'health'>,
    dependencies: ReporterDependencies,
  ) {
    this.#ctx = ctx
    this.#inputs = dependencies
    ctx.health.onChange(() => this.refresh())
    ctx.health.watch('CLIENTS_FAILING', () => {
      const byVerb = Map.groupBy(this.#failing, ({ isWaiting }) => describeFailing(isWaiting))
      const texts = [...byVerb].map(([verb, own]) => {
        const services = own.map(({ service }) => service).sort()
        return `connections from this node ${verb}: ${formatList(services)}`
      })
      return texts.length > 0 && texts.join('; ')
    })
  }

  /** Schedules a new evaluation of this node's problems. */
  refresh(): void {
    this.#wakeup.wake()
  }

  get failingCount(): number {
    return this.#failing.length
  }

  /** Replaces the destinations that fail for this node's clients. */
  setFailing(failing: NodeSummary['failing']): void {
    if (failing.length + this.#failing.length > 0) this.refresh()
    this.#failing = failing
  }

  async run(signal: AbortSignal): Promise<void> {
    const { clock, random } = this.#ctx
    const { inventory, summary } = this.#inputs
    for (;;) {
      await this.#wakeup.wait({ signal })
      const { size } = inventory.nodes
      // With exponentially distributed delays, a few nodes report early and suppress the rest.
      // Source: Nonnenmacher and Biersack, "Scalable feedback for large groups" (1999).
      const share = Math.log1p(random.next() * (size - 1)) / Math.log(size)
      if (size > NODES_PER_STEP) await clock.sleep(MAX_DELAY_MS * share, { signal })
      const { revision } = summary.records.snapshot
      await this.publish()
      const hasChanged = summary.records.snapshot.revision !== revision
      const pauses = hasChanged ? Math.ceil(size / NODES_PER_STEP) : 0.5
      await clock.sleep(pauses * PAUSE_MS, { signal })
    }
  }

  /** Publishes the status without a pause. The caller must limit its own rate. */
  async publish(): Promise<void> {
    const { inventory, summary, skew, facts } = this.#inputs
    const { health } = this.#ctx
    const found = await health.list()
    const reports = this.#failing.length > 0 ? inventory.serviceReports() : []
    const byService = Map.groupBy(reports, ({ service }) => service)
    const failing = this.#failing.flatMap((report) => {
      const known = byService.get(report.service) ?? []
      const isWanted =
        known.length < MAX_REPORTERS || known.some(({ host }) => host === inventory.hostOf())
      return isWanted ? { ...report, sinceMs: report.sinceMs - skew.aheadMs } : []
    })
    const problems = found
      .filter((problem) => found.find((each) => isSameProblem(each, problem)) === problem)
      .flatMap(({ code, part, message: cause, sinceMs }) => {
        const { gossip, summary: title } = PROBLEMS[code]
        const message = sanitizeText(gossip === 'summary' ? title : cause) ?? ''
        const problem = { code, part, message, sinceMs: sinceMs - skew.aheadMs }
        return gossip === 'none' || (gossip === 'sampled' && this.#isWidelyReported(problem))
          ? []
          : problem
      })
    summary.update({ ...facts(), problems, failing, repair: health.lastRepair })
  }

  /** True if enough live peers report the same cause, and this node is not among the reporters. */
  #isWidelyReported({ code, message }: NodeProblem): boolean {
    const { inventory, summary } = this.#inputs
    const isSame = (each: NodeProblem) => each.code === code && each.message === message
    if (summary.published.problems.some(isSame)) return false
    const reporters = [...inventory.summaries].filter(
      ([node, { problems }]) =>
        problems.some(isSame) && inventory.nodes.get(node)?.state === 'alive',
    )
    return reporters.length >= MAX_REPORTERS
  }
}
