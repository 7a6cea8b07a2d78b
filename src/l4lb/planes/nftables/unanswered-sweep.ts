/**
 * Conntrack keeps a connection that got no answer for two minutes. Until then each SYN from the same port goes to the
 * same backend, whatever the rules say: the one that is sent again, and that of a later connection.
 *
 * **Source:** `net/netfilter/nf_conntrack_proto_tcp.c` (state `SYN_SENT`)
 */
import type { Conntrack, ConntrackFlow } from '../../../kernel/conntrack.ts'
import { parseEndpoint } from '../../../model/endpoint.ts'
import { formatEndpoint, type Service, type ServiceKey } from '../../../model/vip.ts'
import type { WaitingConnections } from '../waiting-connections.ts'

/** Connections through a VIP that wait for a backend, e.g. `10.0.0.1:8080`, which takes no new ones. */
interface Unanswered {
  readonly key: ServiceKey
  readonly endpoint: string
  readonly flow: ConntrackFlow
  readonly count: number
}

/** Deletes the unanswered connections to backends that take no new ones, so that their next SYN gets another backend. */
export class UnansweredSweep {
  readonly #conntrack: Pick<Conntrack, 'deleteUnanswered'>
  readonly #serviceAt: (key: ServiceKey) => Service | undefined
  /** What was found last time. Only that is deleted: the answer to a younger SYN may be on its way. */
  #found = new Map<string, Unanswered>()
  readonly #swept = new Map<ServiceKey, Map<string, number>>()

  constructor(
    conntrack: Pick<Conntrack, 'deleteUnanswered'>,
    serviceAt: (key: ServiceKey) => Service | undefined,
  ) {
    this.#conntrack = conntrack
    this.#serviceAt = serviceAt
  }

  /** How many connections to each backend were deleted since the plane opened. One that left is forgotten at the next sweep. */
  get swept(): WaitingConnections {
    return this.#swept
  }

  /** Called with each reading. @throws NavstarError `KERNEL_OPERATION_FAILED` */
  async follow(waiting: WaitingConnections): Promise<void> {
    const before = this.#found
    this.#found = new Map()
    const due: Unanswered[] = []
    for (const each of this.#avoidedAmong(waiting)) {
      const name = `${each.key} ${each.endpoint}`
      if (before.has(name)) due.push(each)
      else this.#found.set(name, each)
    }
    if (due.length === 0) return
    await this.#conntrack.deleteUnanswered(due.map(({ flow }) => flow))
    for (const { key, endpoint, count } of due) {
      const counts = this.#swept.get(key) ?? new Map<string, number>()
      this.#swept.set(key, counts.set(endpoint, (counts.get(endpoint) ?? 0) + count))
    }
    this.#forgetLeavers()
  }

  *#avoidedAmong(waiting: WaitingConnections): Generator<Unanswered> {
    for (const [key, counts] of waiting) {
      const service = this.#serviceAt(key)
      if (service === undefined) continue // somebody else translated it
      const originalDestination = { address: service.address, port: service.port }
      const active = new Set(
        service.backends.filter(({ weight }) => weight > 0).map(formatEndpoint),
      )
      for (const [endpoint, count] of counts) {
        const replySource = active.has(endpoint) ? undefined : parseEndpoint(endpoint)
        if (replySource === undefined) continue
        yield { key, endpoint, count, flow: { protocol: 'tcp', originalDestination, replySource } }
      }
    }
  }

  #forgetLeavers(): void {
    for (const [key, counts] of this.#swept) {
      const members = new Set(this.#serviceAt(key)?.backends.map(formatEndpoint))
      for (const endpoint of counts.keys()) if (!members.has(endpoint)) counts.delete(endpoint)
      if (counts.size === 0) this.#swept.delete(key)
    }
  }
}
