/**
 * Encrypts the traffic between nodes with one WireGuard device (ADR 51). A node starts when its option
 * `encrypt` is on or when a peer has started, and then passes through the stages of `stages.ts`. Its
 * key and its stage are saved, so that it encrypts from its first packet after a reboot.
 */
import { createPrivateKey, createPublicKey, randomBytes } from 'node:crypto'
import * as v from 'valibot'
import type { DaemonContext } from '../../base/context.ts'
import { onNodeIpChange } from '../../base/context.ts'
import { createReconciler } from '../../base/reconciler.ts'
import { openStateFile } from '../../base/state-files.ts'
import { Table } from '../../base/table.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import type { WireguardPeer } from '../../kernel/wireguard.ts'
import type { BackendRecordKey } from '../../model/backend.ts'
import { toHostPrefix } from '../../model/cidr.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import { TUNNEL_LINKS, type Vtep, WIREGUARD_PORT } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { OverlayOptions } from '../config.ts'
import { listVtepAddresses, listVtepRanges, type VtepRanges } from '../config.ts'
import type { OverlayTables } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import type { PeerGossip } from '../peers/conflicts.ts'
import {
  ENCRYPTION_STAGES,
  type EncryptionStage,
  type NodeEncryption,
  type OverlayPeer,
} from '../peers/peer.ts'
import { listPeerPrefixes } from '../vxlan/desired-state.ts'
import { DeviceSync, type Implementation } from './device.ts'
import { ENCRYPTION_TABLE } from './ruleset.ts'
import { followPeer, listLaggards } from './stages.ts'
import { type BackendTable, TableSync } from './table.ts'

type EncryptionOptions = Pick<OverlayOptions, 'encrypt'> & VtepRanges

interface EncryptionInputs extends Pick<OverlayTables, 'nodeIp' | 'peers' | 'networks' | 'vteps'> {
  readonly gossip: PeerGossip & { readonly clusterId: string | undefined }
}

export interface EncryptionStatus {
  /** `on` means that this node neither sends nor accepts plain text, even if it cannot encrypt. */
  readonly state: 'off' | 'starting' | 'on'
  /** Absent while there is no device. */
  readonly implementation?: Implementation | undefined
}

const SAVED_SCHEMA = v.object({
  clusterId: v.optional(v.string()),
  privateKey: v.pipe(v.string(), v.regex(/^[\da-f]{64}$/)),
  stage: v.picklist(ENCRYPTION_STAGES),
})

const SETTINGS = {
  maxBackoffMs: 5000,
  code: 'ENCRYPTION_SYNC_FAILED',
} as const
/** Also the time that peers get to apply a stage that they have published. */
const STEP_MS = 1000
/** Keepalives cause the first handshakes. Afterwards, idle peers exchange nothing. */
const KEEPALIVE_SECONDS = 5
const NEW_DEVICE_MS = 10_000

/** Resolves once a node that was encrypted before drops plain text again, or has failed to. */
export async function startEncryption(
  ctx: DaemonContext,
  options: EncryptionOptions,
  inputs: EncryptionInputs,
): Promise<Encryption> {
  // The device has a thread of its own, which a hanging `wireguard-go` may block.
  const forDevice = ctx.scope.own(await openNamespace())
  const forTable = ctx.scope.own(await openNamespace())
  const encryption = new Encryption(ctx, options, inputs, { forDevice, forTable })
  await encryption.waitForRules()
  return encryption
}

export class Encryption {
  /** This node's public key and stage. The table is empty while the node does not encrypt. */
  readonly own: Table<NodeId, NodeEncryption> = new Table()
  /**
   * Maps the IP of each node, including this one, to the address at which this node reaches its host
   * ports. The table is empty until encryption is enforced.
   */
  readonly tunnelAddresses: Table<Ip, Ip> = new Table()
  readonly #ctx: DaemonContext
  readonly #ranges: VtepRanges
  readonly #inputs: EncryptionInputs
  readonly #file
  readonly #privateKey: string
  readonly #device: DeviceSync
  readonly #table: TableSync
  readonly #deviceLoop
  readonly #tableLoop
  readonly #kernel: NetNamespace
  #stage: EncryptionStage | undefined
  /** The number of devices that were set up within {@link NEW_DEVICE_MS}. */
  #recentDevices = 0
  #backends: BackendTable | undefined

  constructor(
    ctx: DaemonContext,
    options: EncryptionOptions,
    inputs: EncryptionInputs,
    { forDevice, forTable }: Record<'forDevice' | 'forTable', NetNamespace>,
  ) {
    const { gossip, nodeIp, peers, networks } = inputs
    this.#ranges = options
    this.#ctx = { ...ctx, log: ctx.log.child('encryption') }
    this.#inputs = inputs
    this.#kernel = forTable
    this.#file = openStateFile(ctx, 'wireguard.json', SAVED_SCHEMA)
    const found = this.#file.take()
    const saved = found?.clusterId === gossip.clusterId ? found : undefined
    this.#privateKey = saved?.privateKey ?? generatePrivateKey()
    this.#device = new DeviceSync(ctx, forDevice, () => ({
      privateKey: this.#privateKey,
      peers: [...peers.snapshot.rows.values()].flatMap((peer) => this.#toDevicePeer(peer)),
      hasAllPeers: peers.snapshot.isComplete && networks.snapshot.isComplete,
      nodeIp: nodeIp(),
      addresses: this.#vtep && listVtepAddresses(this.#vtep, options),
    }))
    this.#table = new TableSync(forTable, {
      nodeIp,
      tunnelAddress: () => this.#vtep && this.#findTunnelAddress(this.#vtep, nodeIp()),
      rules: () => ({
        isEnforcing: this.#stage === 'enforcing',
        hasIpv6Underlay: nodeIp()?.includes(':') === true,
        vtepRanges: listVtepRanges(options),
      }),
    })
    this.#deviceLoop = createReconciler(this.#ctx, this.#device, {
      ...SETTINGS,
      subject: 'device',
      onApplied: (changes): void => {
        if (changes.some(({ kind }) => kind === 'link')) this.#startHandshakes()
        this.#deviceLoop.refresh()
      },
    })
    this.#tableLoop = createReconciler(this.#ctx, this.#table, { ...SETTINGS, subject: 'table' })
    this.#enter(saved?.stage ?? (options.encrypt === 'on' ? 'preparing' : undefined))
    this.#follow(peers.snapshot.rows.keys())
    ctx.scope.defer(
      peers.onChange(({ keys, before }) => {
        this.#follow(keys)
        this.#mapAddresses(keys, before.values())
      }),
    )
    ctx.health.watch('ENCRYPTION_PENDING', () =>
      this.#listLaggards().map((peer) => `not encrypted yet: waiting for ${peer.nodeIp}`),
    )
    overlayMetrics(ctx.registry).gauges.isEncrypted = () => this.#stage === 'enforcing'
  }

  status(): EncryptionStatus {
    if (this.#stage === undefined) return { state: 'off' }
    const { implementation } = this.#device
    return { state: this.#stage === 'enforcing' ? 'on' : 'starting', implementation }
  }

  /** Serves those of the backends that are at this node's IP at its VTEP address too. */
  serveHostPorts(backends: BackendTable): void {
    this.#backends = backends
    this.#updateBackends()
    this.#ctx.scope.defer(backends.onChange(({ keys }) => this.#updateBackends(keys)))
  }

  /** Never rejects, because a failure of the rules is reported as a problem. */
  async waitForRules(): Promise<void> {
    if (this.#stage !== undefined) await this.#tableLoop.waitForRound()
  }

  get #vtep(): Vtep | undefined {
    return this.#inputs.vteps.snapshot.rows.values().next().value
  }

  /** The peers would otherwise keep using the sessions of the previous device for 15 s. */
  #startHandshakes(): void {
    const { clock, scope } = this.#ctx
    scope.run(async (signal) => {
      this.#recentDevices++
      await clock.sleep(NEW_DEVICE_MS, { signal })
      this.#recentDevices--
      this.#deviceLoop.wake()
    })
  }

  #findTunnelAddress(vtep: Vtep, nodeIp: Ip | undefined): Ip | undefined {
    const family = nodeIp && familyOf(nodeIp)
    return listVtepAddresses(vtep, this.#ranges).find((each) => familyOf(each) === family)
  }

  #mapAddresses(nodes: Iterable<NodeId>, before: Iterable<OverlayPeer> = []): void {
    if (this.#stage !== 'enforcing') return
    const changes = new Map<Ip, Ip | undefined>()
    for (const { nodeIp } of before) changes.set(nodeIp, undefined)
    for (const node of nodes) {
      const peer = this.#inputs.peers.snapshot.rows.get(node)
      if (peer) changes.set(peer.nodeIp, this.#findTunnelAddress(peer, peer.nodeIp))
    }
    const own = this.#inputs.nodeIp()
    this.tunnelAddresses.update(own ? changes.set(own, own) : changes)
  }

  #follow(nodes: Iterable<NodeId>): void {
    const { rows } = this.#inputs.peers.snapshot
    for (const node of nodes)
      this.#enter(followPeer(this.#stage, rows.get(node)?.encryption?.stage))
    this.#deviceLoop.wake()
  }

  #enter(stage: EncryptionStage | undefined): void {
    if (stage === undefined || stage === this.#stage) return
    const { self, clusterId } = this.#inputs.gossip
    const isFirst = this.#stage === undefined
    this.#stage = stage
    this.#file.saveSync({ clusterId, privateKey: this.#privateKey, stage })
    this.#ctx.log.info('entered a stage of encryption', { stage })
    if (isFirst) this.#start()
    this.#deviceLoop.wake()
    this.#tableLoop.refresh()
    this.#mapAddresses(this.#inputs.peers.snapshot.rows.keys())
    this.own.replace(new Map([[self, { publicKey: toPublicKey(this.#privateKey), stage }]]))
  }

  #start(): void {
    const { clock, scope } = this.#ctx
    const [device, table] = [this.#deviceLoop, this.#tableLoop]
    const { nodeIp, networks, vteps, peers } = this.#inputs
    const refresh = () => {
      this.#mapAddresses(peers.snapshot.rows.keys())
      this.#updateBackends()
      device.refresh()
      table.refresh()
    }
    this.#updateBackends()
    this.#kernel.watchLinks(({ kind, subject }) => {
      if (kind !== 'link' || TUNNEL_LINKS.includes(subject)) device.refresh()
      if (kind !== 'link' && !subject.startsWith('fe80:')) table.refresh()
    })
    this.#kernel.watchNetconf(() => device.refresh()) // udev sets `rp_filter` on every new link.
    this.#kernel.watchTables([ENCRYPTION_TABLE], () => table.refresh())
    onNodeIpChange(this.#ctx, nodeIp, refresh)
    scope.defer(vteps.onChange(refresh))
    scope.defer(networks.onChange(() => device.wake()))
    device.start(scope)
    table.start(scope)
    scope.run(async (signal) => {
      for (let wasReady = false; this.#stage !== 'enforcing'; ) {
        device.refresh() // The device reports no handshakes by itself.
        await clock.sleep(STEP_MS, { signal })
        const isReady = this.#isReady()
        if (isReady && this.#stage === 'preparing') this.#enter('sending')
        else if (isReady && wasReady) this.#enter('enforcing')
        wasReady = this.#isReady()
      }
    })
  }

  #updateBackends(keys?: Iterable<BackendRecordKey>): void {
    const backends = this.#backends
    if (backends === undefined || this.#stage === undefined) return
    if (this.#table.update(backends, keys ?? backends.snapshot.rows.keys())) this.#tableLoop.wake()
  }

  #isReady(): boolean {
    const isWorking =
      this.#device.observed.port === WIREGUARD_PORT && !this.#tableLoop.status.lastError
    return isWorking && this.#inputs.peers.snapshot.isComplete && this.#listLaggards().length === 0
  }

  #listLaggards(): readonly OverlayPeer[] {
    const { gossip, peers, nodeIp } = this.#inputs
    const [stage, own] = [this.#stage, nodeIp()]
    if (stage === undefined || stage === 'enforcing') return []
    const running = [...peers.snapshot.rows.values()].filter(
      (peer) =>
        gossip.members.snapshot.rows.get(peer.node)?.state !== 'dead' &&
        familyOf(peer.nodeIp) === familyOf(own ?? peer.nodeIp),
    )
    const connected = this.#device.observed.peers.filter(({ hasHandshake }) => hasHandshake)
    return listLaggards(stage, running, new Set(connected.map(({ publicKey }) => publicKey)))
  }

  #toDevicePeer(peer: OverlayPeer): WireguardPeer[] {
    const { node, nodeIp, encryption } = peer
    if (encryption === undefined) return []
    const address = this.#inputs.gossip.members.snapshot.rows.get(node)?.endpoint.address ?? nodeIp
    const endpoint = formatEndpoint({ address, port: WIREGUARD_PORT })
    const keepaliveSeconds =
      this.#stage === 'preparing' || this.#recentDevices > 0 ? KEEPALIVE_SECONDS : 0
    const known = { networks: this.#inputs.networks.snapshot.rows, ranges: this.#ranges }
    const allowedIps = [toHostPrefix(nodeIp), ...listPeerPrefixes(peer, known)]
    return [{ publicKey: encryption.publicKey, endpoint, allowedIps, keepaliveSeconds }]
  }
}

/** The key is clamped, as the device reports it. **Source:** RFC 7748 §5 */
function generatePrivateKey(): string {
  const key = randomBytes(32)
  key.writeUInt8(key.readUInt8(0) & 248, 0)
  key.writeUInt8((key.readUInt8(31) & 127) | 64, 31)
  return key.toString('hex')
}

/** The DER encoding of an X25519 private key, up to the key itself. **Source:** RFC 8410 §7 */
const PKCS8_PREFIX = '302e020100300506032b656e04220420'

function toPublicKey(privateKey: string): string {
  const der = Buffer.from(PKCS8_PREFIX + privateKey, 'hex')
  const key = createPublicKey(createPrivateKey({ key: der, format: 'der', type: 'pkcs8' }))
  return key.export({ format: 'der', type: 'spki' }).subarray(-32).toString('hex')
}
