import { silentLog as log } from '../../src/base/log.ts'
import { Table } from '../../src/base/table.ts'
import { RpcEndpoint } from '../../src/gossip/rpc.ts'
import type { NodeId, Rpc } from '../../src/model/node.ts'
import { tickClock as clock } from '../tick-clock.ts'

/** Returns the real RPC of a node without a network. `callPeer` answers for all other nodes. */
export function localRpc(self: NodeId, callPeer?: Rpc['call']): Rpc {
  const rpc = new RpcEndpoint({ clock, log }, { self, members: new Table(), send: () => undefined })
  return {
    define: rpc.define,
    call: (node, ...rest) =>
      node === self || !callPeer ? rpc.call(node, ...rest) : callPeer(node, ...rest),
  }
}
