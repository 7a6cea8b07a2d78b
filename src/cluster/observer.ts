/** The running part of the capability: it measures, tells others of this node, asks them and answers them. */
import type { Clock } from '../base/clock.ts'
import { messageOf, NavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import type { Random } from '../base/random.ts'
import { Serial } from '../base/serial.ts'
import type { MissingNode } from '../model/cluster-view.ts'
import type { NodeId } from '../model/node-id.ts'
import { ClockCheck } from './clock-check.ts'
import { drainGuarded } from './drain-orders.ts'
import type { Drains } from './drains.ts'
import { type Assessment, assess } from './health/assessment.ts'
import { Inventory } from './health/inventory.ts'
import { Trials } from './health/trials.ts'
import { fieldsIn } from './json.ts'
import type { NodeFacts, OwnSummary } from './own-summary.ts'
import { Recent } from './recent.ts'
import type { Balancing, Peers } from './sources.ts'
import { STEP_MS } from './traffic/history.ts'
import { Meter } from './traffic/meter.ts'
import { countOwn } from './traffic/own-traffic.ts'
import { Survey } from './traffic/survey.ts'
import type { Tally } from './traffic/tally.ts'

/** What an {@link Observer} works with. */
export interface ObserverParts {
  readonly peers: Peers
  readonly balancing: Balancing
  readonly summary: OwnSummary
  readonly drains: Pick<Drains, 'set'>
  readonly facts: () => Promise<NodeFacts>
  /** Answers another node that asks for a resource of this one. */
  readonly read: (path: string, query: string) => unknown
  readonly clock: Clock
  readonly random: Random
  readonly log: Log
}

/** What all nodes counted. */
export interface Surveyed {
  readonly tally: Tally
  readonly missing: readonly MissingNode[]
  readonly atMs: number
}

/** A survey is given again for so long, and longer by each node that it troubles. */
const SURVEY_MS = 1_800
const SURVEY_MS_PER_NODE = 10
/** An assessment is given again for so long where nothing changed: trials of backends give no signal. */
const ASSESSMENT_MS = 1_000
/** Where it is expensive, it rests 100 times as long as it took, but at most 2 s after a change. */
const REST_PER_WORK = 100
const MAX_REST_MS = 2_000
/** Each node's summary reaches all others: with so many more nodes, it is stated one step less often. */
const NODES_PER_STEP = 250
const ASK_MS = 4_000

/** One node's view of the cluster. */
export class Observer {
  readonly peers: Peers
  readonly balancing: Balancing
  readonly inventory: Inventory
  readonly clock: Clock
  readonly trials: Trials
  readonly #orders = new Serial()
  readonly #assessments = new Serial()
  readonly #parts: ObserverParts
  readonly #meter: Meter
  readonly #survey: Survey
  readonly #surveys: Recent<Promise<Surveyed>>
  readonly #clockCheck: ClockCheck
  #last: { assessment: Assessment; revision: number; atMs: number; restMs: number } | undefined

  constructor(parts: ObserverParts) {
    const { peers, balancing, clock, random } = parts
    this.#parts = parts
    this.peers = peers
    this.balancing = balancing
    this.clock = clock
    this.inventory = new Inventory(peers, balancing, clock)
    this.trials = new Trials(this.inventory, balancing)
    this.#meter = new Meter(balancing, clock)
    const sources = { self: peers.self, meter: this.#meter, inventory: this.inventory, balancing }
    this.#survey = new Survey(peers, random, (topic) => countOwn(sources, topic))
    this.#surveys = new Recent(clock)
    this.#clockCheck = new ClockCheck(peers.questions, clock, random)
    peers.questions.answerWith((question) => this.#answer(question))
  }

  /** Measures and states the summary, step by step. */
  async run(signal: AbortSignal): Promise<void> {
    const { summary, facts, clock } = this.#parts
    summary.state({ ...(await facts()), problems: {} }, new Map(), clock.wallMs())
    // Until the plane knows its services, it has no counts of them, and old ones would look like new traffic.
    await this.#untilServed(signal)
    for (let step = 0; ; step++) {
      const startMs = clock.nowMs()
      const traffic = await this.#measure()
      this.#surveys.sweep()
      if (
        step > 0 &&
        step % Math.max(1, Math.ceil(this.inventory.nodes.size / NODES_PER_STEP)) === 0
      ) {
        await this.#clockCheck.check(this.#others().asked)
        const { problem, aheadMs } = this.#clockCheck
        const found = await facts()
        const problems = { ...found.problems, clock: problem }
        summary.state({ ...found, problems }, traffic, clock.wallMs() - aheadMs)
      }
      await this.trials.renew()
      await clock.sleep(Math.max(0, startMs + STEP_MS - clock.nowMs()), { signal })
    }
  }

  /** How all services and nodes do. Who asks during an assessment waits for it, and mostly gets the same. */
  assess(): Promise<Assessment> {
    return this.#assessments.run(() => this.#assess())
  }

  async #assess(): Promise<Assessment> {
    const { peers, balancing, clock } = this
    const tables = [peers.members, peers.records, balancing.backends]
    const revision = tables.reduce((sum, { snapshot }) => sum + snapshot.revision, 0)
    const [last, atMs] = [this.#last, clock.nowMs()]
    if (last !== undefined) {
      const lastsMs =
        last.revision === revision
          ? ASSESSMENT_MS + last.restMs
          : Math.min(last.restMs, MAX_REST_MS)
      if (atMs - last.atMs < lastsMs) return last.assessment
    }
    const assessment = await assess(this, clock.wallMs())
    const endMs = clock.nowMs()
    this.#last = { assessment, revision, atMs: endMs, restMs: (endMs - atMs) * REST_PER_WORK }
    return assessment
  }

  /** Asks all nodes; `own-traffic.ts` has the topics. */
  survey(topic: string, subject: string): Promise<Surveyed> {
    const leastMs = topic === 'history' ? STEP_MS : SURVEY_MS
    const lastsMs = leastMs + this.inventory.nodes.size * SURVEY_MS_PER_NODE
    return this.#surveys.get(`${topic} ${subject}`, lastsMs, async () => {
      const { asked, missing } = this.#others()
      const found = await this.#survey.ask({ topic, subject }, asked)
      for (const [node, why] of found.missing)
        missing.push({ host: this.inventory.hostOf(node), why })
      return { tally: found.tally, missing, atMs: this.clock.wallMs() }
    })
  }

  /** Asks one node, which may be this one. @throws NavstarError `NODE_UNANSWERED`, or that node's error */
  async ask(node: NodeId, question: object): Promise<unknown> {
    if (node === this.peers.self) return this.#answer(question)
    const cause = this.#whyNotAsked(node)
    if (cause === undefined) return this.peers.questions.ask(node, question, ASK_MS)
    throw new NavstarError('NODE_UNANSWERED', {
      attempt: `ask ${this.inventory.hostOf(node)}`,
      cause,
    })
  }

  /** The node with this address, hostname or id; a living one first. @throws NavstarError `GOSSIP_MEMBER_UNKNOWN` */
  nodeNamed(name: string): NodeId {
    const { nodes, summaries } = this.inventory
    const found = [...nodes].filter(([id, { host }]) =>
      [id, host, summaries.get(id)?.hostname].includes(name),
    )
    const living = found.filter(([, { state }]) => state === 'alive')
    const [id] = living[0] ?? found[0] ?? []
    if (id !== undefined && living.length < 2) return id
    throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', {
      attempt: `find host '${name.slice(0, 120)}'`,
      ...(id !== undefined && { cause: `${living.length} hosts have this name` }),
      hint: 'Give an address that navstar nodes --cluster lists.',
    })
  }

  /** The living node with the lowest id, on which all agree. */
  firstNode(): NodeId {
    const { self } = this.peers
    return [self, ...this.#others().asked].sort()[0] ?? self
  }

  close(): void {
    this.inventory.close()
  }

  /** At most for a step: a node that does not get there has all the more to tell. */
  async #untilServed(signal: AbortSignal): Promise<void> {
    for (let waitedMs = 0; waitedMs < STEP_MS && !this.balancing.isInSync(); waitedMs += 100) {
      await this.clock.sleep(100, { signal })
    }
  }

  async #measure(): Promise<Tally> {
    try {
      return await this.#meter.step()
    } catch (error) {
      this.#parts.log.warn('traffic cannot be measured', { cause: messageOf(error) })
      return new Map()
    }
  }

  #others(): { asked: NodeId[]; missing: MissingNode[] } {
    const [asked, missing]: [NodeId[], MissingNode[]] = [[], []]
    for (const [id, { host, state }] of this.inventory.nodes) {
      if (id === this.peers.self || state === 'left') continue
      const why = this.#whyNotAsked(id)
      if (why === undefined) asked.push(id)
      else missing.push({ host, why })
    }
    return { asked, missing }
  }

  #whyNotAsked(node: NodeId): string | undefined {
    const { nodes, summaries } = this.inventory
    if (nodes.get(node)?.state !== 'alive') return 'it is silent'
    return summaries.has(node) ? undefined : 'it is starting, or runs an older navstar'
  }

  #answer(question: unknown): unknown {
    const { kind, target, isDrained, path, query } = fieldsIn(question)
    if (kind === 'survey') return this.#survey.answer(question)
    if (kind === 'time') return this.clock.wallMs()
    if (kind === 'drain') return this.#parts.drains.set(String(target), isDrained === true)
    if (kind === 'guarded-drain') return this.#orders.run(() => drainGuarded(this, String(target)))
    if (kind === 'read') return this.#parts.read(String(path), String(query))
    throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `answer a question of kind ${kind}` })
  }
}
