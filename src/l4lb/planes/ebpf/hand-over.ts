/** UDP flows that a retired `ebpf` plane still sends to a backend: no other plane sees them. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { type BpfMap, openPinnedMap } from '../../../kernel/bpf.ts'
import { canDestroySockets, destroySockets } from '../../../kernel/sockets.ts'
import { isSameEndpoint } from '../../../model/endpoint.ts'
import { parseServiceKey, type Service, serviceKeyOf } from '../../../model/vip.ts'
import type { ServiceMember } from '../../plane.ts'
import { ForwardedFlows } from './forwarded-flows.ts'
import { type EbpfPlaces, LAYOUT_VERSION } from './kernel.ts'
import { openSockets } from './open-sockets.ts'

/**
 * Connects sockets to their VIP again and forgets forwarded flows: the plane that serves gets their next datagram.
 *
 * @param kept flows to the backends of these services stay
 */
export async function handOverFlows(
  { cgroup, pinDirectory }: EbpfPlaces,
  kept: Iterable<Service>,
): Promise<void> {
  const services = new Map([...kept].map((each) => [serviceKeyOf(each), each]))
  const isStray = ({ key, backend }: ServiceMember) =>
    [parseServiceKey(key), ...(services.get(key)?.backends ?? [])].every(
      (each) => !isSameEndpoint(each, backend),
    )
  const maps: (BpfMap | undefined)[] = []
  try {
    for (const name of ['tracked', 'origins', 'flows', 'affinities', 'connections']) {
      const pin = join(pinDirectory, LAYOUT_VERSION, name)
      maps.push(existsSync(pin) ? await openPinnedMap(pin) : undefined)
    }
    const [tracked, origins, flows, affinities, connections] = maps
    const forwarded = tracked && new ForwardedFlows(tracked)
    await forwarded?.end('udp', (await forwarded.members('udp')).filter(isStray))
    if (!(origins && flows && affinities && connections)) return
    const sockets = openSockets({ origins, flows, affinities, connections })
    const targets = await sockets.targetsOf('udp', (await sockets.members('udp')).filter(isStray))
    if (targets.length > 0 && (await canDestroySockets()))
      await destroySockets(cgroup, 'udp', targets)
  } finally {
    for (const map of maps) map?.close()
  }
}
