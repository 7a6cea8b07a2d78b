/**
 * Delivers the Mesos master's events about an agent to the node that polls that agent.
 *
 * Only nodes started with `--masters` receive the master's event stream. They look up the agent's node in
 * the gossip records and send it a hint: a message that makes it poll its agent immediately.
 * Duplicate hints are harmless, and a lost hint only delays the update until the next regular poll.
 */
import type { DaemonContext } from '../base/context.ts'
import {
  indexNodesByMesosAgentId,
  type LocalMesosAgent,
  type ServiceDiscoveryComponent,
} from '../discovery/discovery.ts'
import type { Gossip } from '../gossip/gossip.ts'

/** The poller of the local Mesos agent, and the Mesos master's event stream. */
interface MesosEvents extends Pick<ServiceDiscoveryComponent, 'masters' | 'onAgentEvent'> {
  readonly mesos: Pick<LocalMesosAgent, 'pollSoon' | 'agentGone'>
}

/**
 * Forwards each Mesos master event about an agent to the node that runs that agent. When this node
 * receives such a notification, it polls its own Mesos agent immediately.
 */
export function forwardMesosAgentEvents(
  { scope }: Pick<DaemonContext, 'scope'>,
  { mesos, masters, onAgentEvent }: MesosEvents,
  gossip: Pick<Gossip, 'self' | 'records' | 'hint' | 'agentGone' | 'onHint' | 'onAgentGone'>,
): void {
  scope.defer(gossip.onHint(() => mesos.pollSoon()))
  scope.defer(gossip.onAgentGone((agent, from) => mesos.agentGone({ agent, by: `node ${from}` })))
  if (masters === undefined) return
  const findNodes = indexNodesByMesosAgentId(gossip.records, scope)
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
