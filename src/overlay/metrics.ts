/**
 * The overlay's Prometheus metrics. They are defined once per registry and shared by all
 * subsystems. Gauges are computed at scrape time by callbacks that the subsystems install.
 */
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { ReconcileMetrics } from '../base/reconciler.ts'
import type { NetworkName } from '../model/network.ts'
import type { SubnetUsage } from './subnets/demand.ts'

/**
 * The callbacks that supply gauge values when Prometheus scrapes. Each overlay subsystem sets the
 * callbacks for its own gauges.
 */
interface GaugeSources {
  peers: () => number
  unreachablePeers: () => number
  isEncrypted: () => boolean
  portMaps: () => { readonly mapped: number; readonly refused: number }
  areClaimsConfirmed: () => boolean
  fastPathContainers: () => number
  fastPathPackets: () => Promise<readonly (readonly [path: string, count: number])[]>
  /** Returns the network name and address counts of each of this node's subnets. */
  subnets: () => Iterable<readonly [NetworkName, SubnetUsage]>
}

export interface OverlayMetrics {
  readonly gauges: GaugeSources
  readonly peerProblems: Counter<'code'>
  readonly applySeconds: Histogram
  readonly tunnel: ReconcileMetrics
  readonly policy: ReconcileMetrics
  readonly fastPath: ReconcileMetrics
  readonly leakedAddresses: Counter
  readonly storeFailures: Counter
  readonly lostClaims: Counter
  readonly repairs: Counter<'kind'>
}

const DURATION_BUCKETS = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5]

const defined = new WeakMap<Registry, OverlayMetrics>()

/** Returns the overlay's metrics, registering them on the first call for a registry. */
export function overlayMetrics(registry: Registry): OverlayMetrics {
  const metrics = defined.get(registry) ?? defineMetrics(registry)
  defined.set(registry, metrics)
  return metrics
}

function defineMetrics(registry: Registry): OverlayMetrics {
  const registers = [registry]
  const counter = <L extends string>(name: string, help: string, ...labelNames: L[]) =>
    new Counter({ name: `navstar_overlay_${name}_total`, help, labelNames, registers })
  const seconds = (name: string, help: string) =>
    new Histogram({ name, help, buckets: DURATION_BUCKETS, registers })
  return {
    gauges: defineGauges(registry),
    peerProblems: counter(
      'peer_problems',
      'VTEP records of peers that were ignored wholly or in part, by error code',
      'code',
    ),
    applySeconds: seconds(
      'navstar_overlay_apply_duration_seconds',
      'Time to change the tunnels in the kernel',
    ),
    tunnel: {
      operations: counter(
        'operations',
        'Changes to links, addresses, routes, rules, neighbours and FDB entries, by kind',
        'kind',
      ),
      drifts: counter('drifts', 'External changes to the tunnels that were repaired'),
      failures: counter('failures', 'Failed attempts to program tunnels, by error code', 'code'),
    },
    policy: {
      drifts: counter(
        'policy_drifts',
        'External changes to the nftables table navstar-overlay or a required sysctl that were repaired',
      ),
      failures: counter(
        'policy_failures',
        'Failed attempts to read or program isolation, masquerading or port mappings, by error code',
        'code',
      ),
    },
    fastPath: {
      drifts: counter('fast_path_drifts', 'External changes to the fast path that were repaired'),
      failures: counter(
        'fast_path_failures',
        'Failed attempts to program the fast path, by error code',
        'code',
      ),
    },
    leakedAddresses: counter(
      'addresses_leaked',
      'Attachments that no runtime released, removed because their container or network was gone',
    ),
    storeFailures: counter('claims_failures', 'Failed requests to the allocation store'),
    repairs: counter(
      'repairs',
      'Repairs of state that the allocation store or a local file had lost, by kind: network, claim, address, file',
      'kind',
    ),
    lostClaims: counter(
      'claims_lost',
      'Subnets and VTEP addresses that this node lost to another node',
    ),
  }
}

function defineGauges(registry: Registry): GaugeSources {
  const sources: GaugeSources = {
    peers: () => 0,
    unreachablePeers: () => 0,
    isEncrypted: () => false,
    portMaps: () => ({ mapped: 0, refused: 0 }),
    areClaimsConfirmed: () => false,
    fastPathContainers: () => 0,
    fastPathPackets: async () => [],
    subnets: () => [],
  }
  const gauge = (
    name: string,
    help: string,
    { labels = [], read }: { readonly labels?: string[]; readonly read: () => Iterable<GaugeRow> },
  ) =>
    new Gauge({
      name,
      help,
      labelNames: labels,
      registers: [registry],
      collect() {
        this.reset()
        for (const [values, count] of read()) this.inc(values, count)
      },
    })
  gauge('navstar_overlay_peers', 'Peers to which this node has a tunnel', {
    read: () => [[{}, sources.peers()]],
  })
  gauge(
    'navstar_overlay_unreachable_peers',
    'Peers that respond on the underlay but not through the tunnel',
    { read: () => [[{}, sources.unreachablePeers()]] },
  )
  gauge('navstar_overlay_encrypted', '1 if this node neither sends nor accepts plain VXLAN', {
    read: () => [[{}, Number(sources.isEncrypted())]],
  })
  gauge(
    'navstar_overlay_port_maps',
    'Port mappings by state: mapped (one per host address), or refused because another container has the port',
    { labels: ['state'], read: () => toGaugeRows(sources.portMaps()) },
  )
  gauge(
    'navstar_overlay_claims_confirmed_state',
    '1 while this node may assign new addresses: the store confirmed its claims recently',
    { read: () => [[{}, Number(sources.areClaimsConfirmed())]] },
  )
  gauge('navstar_overlay_subnets', 'Subnets leased to this node, by network', {
    labels: ['network'],
    read: () => [...sources.subnets()].map(([network]) => [{ network }, 1]),
  })
  gauge(
    'navstar_overlay_addresses',
    'Addresses of this node by network and state: used, leaked (the container is gone but the address was not released; also counted as used), resting (in cooldown after release), free',
    {
      labels: ['network', 'state'],
      read: () =>
        [...sources.subnets()].flatMap(([network, usage]) => toGaugeRows(usage, { network })),
    },
  )
  gauge(
    'navstar_overlay_fast_path_containers',
    'Containers whose traffic the eBPF fast path accelerates',
    {
      read: () => [[{}, sources.fastPathContainers()]],
    },
  )
  new Counter({
    name: 'navstar_overlay_fast_path_packets_total',
    help: 'Packets that the fast path forwarded, by path: local, sent_directly, sent_by_vtep, received_directly, received_by_vtep',
    labelNames: ['path'],
    registers: [registry],
    async collect() {
      const counts = await sources.fastPathPackets()
      this.reset()
      for (const [path, count] of counts) this.inc({ path }, count)
    },
  })
  return sources
}

type GaugeRow = readonly [labels: Readonly<Record<string, string>>, count: number]

function toGaugeRows(counts: object, labels: GaugeRow[0] = {}): GaugeRow[] {
  return Object.entries(counts).map(([state, count]) => [{ ...labels, state }, Number(count)])
}
