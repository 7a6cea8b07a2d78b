/**
 * Repeats, from daemon to daemon, the resets that a silent host has missed. Without them, a server that
 * was only cut off would keep the sessions that the reaper has ended, and with them their locks.
 */
import * as v from 'valibot'
import { Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { runLoop } from '../base/health.ts'
import { countSchema, parsedString } from '../base/schema.ts'
import type { Table } from '../base/table.ts'
import { type ConntrackTuple, formatTuple } from '../kernel/conntrack.ts'
import { type Cidr, cidrContains } from '../model/cidr.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import type { Member, NodeId, Rpc } from '../model/node.ts'
import { reverseTuple, type TrackedConnection } from './connections.ts'

export interface ResetInputs {
  readonly members: Table<NodeId, Member>
  readonly rpc: Rpc
  /** Returns the subnets, the VTEP addresses and the node IP of a node. */
  readonly prefixesOf: (node: NodeId) => readonly Cidr[]
  readonly listIdle: (minIdleMs: number) => Promise<readonly TrackedConnection[]>
  readonly abort: (connections: readonly TrackedConnection[]) => Promise<number>
}

interface Reset {
  readonly node: NodeId
  readonly atMs: number
  /** From this host to the node. */
  readonly tuples: readonly ConntrackTuple[]
}

const endpointSchema = v.object({ address: parsedString(parseIp), port: countSchema })
const requestSchema = v.object({
  ageMs: countSchema,
  tuples: v.array(v.object({ source: endpointSchema, destination: endpointSchema })),
})

const RETRY_MS = 3000
const TIMEOUT_MS = 10_000
const MAX_AGE_MS = 86_400_000

type Context = Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope'>

export class ResetRelay {
  readonly #ctx: Context
  readonly #inputs: ResetInputs
  readonly #pending = new Set<Reset>()
  readonly #wakeup = new Wakeup()

  /** Runs until the scope closes. */
  constructor(ctx: Context, inputs: ResetInputs) {
    this.#ctx = ctx
    this.#inputs = inputs
    inputs.rpc.define('reset', requestSchema, (request, { node }) => this.#receive(node, request))
    const pause = async (signal: AbortSignal) => {
      if (this.#pending.size === 0) await this.#wakeup.wait({ signal })
      await ctx.clock.sleep(RETRY_MS, { signal })
    }
    runLoop(ctx, { code: 'CONNECTION_CHECK_FAILED', subject: 'resets', pause }, () =>
      Promise.all([...this.#pending].map((reset) => this.#send(reset))),
    )
  }

  /** Runs `terminate`, and later tells the peer's node which connections to that address it has closed. */
  async relay(peer: Ip, terminate: () => Promise<void>): Promise<void> {
    const { members, listIdle } = this.#inputs
    const node = [...members.snapshot.rows.values()].find(
      ({ id, isSelf, state }) => !isSelf && state !== 'left' && this.#owns(id, peer),
    )?.id
    if (node === undefined) return terminate()
    const before = (await listIdle(0)).filter(({ inbound }) => inbound.source.address === peer)
    await terminate()
    const atMs = this.#ctx.clock.nowMs()
    const open = new Set((await listIdle(0)).map(({ cookie }) => cookie))
    const closed = before.filter(({ cookie }) => !open.has(cookie))
    if (closed.length === 0) return
    this.#pending.add({ node, atMs, tuples: closed.map(({ inbound }) => reverseTuple(inbound)) })
    this.#wakeup.wake()
  }

  #owns(node: NodeId, address: Ip): boolean {
    return this.#inputs.prefixesOf(node).some((prefix) => cidrContains(prefix, address))
  }

  async #send(reset: Reset): Promise<void> {
    const { node, atMs, tuples } = reset
    const ageMs = Math.floor(this.#ctx.clock.nowMs() - atMs)
    const state = this.#inputs.members.snapshot.rows.get(node)?.state ?? 'left'
    const finish = () => this.#pending.delete(reset)
    if (state === 'left' || ageMs > MAX_AGE_MS) finish()
    // Gossip reports a node that does not answer.
    else if (state === 'alive')
      await this.#inputs.rpc
        .call(node, { kind: 'reset', ageMs, tuples }, TIMEOUT_MS)
        .then(finish, () => undefined)
  }

  /** A node may end only its own connections. The age spares a newer one with the same tuple. */
  async #receive(
    node: NodeId,
    { ageMs, tuples }: v.InferOutput<typeof requestSchema>,
  ): Promise<number> {
    const keys = new Set(
      tuples.filter(({ source }) => this.#owns(node, source.address)).map(formatTuple),
    )
    const idle = await this.#inputs.listIdle(Math.min(ageMs, MAX_AGE_MS))
    const connections = await this.#inputs.abort(
      idle.filter(({ inbound }) => keys.has(formatTuple(inbound))),
    )
    if (connections > 0) this.#ctx.log.info('aborted half-open connections', { node, connections })
    return connections
  }
}
