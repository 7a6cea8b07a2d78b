/** The route that reports which dataplane serves VIPs, and which others work on this host. */
import type { StartupChoice } from '../../l4lb/l4lb.ts'

/** The response of `/v1/navstar/dataplane`. */
export interface DataplaneView {
  /** The dataplane that serves VIPs: `ebpf`, `nftables` or `ipvs`. */
  readonly kind: string
  /** Why it was chosen. */
  readonly reason: string
  /** All dataplanes as the daemon probed them at its start, in order of preference. */
  readonly dataplanes: readonly {
    readonly kind: string
    /** `serves` for the chosen dataplane, and `usable` or `unusable` for the others. */
    readonly state: string
    /** A description of the dataplane, or the reason why it is unusable. */
    readonly reason: string
  }[]
}

export function describeDataplane({
  choice,
  probes,
}: Pick<StartupChoice, 'choice' | 'probes'>): DataplaneView {
  const dataplanes = probes.map(({ kind, isUsable, reason }) => {
    if (kind === choice.kind) return { kind, state: 'serves', reason }
    return { kind, state: isUsable ? 'usable' : 'unusable', reason }
  })
  return { kind: choice.kind, reason: choice.selectionReason, dataplanes }
}
