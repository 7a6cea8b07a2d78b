/**
 * Routes that report which dataplanes (eBPF, nftables, IPVS) work on this host and which one is
 * active, and that switch between them at run time.
 */

import * as v from 'valibot'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { TtlCache } from '../../base/ttl-cache.ts'
import type { DaemonConfig } from '../../config/config.ts'
import {
  DATAPLANE_ORDER,
  type DataplaneChoice,
  type DataplaneKind,
  type DataplaneSwitcher,
  describeDataplanes,
  probeDataplanes,
} from '../../l4lb/l4lb.ts'
import type { ApiRoutes } from '../route.ts'

/** The response of `/v1/navstar/dataplane`. */
export interface DataplaneView {
  /** The dataplane that handles new VIP connections: `ebpf`, `nftables` or `ipvs`. */
  readonly kind: string
  /**
   * Explains why the active dataplane was selected. If the operator had requested a different one,
   * the text also explains why that request was ignored.
   */
  readonly reason: string
  /** All dataplanes, in order of preference. */
  readonly dataplanes: readonly {
    readonly kind: string
    /**
     * `serves` if this is the active dataplane. Otherwise `usable` if it would work on this host,
     * or `unusable` if it would not.
     */
    readonly state: string
    /**
     * Set for a previously active dataplane that is draining: it takes no new connections, but
     * still carries established ones.
     */
    readonly isRetired?: true
    /** A description of the dataplane, or the reason why it is unusable. */
    readonly reason: string
    /** The features that the dataplane does not support on this host. */
    readonly unsupported: readonly string[]
  }[]
}

/**
 * How long a test of the kernel's support is reused. Each test commits an nftables transaction,
 * which makes any concurrent read of the rule set start again. A client that polls the API could
 * otherwise keep the daemon from ever reading its own table.
 */
const PROBE_TTL_MS = 5_000

/**
 * Returns the routes that list the dataplanes and switch to a different one. The body of a switch
 * request is, for example, `{ "kind": "nftables" }`.
 */
export function dataplaneRoutes(
  clock: Clock,
  { l4lb }: DaemonConfig,
  dataplaneSwitch: DataplaneSwitcher,
): ApiRoutes {
  const cache = new TtlCache<ReturnType<typeof probeDataplanes>>(clock)
  const probe = () => cache.get('probes', PROBE_TTL_MS, () => probeDataplanes(l4lb))
  return {
    '/v1/navstar/dataplane': async () => describeDataplane(l4lb, await probe(), dataplaneSwitch),
    'POST /v1/navstar/dataplane/switch': (_query, body) =>
      dataplaneSwitch.switchTo(parseSwitchRequest(body)),
  }
}

/**
 * Builds the API response that lists all dataplanes and whether each works on this host. `inUse`
 * names the active dataplane, and previous ones that still carry established connections.
 */
export async function describeDataplane(
  options: DaemonConfig['l4lb'],
  probes: Parameters<typeof describeDataplanes>[0],
  inUse: { readonly choice: DataplaneChoice; readonly retired: readonly DataplaneKind[] },
): Promise<DataplaneView> {
  const { choice, retired } = inUse
  const dataplanes = await describeDataplanes(probes, { options, nodeIp: () => undefined })
  return {
    kind: choice.kind,
    reason: [choice.selectionReason, choice.note].filter(Boolean).join('; '),
    dataplanes: dataplanes.map(({ kind, isUsable, reason, unsupported }) => ({
      kind,
      state: kind === choice.kind ? 'serves' : isUsable ? 'usable' : 'unusable',
      ...(retired.includes(kind) && { isRetired: true }),
      reason,
      unsupported,
    })),
  }
}

const switchRequestSchema = v.fallback(v.object({ kind: v.optional(v.unknown()) }), {})

function parseSwitchRequest(body: unknown): 'auto' | DataplaneKind {
  const { kind } = v.parse(switchRequestSchema, body)
  const requested = (['auto', ...DATAPLANE_ORDER] as const).find((each) => each === kind)
  if (requested !== undefined) return requested
  const attempt = `switch to dataplane '${String(kind).slice(0, 40)}'`
  const cause = `expected one of auto, ${DATAPLANE_ORDER.join(', ')}`
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
}
