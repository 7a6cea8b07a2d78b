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

/** Deletes the unanswered connections to backends that take no new ones, so that their next SYN gets another backend. */
export class UnansweredSweep {
  readonly #conntrack: Pick<Conntrack, 'deleteUnanswered'>
  readonly #serviceAt: (key: ServiceKey) => Service | undefined
  /** What was found last time. Only that is deleted: the answer to a younger SYN may be on its way. */
  #found = new Map<string, ConntrackFlow>()

  constructor(
    conntrack: Pick<Conntrack, 'deleteUnanswered'>,
    serviceAt: (key: ServiceKey) => Service | undefined,
  ) {
    this.#conntrack = conntrack
    this.#serviceAt = serviceAt
  }

  /** Called with each reading. @throws NavstarError `KERNEL_OPERATION_FAILED` */
  async follow(waiting: WaitingConnections): Promise<void> {
    const before = this.#found
    this.#found = new Map(this.#avoidedAmong(waiting))
    const due = [...this.#found].filter(([name]) => before.has(name))
    for (const [name] of due) this.#found.delete(name) // a failure must not spoil every reading
    if (due.length > 0) await this.#conntrack.deleteUnanswered(due.map(([, flow]) => flow))
  }

  *#avoidedAmong(waiting: WaitingConnections): Generator<readonly [string, ConntrackFlow]> {
    for (const [key, counts] of waiting) {
      const service = this.#serviceAt(key)
      if (service === undefined) continue // somebody else translated it
      const originalDestination = { address: service.address, port: service.port }
      const active = new Set(
        service.backends.filter(({ weight }) => weight > 0).map(formatEndpoint),
      )
      for (const endpoint of counts.keys()) {
        const replySource = active.has(endpoint) ? undefined : parseEndpoint(endpoint)
        if (replySource)
          yield [`${key} ${endpoint}`, { protocol: 'tcp', originalDestination, replySource }]
      }
    }
  }
}
