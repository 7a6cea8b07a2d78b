/** Open connections to single backends, of sockets and forwarded ones, and their end. */
import { NavstarError } from '../../../base/error.ts'
import type { Log } from '../../../base/log.ts'
import type { BpfEntries, BpfMap } from '../../../kernel/bpf.ts'
import type { SocketTarget } from '../../../kernel/sockets.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import type { Protocol } from '../../../model/port.ts'
import {
  type Service,
  type ServiceKey,
  serviceKeyOf,
  takesConnections,
} from '../../../model/vip.ts'
import type { ServiceMember } from '../../plane.ts'
import { ForwardedFlows } from './forwarded-flows.ts'
import { type OpenSockets, openSockets } from './open-sockets.ts'
import type { EbpfKernel } from './plane.ts'

/**
 * The programs choose when a socket connects; a socket that is connected stays with its backend. One of UDP is
 * connected to its VIP anew, as many owners never look at errors; one of TCP gets `ECONNABORTED`. Only sockets that
 * the programs sent there through this very VIP are meant.
 */
export class Connections {
  readonly #kernel: EbpfKernel
  readonly #log: Log
  readonly #serviceAt: (key: ServiceKey) => Service | undefined

  /** @param serviceAt a service as it is served, as far as that is known */
  constructor(kernel: EbpfKernel, log: Log, serviceAt: (key: ServiceKey) => Service | undefined) {
    this.#kernel = kernel
    this.#log = log
    this.#serviceAt = serviceAt
  }

  /** Those of the members that a connection of TCP is open to. */
  async connected(members: readonly ServiceMember[]): Promise<readonly ServiceMember[]> {
    const counts = this.#canEnd() ? await this.#look().sockets.count(members) : []
    return members.filter((_, index) => counts[index])
  }

  /** How many are open to each. Not by `measures`, which begin anew when a backend leaves and comes back. */
  async count(members: readonly ServiceMember[]): Promise<readonly number[]> {
    if (this.#kernel.abilities.seesConnections) return this.#look().sockets.count(members)
    const cause = 'this kernel does not show them to plane ebpf'
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'count open connections', cause })
  }

  /** Ends all to these members. */
  async end(members: readonly ServiceMember[], look: Look = this.#look()): Promise<void> {
    if (!this.#canEnd()) return
    const { sockets, forwarded } = look
    for (const protocol of ['udp', 'tcp'] as const) {
      const own = members.filter(({ key }) => key.startsWith(protocol))
      if (own.length === 0) continue
      await forwarded?.end(protocol, own)
      const targets = await sockets.targetsOf(protocol, own)
      // At once after the reading: a socket may mean another VIP by the same backend soon.
      if (protocol === 'udp') await sockets.forgetFlows(own)
      if (targets.length > 0) await this.#destroy(protocol, targets)
    }
    const kept = members.filter(({ key }) => {
      const service = this.#serviceAt(key)
      return service === undefined || service.options?.affinitySeconds !== undefined
    })
    if (kept.length > 0) await sockets.forgetClients(kept)
  }

  /** Ends those that lead past the backends of these services. */
  async endStrays(services: readonly Service[]): Promise<void> {
    if (!this.#canEnd()) return
    const look = this.#look()
    const byKey = new Map(services.map((each) => [serviceKeyOf(each), each]))
    const strays: ServiceMember[] = []
    for (const protocol of new Set(services.map((each) => each.protocol))) {
      const members = await look.sockets.members(protocol)
      const forwarded = (await look.forwarded?.members(protocol)) ?? []
      const isStray = ({ key, backend }: ServiceMember) =>
        byKey.get(key)?.backends.every((each) => !isSameEndpoint(each, backend)) === true
      strays.push(...[...members, ...forwarded].filter(isStray))
    }
    // Who connected before there was a VIP has it for its backend.
    const taking = services.filter((each) => each.protocol === 'udp' && takesConnections(each))
    strays.push(...taking.map((each) => ({ key: serviceKeyOf(each), backend: each })))
    if (strays.length > 0) await this.end(strays, look)
  }

  /** Each map is read when it is first needed, and once: they may be large. */
  #look(): Look {
    const { maps, forwarding } = this.#kernel
    const [connections, origins] = [readOnce(maps.connections), readOnce(maps.origins)]
    return {
      sockets: openSockets({ ...maps, connections, origins }),
      forwarded:
        typeof forwarding === 'object'
          ? new ForwardedFlows(readOnce(forwarding.tracked))
          : undefined,
    }
  }

  #canEnd(): boolean {
    return this.#kernel.abilities.endsSockets && this.#kernel.isReadOnly !== true
  }

  async #destroy(protocol: Protocol, targets: readonly SocketTarget[]): Promise<void> {
    const { reconnected, destroyed } = await this.#kernel.destroySockets(protocol, targets)
    if (reconnected + destroyed === 0) return
    const fields = { protocol, reconnected, destroyed }
    this.#log.info('sockets of backends that left are ended', fields)
  }
}

/** What the maps have at one moment. */
interface Look {
  readonly sockets: OpenSockets
  readonly forwarded: ForwardedFlows | undefined
}

function readOnce(map: BpfMap): BpfMap {
  let reading: Promise<BpfEntries> | undefined
  return {
    dump: () => (reading ??= map.dump()),
    update: (keys, values) => map.update(keys, values),
    delete: (keys) => map.delete(keys),
    audit: () => map.audit(),
    close: () => map.close(),
  }
}
