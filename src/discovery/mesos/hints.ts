/**
 * Delivers the Mesos master's events about an agent to the node that polls that agent.
 *
 * Only nodes started with `--masters` receive the master's event stream. They look up the agent's node in
 * the gossip records and send it a hint: a message that makes it poll its agent immediately.
 * Duplicate hints are harmless, and a lost hint only delays the update until the next regular poll.
 */

import type { DaemonContext } from '../../base/context.ts'
import type { Table } from '../../base/table.ts'
import type { NodeId } from '../../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../../model/record.ts'
import { indexByAgentId } from './agent/agent-ids.ts'
import type { AgentEvent } from './master/events.ts'
import type { LocalAgent, MasterWatcher } from './mesos.ts'

/** The poller of the local Mesos agent, and the Mesos master's event stream. */
interface MesosEvents {
  readonly masters: MasterWatcher | undefined
  readonly onAgentEvent: (listener: (event: AgentEvent) => void) => void
  readonly mesos: Pick<LocalAgent, 'pollSoon' | 'agentGone'>
}

interface Gossip {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, ClusterRecord>
  hint(node: NodeId): void
  agentGone(node: NodeId, agent: string): void
  onHint(listener: () => void): () => void
  onAgentGone(listener: (agent: string, from: NodeId) => void): () => void
}

/**
 * Forwards each Mesos master event about an agent to the node that runs that agent. When this node
 * receives such a notification, it polls its own Mesos agent immediately.
 */
export function forwardHints(
  { scope }: Pick<DaemonContext, 'scope'>,
  { mesos, masters, onAgentEvent }: MesosEvents,
  gossip: Gossip,
): void {
  scope.defer(gossip.onHint(() => mesos.pollSoon()))
  scope.defer(gossip.onAgentGone((agent, from) => mesos.agentGone({ agent, by: `node ${from}` })))
  if (masters === undefined) return
  const findNodes = indexByAgentId(gossip.records, scope)
  onAgentEvent(({ agentId: agent, isGone }) => {
    for (const node of findNodes(agent)) {
      if (node === gossip.self) {
        if (isGone) mesos.agentGone({ agent, by: 'the leading master' })
        else mesos.pollSoon()
      } else if (isGone) gossip.agentGone(node, agent)
      else gossip.hint(node)
    }
  })
}
