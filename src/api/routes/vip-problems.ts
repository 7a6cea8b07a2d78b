/**
 * Summarises why a node does not serve some VIPs as their tasks ask: conflicts of names, addresses or
 * options, forbidden addresses, exceeded quotas and services that the kernel rejects. The summary is
 * gossiped, so that `navstar status --cluster` shows it on every node.
 */
import type { DaemonComponents } from '../components.ts'
import { listVipProblems } from './vips.ts'

/** Returns undefined if there is no problem, apart from those that have a finding of their own. */
export function describeVipProblem({
  l4lb,
  zones,
}: Pick<DaemonComponents, 'l4lb' | 'zones'>): string | undefined {
  const reported = new Set([...l4lb.labelErrors(), ...(l4lb.dataplane.problems?.() ?? [])])
  const errors = listVipProblems({ l4lb, zones }).filter(
    (error) => !reported.has(error) && error.code !== 'CLUSTER_ISOLATED',
  )
  // Sorting makes nodes with the same problems gossip the same text, which most can then omit.
  const [first, ...rest] = [
    ...l4lb.balancer.describeRejectedServices().toSorted(),
    ...errors.map(({ message }) => message).sort(),
  ]
  return rest.length === 0 ? first : `${rest.length + 1} problems, such as: ${first}`
}

/**
 * Returns a function like {@link describeVipProblem} for periodic use. The search visits every
 * service and DNS name, so it is skipped while there is no problem and none of its inputs changes.
 */
export function createVipProblemReader(components: DaemonComponents): () => string | undefined {
  const { l4lb, discovery, gossip } = components
  let last = { version: '', isSettled: false }
  return () => {
    const tables = [gossip.records, discovery.tasks, l4lb.backends, l4lb.services]
    const revisions = tables.map(({ snapshot }) => snapshot.revision)
    const version = [...revisions, l4lb.dataplane.kind, l4lb.balancer.status().failures].join()
    if (version === last.version && last.isSettled) return undefined
    const problem = describeVipProblem(components)
    // The zones follow their inputs with a delay, so one more search follows each change.
    last = { version, isSettled: version === last.version && problem === undefined }
    return problem
  }
}
