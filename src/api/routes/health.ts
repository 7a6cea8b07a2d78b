/**
 * Reduces the node status to one verdict per component (ok, warning or critical), for
 * `navstar status`, `navstar check` and external monitoring.
 */
import type { StatusView } from './status.ts'

const WORST_FIRST = ['critical', 'warning', 'ok'] as const

/** The health of one component. Components that are not configured are omitted. */
interface ComponentHealth {
  /**
   * The name of the checked component or condition: `dataplane`, `vips`, `gossip`, `overlay`,
   * `dns`, `docker`, `config`, `api`, `agent` (Mesos agent), `leader` (Mesos leader lookup), `stream`
   * (Mesos master's events), `services` (services file), `state` (state directory), `backends`
   * (their reachability), `clients` (failing connections), `ranges`, `clock` (clock skew), `drift` (kernel changes by other programs) or
   * `tunnel` (VXLAN connectivity).
   */
  readonly name: string
  /**
   * The severity of the component's condition. `critical` means that traffic may fail. `warning`
   * means that the node still works, but possibly with outdated or incomplete data.
   */
  readonly state: (typeof WORST_FIRST)[number]
  readonly message: string
}

/** The response of `/v1/navstar/health`. */
export interface HealthView {
  /** The worst state among the components. */
  readonly state: ComponentHealth['state']
  readonly parts: readonly ComponentHealth[]
}

/**
 * The findings of one component's health check, as one message per severity. The most severe
 * message that is set becomes the result: `critical`, then `warning`, then `ok`.
 */
interface Findings {
  readonly critical?: string | false | undefined
  readonly warning?: string | false | undefined
  readonly ok: string
}

/** The parts that the monitor evaluates over time. Their results are in `StatusView.reported`. */
export const ONLY_IN_SUMMARY = ['backends', 'clients', 'clock', 'drift', 'mtu', 'tunnel']

/**
 * Rates each component of the daemon as ok, warning or critical. A component that is still applying
 * an update counts as ok.
 */
export function evaluateNodeHealth(status: StatusView): HealthView {
  const problems = status.reported ?? []
  const { dataplane, l4lb, vips, mesos, sources, refusedConfig, apiProblem, state } = status
  const range = status.rangeConflicts?.find(({ isExcluded }) => !isExcluded)
  const parts = [
    componentHealth('dataplane', { critical: l4lb.lastError?.message, ok: dataplane.kind }),
    componentHealth('vips', {
      warning:
        status.labelProblem ??
        (vips.problems > 0 && `problems: ${vips.problems}; see navstar services list`),
      ok: `${vips.count} served`,
    }),
    gossipHealth(status),
    overlayHealth(status),
    dnsHealth(status),
    ...[...mesos.sources, ...sources].map(({ source, from, state, problem }) => {
      const warning = state !== 'current' && `${state}: ${problem?.message ?? from}`
      return state === 'absent' ? undefined : componentHealth(source, { warning, ok: from })
    }),
    componentHealth('config', {
      warning: refusedConfig && `the last good one is used: ${refusedConfig.message}`,
      ok: 'in use',
    }),
    apiProblem && componentHealth('api', { warning: apiProblem.message, ok: '' }),
    range && componentHealth('ranges', { warning: range.message, ok: '' }),
    componentHealth('state', { warning: state.problems[0]?.message, ok: state.directory }),
    ...ONLY_IN_SUMMARY.filter((name) => name !== 'tunnel' || status.overlay).map((name) => {
      const warning = problems.find((each) => each.part === name)?.message
      return componentHealth(name, { warning, ok: 'no problem is known' })
    }),
  ].filter((each) => each !== undefined)
  const worst = WORST_FIRST.find((level) => parts.some((each) => each.state === level))
  return { state: worst ?? 'ok', parts }
}

function gossipHealth({ gossip }: StatusView): ComponentHealth | undefined {
  if (gossip.clusterId === undefined) return undefined
  return componentHealth('gossip', {
    critical: gossip.joinProblem
      ? `not joined: ${gossip.joinProblem}`
      : gossip.isIsolated && 'no other node answers',
    warning:
      gossip.problems?.[0]?.message ?? (!gossip.isComplete && (gossip.reason ?? 'still syncing')),
    ok: `cluster ${gossip.clusterId}: ${gossip.members.alive} alive`,
  })
}

/** Overlay problems are only warnings, because they do not interrupt existing connectivity. */
function overlayHealth({ overlay }: StatusView): ComponentHealth | undefined {
  if (overlay === undefined) return undefined
  const ok = `${overlay.networks} networks, tunnels to ${overlay.nodes} nodes`
  return componentHealth('overlay', { warning: overlay.problems[0]?.message, ok })
}

function dnsHealth({
  dns: { addresses, lastError, problems },
}: StatusView): ComponentHealth | undefined {
  if (addresses.length === 0 && lastError === undefined) return undefined
  const listening = addresses.filter(({ state }) => state === 'listening')
  const warning = problems.join('; ')
  return componentHealth('dns', {
    critical: lastError?.message ?? (listening.length === 0 && (warning || 'no address is bound')),
    warning,
    ok: `answered at ${listening.map(({ address }) => address).join(', ')}`,
  })
}

function componentHealth(name: string, { critical, warning, ok }: Findings): ComponentHealth {
  if (critical) return { name, state: 'critical', message: critical }
  if (warning) return { name, state: 'warning', message: warning }
  return { name, state: 'ok', message: ok }
}
