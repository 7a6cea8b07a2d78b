/**
 * Encrypts the VXLAN traffic of encrypted networks with the kernel's IPsec (ESP). There is no IKE:
 * each node publishes X25519 public keys by gossip, and each pair of nodes derives its secrets from
 * these and the cluster key. This file connects the gossip tables to the reconciler that maintains
 * the security associations (SAs) and security policies (SPs).
 * `docs/design/adr/0012-encryption.md` explains the design.
 */
import { pollUntil } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import {
  type AuditSchedule,
  createReconciler,
  type Reconciler,
  type ReconcileStatus,
} from '../../base/reconciler.ts'
import { syncRows, Table } from '../../base/table.ts'
import type { IpsecXfrmApi, XfrmOperation } from '../../kernel/xfrm.ts'
import type { Network, NetworkName } from '../../model/network.ts'
import type { SubkeyDeriver } from '../../model/node.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { OverlayContext, OverlayTables } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import type { PeerGossip } from '../peers/conflicts.ts'
import { ENCRYPTED_VXLAN } from '../vxlan/devices.ts'
import type { IpsecEndpoint } from './keys.ts'
import {
  encodeKeyAdvertisement,
  type IpsecKeyAdvertisement,
  KEY_ADVERTISEMENT_VERSION,
  vtepAddressToSpiSenderBits,
} from './keys.ts'
import { IpsecPeers } from './peers.ts'
import { IpsecReadiness, type IpsecRekeyDelays, IpsecSync } from './sync.ts'

/**
 * The cluster members, their gossip records with IPsec public keys, and the pre-shared cluster
 * keys.
 */
export interface IpsecTables extends PeerGossip {
  /** The cluster's pre-shared keys, by key id. */
  readonly secrets: Table<string, SubkeyDeriver>
}

interface IpsecDependencies extends Omit<OverlayTables, 'ownSubnets'> {
  /** The kernel's IPsec (xfrm) API, opened in the network namespace that has the VXLAN devices. */
  readonly xfrm: IpsecXfrmApi
  readonly gossip: IpsecTables
}

/**
 * The delays for IPsec rekeying. `propagationMs` is the time allowed for a new public key to reach
 * all nodes. It is generous: gossip normally needs less than a second.
 */
const TIMING: IpsecRekeyDelays & { readonly pollMs: number } = {
  propagationMs: 5000,
  graceMs: 30_000,
  pollMs: 1000,
}

/**
 * The running IPsec component, as returned by {@link startIpsec}. It provides this node's public
 * keys, the IPsec status and errors, and the overlay networks that can be set up without leaking
 * plaintext.
 */
export interface IpsecSubsystem {
  /**
   * The overlay networks that are safe to set up on this node. An encrypted network is listed only
   * after the IPsec policies that block plaintext are installed.
   */
  readonly networks: Table<NetworkName, Network>
  /** The gossip record that contains this node's IPsec public keys. */
  readonly records: Table<LocalRecordId, LocalRecord>
  /**
   * Reports whether the kernel's IPsec configuration matches the desired one. `isInSync` is false
   * during a rekey, and while unused SAs are waiting to be deleted.
   */
  status(): ReconcileStatus
}

const AUDIT: AuditSchedule = { minIntervalMs: 1000, maxIntervalMs: 10_000, maxShare: 0.02 }
const MAX_BACKOFF_MS = 10_000

/**
 * Starts maintaining the IPsec keys, SAs and policies. SAs and policies stay in the kernel when the
 * daemon stops.
 *
 * @param timing overridden by tests to shorten the delays
 */
export function startIpsec(
  ctx: OverlayContext,
  { xfrm, gossip, nodeIp, networks, vteps, peers: vtepPeers }: IpsecDependencies,
  timing = TIMING,
): IpsecSubsystem {
  const { clock, health, scope } = ctx
  const { secrets } = gossip
  const log = ctx.log.child('encryption')
  const metrics = overlayMetrics(ctx.registry)
  const records = new Table<LocalRecordId, LocalRecord>()
  const peers = new IpsecPeers(gossip, vtepPeers, log)
  const gate = new IpsecReadiness(networks, () => sync.decision)
  const sync = new IpsecSync(
    ctx,
    { port: ENCRYPTED_VXLAN.port, timing },
    {
      xfrm,
      secrets,
      self: () => findOwnEndpoint({ gossip, nodeIp, vteps }),
      peers: () => peers.all(),
      isNeeded: () => gate.isNeeded,
      isComplete: () =>
        peers.isComplete && networks.snapshot.isComplete && secrets.snapshot.isComplete,
      publish: (advertisement) => publish(records, advertisement),
    },
  )
  const loop: Reconciler<XfrmOperation> = createReconciler({ ...ctx, log }, sync, {
    audit: AUDIT,
    maxBackoffMs: MAX_BACKOFF_MS,
    metrics: metrics.encryption,
    driftMessage: 'IPsec SAs or SPs were changed externally',
    code: 'IPSEC_SYNC_FAILED',
    onApplied: ({ length: operations }, durationMs) => {
      gate.refresh()
      loop.wake() // The next round publishes the keys whose SAs are now installed.
      log.debug('updated IPsec SAs and SPs', { operations, durationMs })
    },
  })
  metrics.gauges.espPeers = () => {
    const blockedPeers = sync.blockedPeers.length
    return {
      open: gate.isNeeded ? vtepPeers.snapshot.rows.size - blockedPeers : 0,
      closed: blockedPeers,
    }
  }
  const stops = [
    vtepPeers.onChange(({ keys }) => {
      peers.onPeersChanged(keys)
      loop.wake()
    }),
    gossip.records.onChange(({ keys }) => {
      if (peers.onRecordsChanged(keys)) loop.wake()
    }),
    secrets.onChange(() => loop.wake()),
    networks.onChange(() => {
      loop.refresh()
      gate.refresh()
    }),
  ]
  for (const stop of stops) scope.defer(stop)
  loop.start(scope)
  scope.run(async (signal) => {
    const isDue = () => sync.isPending || gate.isNeeded
    while (!signal.aborted) {
      gate.refresh()
      await pollUntil(isDue, { clock, periodMs: timing.pollMs, signal })
      if (sync.isPending) loop.wake()
    }
  })
  health.watch('OVERLAY_DEGRADED', () => listProblems(sync))
  return {
    networks: gate.allowedNetworks,
    records,
    status: () => ({ ...loop.status, isInSync: loop.status.isInSync && !sync.isPending }),
  }
}

function findOwnEndpoint({
  gossip,
  nodeIp,
  vteps,
}: Pick<IpsecDependencies, 'gossip' | 'nodeIp' | 'vteps'>): IpsecEndpoint | undefined {
  const ip = nodeIp()
  const vtep = vteps.snapshot.rows.get(gossip.self)
  return ip && vtep && { node: gossip.self, ip, index: vtepAddressToSpiSenderBits(vtep.address) }
}

const RECORD = {
  kind: RECORD_KINDS.encryption,
  key: '',
  schema: KEY_ADVERTISEMENT_VERSION,
} as const

/**
 * Publishes this node's IPsec public keys by gossip. Until the first call, gossip keeps advertising
 * the keys from before the daemon restarted.
 */
function publish(
  records: Table<LocalRecordId, LocalRecord>,
  advertisement: IpsecKeyAdvertisement | undefined,
): void {
  const record = advertisement && { ...RECORD, value: encodeKeyAdvertisement(advertisement) }
  syncRows(records, new Map(record && [[localIdOf(record), record]]))
}

function listProblems({ missingFeature, blockedPeers }: IpsecSync): readonly NavstarError[] {
  const attempt = 'encrypt networks'
  if (missingFeature !== undefined)
    return [new NavstarError('ENCRYPTION_UNSUPPORTED', { attempt, cause: missingFeature })]
  if (blockedPeers.length === 0) return []
  const cause = `no common key with ${blockedPeers.length} nodes, e.g. ${blockedPeers[0]}`
  return [new NavstarError('ENCRYPTION_KEY_MISSING', { attempt, cause })]
}
