/**
 * The route behind `navstar host plan`. It compares the daemon's desired state with the state of the
 * kernel and of `navstar-dns`, and lists the operations that would remove the difference. It
 * changes nothing, and on a healthy node the list is empty.
 */

import type { UserFacingError } from '../../base/errors.ts'
import { formatDesiredRuleset } from '../../kernel/namespace.ts'
import { dryRunServices } from '../../l4lb/l4lb.ts'
import type { Components } from '../components.ts'
import { listOverlayErrors } from './networks.ts'
import { listVipProblems } from './vips.ts'

/**
 * The output of `navstar host plan`: the desired load balancer state, and the operations that would
 * bring the kernel and `navstar-dns` up to date, as lines of text.
 */
export interface KernelPlan {
  readonly dataplane: { readonly kind: string; readonly reason: string }
  /** The nftables tables as a script for `nft -f`, without set elements. */
  readonly ruleset: string
  readonly desired: readonly string[]
  readonly operations: readonly string[]
  readonly problems: readonly string[]
}

type PlanInputs = Pick<
  Components,
  'config' | 'discovery' | 'l4lb' | 'overlay' | 'dns' | 'zones' | 'health'
>

export async function planKernel(components: PlanInputs): Promise<KernelPlan> {
  const { config, discovery, l4lb, overlay, dns, zones, health } = components
  const { kind, reason } = l4lb.selection.choice
  const services = new Map(l4lb.services.snapshot.rows)
  const plan = await dryRunServices(kind, {
    options: config.l4lb,
    nodeIp: discovery.nodeIp,
    services,
  })
  const problems = [...listVipProblems({ l4lb, zones }), ...(await listOverlayErrors(health))]
  const tunnels = (await overlay?.tunnel.preview()) ?? []
  const operations = [...plan.operations, ...tunnels, ...(await dns.preview())]
  return {
    dataplane: { kind, reason },
    ruleset: formatDesiredRuleset(),
    ...plan,
    operations,
    problems: problems.map(formatCodedError),
  }
}

export function formatCodedError({ code, message }: UserFacingError): string {
  return `${code}: ${message}`
}
