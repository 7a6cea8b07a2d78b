/** Lets the monitor ping peers on the path that tasks use: the tunnel if there is one, or else the underlay. */

import type { Table } from '../../base/table.ts'
import { createPing } from '../../kernel/path-mtu.ts'
import { sendProbe } from '../../kernel/probe.ts'
import { parseIp } from '../../model/ip.ts'
import type { Network, NetworkName, Vtep } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { PathProbes } from '../inputs.ts'

const TIMEOUT_MS = 400
/** The largest IP packet. The MTU of the loopback interface is larger. */
const MAX_PACKET_BYTES = 65_535
const DISCARD_PORT = 9

/** The overlay, if this node has one. */
export interface Tunnels {
  readonly networks: Table<NetworkName, Network>
  readonly vteps: Table<NodeId, Vtep>
}

export function toPathProbes(topology: Tunnels | undefined): PathProbes {
  return {
    async find(node, host) {
      const networks = [...(topology?.networks.snapshot.rows.values() ?? [])]
      const vtep = networks.length > 0 ? topology?.vteps.snapshot.rows.get(node) : undefined
      const address = vtep?.address ?? parseIp(host)
      if (address === undefined) return undefined
      const route = { address, port: DISCARD_PORT, timeoutMs: TIMEOUT_MS }
      const { packetBytes } = await sendProbe(undefined, { kind: 'route', ...route })
      if (packetBytes === undefined) return undefined
      // An operator works around a narrow path by lowering the MTU of the networks.
      const limits = vtep ? networks.map(({ mtu = MAX_PACKET_BYTES }) => mtu) : [MAX_PACKET_BYTES]
      return { address, packetBytes: Math.min(packetBytes, Math.max(...limits)) }
    },
    ping: (address, packetBytes) => createPing(sendProbe, address)(packetBytes),
  }
}
