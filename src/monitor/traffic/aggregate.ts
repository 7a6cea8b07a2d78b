/**
 * Queries all nodes for their traffic counters and sums the responses, using a tree of RPC calls. A
 * node queries at most 32 peers, and each of those relays the query to a share of the remaining
 * nodes. This spreads the connections and the work, and reaches 1,000 nodes in two hops.
 */
import * as v from 'valibot'
import { toNavstarError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { parsedString } from '../../base/schema.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'
import type { MonitorGossip } from '../inputs.ts'
import { coerceArray, coerceObject, sanitizeText } from '../json.ts'
import { addPeerCounts, type CounterMap } from './counts.ts'

const FAN_OUT = 32
/** The RPC timeout allowed for each hop over which a traffic query is relayed. */
const HOP_MS = 1_000

/**
 * A request for traffic counters. `topic` is the kind of counters, such as `history`, and `subject`
 * is the service, host or backend, such as `web.marathon:80`.
 */
export interface TrafficQuery {
  readonly topic: string
  readonly subject: string
}

/** A peer's traffic query, which this node relays to `others`. */
const surveySchema = v.object({
  topic: v.string(),
  subject: v.string(),
  others: v.array(parsedString(parseNodeId)),
})

/** The summed traffic counters, and the nodes that supplied none, each with the reason. */
interface AggregationResult {
  readonly tally: CounterMap
  readonly missing: Map<NodeId, string>
}

/** Collects and sums the traffic counters of all nodes, and relays such queries for peers. */
export class Aggregator {
  readonly #peers: Pick<MonitorGossip, 'self' | 'rpc'>
  readonly #count: (topic: TrafficQuery) => Promise<CounterMap>
  /**
   * A traffic query goes to one node in each group of peers, which relays it to the rest of the
   * group. This index selects that node. It is incremented after a failure, so that the next query
   * uses another relay.
   */
  #relayIndex: number

  /** @param count returns this node's own traffic counters for a query */
  constructor(
    peers: Pick<MonitorGossip, 'self' | 'rpc'>,
    random: Random,
    count: (topic: TrafficQuery) => Promise<CounterMap>,
  ) {
    this.#peers = peers
    this.#count = count
    this.#relayIndex = Math.floor(random.next() * FAN_OUT)
    peers.rpc.define('survey', surveySchema, async ({ others, ...query }) => {
      const found = await this.query(query, [...new Set(others)])
      return { tally: [...found.tally], missing: [...found.missing] }
    })
  }

  /**
   * Sums the traffic counters of this node and the given peers. It never throws: nodes that do not
   * respond are listed in the result's `missing` field.
   */
  async query(topic: TrafficQuery, others: readonly NodeId[]): Promise<AggregationResult> {
    const result: AggregationResult = { tally: new Map(), missing: new Map() }
    const groups = Map.groupBy(others, (_, index) => index % FAN_OUT).values()
    const requests = [...groups].map((group) => this.#queryGroup(topic, group, result))
    try {
      addPeerCounts(result.tally, [...(await this.#count(topic))])
    } catch (error) {
      result.missing.set(this.#peers.self, whyMissing(error))
    }
    await Promise.all(requests)
    return result
  }

  async #queryGroup(
    topic: TrafficQuery,
    group: NodeId[],
    result: AggregationResult,
  ): Promise<void> {
    const relay = group[this.#relayIndex % group.length]
    if (relay === undefined) return
    const others = group.filter((node) => node !== relay)
    try {
      const request = { kind: 'survey', ...topic, others }
      const answer = await this.#peers.rpc.call(relay, request, hopsTo(group.length) * HOP_MS)
      const { tally, missing } = coerceObject(answer)
      addPeerCounts(result.tally, tally)
      for (const [id, reason] of coerceArray(missing).map(coerceArray)) {
        const node = group.find((each) => each === id)
        if (node !== undefined) result.missing.set(node, sanitizeText(reason) ?? '')
      }
    } catch (error) {
      this.#relayIndex++
      result.missing.set(relay, whyMissing(error))
      for (const node of others)
        result.missing.set(node, 'the node that relays the query did not respond')
    }
  }
}

function hopsTo(nodes: number): number {
  return nodes === 0 ? 0 : 1 + hopsTo(Math.ceil((nodes - 1) / FAN_OUT))
}

function whyMissing(thrown: unknown): string {
  const { code, message } = toNavstarError(thrown, 'ask for traffic')
  if (code === 'NOT_READY') return 'it is starting'
  return code === 'NODE_TIMEOUT' ? 'it did not respond in time' : message
}
