/**
 * Sends one request to many nodes directly, for answers that cannot be summed on the way. The number
 * of nodes is limited, so the caller lists the most relevant ones first.
 */
import { toNavstarError } from '../base/errors.ts'
import type { MissingNode } from '../model/cluster-view.ts'
import type { NodeId, RpcRequest } from '../model/node.ts'
import type { ClusterMonitor } from './collector.ts'

const MAX_NODES = 256
const MAX_IN_FLIGHT = 32

interface Survey {
  readonly request: RpcRequest
  /** Receives each node's unvalidated answer. If it throws, the node counts as missing. */
  readonly onAnswer: (node: NodeId, answer: unknown) => void
  /** Once this returns true, no further nodes are asked. */
  readonly isDone?: () => boolean
}

/** Asks the nodes in order. It never throws, and returns the nodes that gave no answer. */
export async function askNodes(
  monitor: Pick<ClusterMonitor, 'call' | 'inventory'>,
  nodes: readonly NodeId[],
  { request, onAnswer, isDone }: Survey,
): Promise<MissingNode[]> {
  const missing: MissingNode[] = []
  const addMissing = (node: NodeId, reason: string) =>
    missing.push({ host: monitor.inventory.hostOf(node), reason })
  const queue = nodes.slice(0, MAX_NODES).values()
  const askQueued = async (): Promise<void> => {
    for (const node of queue) {
      if (isDone?.()) return
      try {
        onAnswer(node, await monitor.call(node, request))
      } catch (error) {
        addMissing(node, describeFailure(error))
      }
    }
  }
  await Promise.all(Array.from({ length: MAX_IN_FLIGHT }, askQueued))
  for (const node of nodes.slice(MAX_NODES))
    addMissing(node, `only ${MAX_NODES} nodes are asked; narrow the search`)
  return missing
}

function describeFailure(thrown: unknown): string {
  const { code, cause } = toNavstarError(thrown, 'ask a node')
  if (code === 'ADMIN_NOT_FOUND') return 'it runs an older navstar'
  if (code === 'NOT_READY') return 'it is starting, or runs an older navstar'
  if (code !== 'NODE_TIMEOUT') return 'its answer is invalid'
  return typeof cause === 'string' ? cause : 'it did not respond in time'
}
