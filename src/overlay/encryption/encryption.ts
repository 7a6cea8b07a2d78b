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
import { familyOf } from '../../model/ip.ts'
import { WIREGUARD_LINK, WIREGUARD_PORT } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { OverlayOptions } from '../config.ts'
import type { OverlayTables } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import type { PeerGossip } from '../peers/conflicts.ts'
import {
  ENCRYPTION_STAGES,
  type EncryptionStage,
  type NodeEncryption,
  type OverlayPeer,
} from '../peers/peer.ts'
import { DeviceSync, type Implementation } from './device.ts'
import { ENCRYPTION_TABLE } from './ruleset.ts'
import { followPeer, listLaggards } from './stages.ts'
import { type BackendTable, TableSync } from './table.ts'

interface EncryptionInputs extends Pick<OverlayTables, 'nodeIp' | 'peers'> {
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
  options: Pick<OverlayOptions, 'encrypt'>,
  inputs: EncryptionInputs,
): Promise<Encryption> {
  // The device has a thread of its own, which a hanging `wireguard-go` may block.
  const forDevice = ctx.scope.own(await openNamespace())
  const forTable = ctx.scope.own(await openNamespace())
  const encryption = new Encryption(ctx, options, inputs, { forDevice, forTable })
  await encryption.applied()
  return encryption
}

export class Encryption {
  /** This node's public key and stage. The table is empty while the node does not encrypt. */
  readonly own: Table<NodeId, NodeEncryption> = new Table()
  readonly #ctx: DaemonContext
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
  /** The round that applies the latest change of the stage or the backends. */
  #tableRound: Promise<void> | undefined

  constructor(
    ctx: DaemonContext,
    { encrypt }: Pick<OverlayOptions, 'encrypt'>,
    inputs: EncryptionInputs,
    { forDevice, forTable }: Record<'forDevice' | 'forTable', NetNamespace>,
  ) {
    const { gossip, nodeIp, peers } = inputs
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
      hasAllPeers: peers.snapshot.isComplete,
    }))
    this.#table = new TableSync(forTable, {
      nodeIp,
      peers,
      stage: () => this.#stage ?? 'preparing',
      isReserved: ({ node = gossip.self, port, protocol }) =>
        port === gossip.members.snapshot.rows.get(node)?.endpoint.port ||
        (protocol === 'udp' && port === WIREGUARD_PORT),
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
    this.#enter(saved?.stage ?? (encrypt === 'on' ? 'preparing' : undefined))
    this.#follow(peers.snapshot.rows.keys())
    ctx.scope.defer(peers.onChange(({ keys }) => this.#follow(keys)))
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

  /** Encrypts the connections to those of the backends that are at the address of a node. */
  cover(backends: BackendTable): void {
    this.#backends = backends
    if (this.#stage !== undefined) this.#watchBackends(backends)
  }

  /**
   * Waits until the backends that are known now are covered. Never rejects, and does not wait while the
   * rules fail, which is reported as a problem.
   */
  async applied(): Promise<void> {
    if (this.#tableLoop.status.lastError === undefined) await this.#tableRound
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

  #updateTable(): void {
    this.#tableRound = this.#tableLoop.waitForRound()
  }

  #follow(nodes: Iterable<NodeId>): void {
    const { rows } = this.#inputs.peers.snapshot
    for (const node of nodes)
      this.#enter(followPeer(this.#stage, rows.get(node)?.encryption?.stage))
    this.#deviceLoop.wake()
    this.#tableLoop.wake()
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
    this.#updateTable()
    this.own.replace(new Map([[self, { publicKey: toPublicKey(this.#privateKey), stage }]]))
  }

  #start(): void {
    const { clock, scope } = this.#ctx
    const [device, table] = [this.#deviceLoop, this.#tableLoop]
    if (this.#backends) this.#watchBackends(this.#backends)
    this.#kernel.watchLinks(({ kind, subject }) => {
      if (kind !== 'link' || subject === WIREGUARD_LINK) device.refresh()
      if (kind !== 'link' && !subject.startsWith('fe80:')) table.refresh()
    })
    this.#kernel.watchNetconf(() => device.refresh()) // udev sets `rp_filter` on every new link.
    this.#kernel.watchTables([ENCRYPTION_TABLE], () => table.refresh())
    onNodeIpChange(this.#ctx, this.#inputs.nodeIp, () => table.refresh())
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

  #watchBackends(backends: BackendTable): void {
    const update = (keys: Parameters<TableSync['update']>[1]): void => {
      if (this.#table.update(backends, keys)) this.#updateTable()
    }
    update(backends.snapshot.rows.keys())
    this.#ctx.scope.defer(backends.onChange(({ keys }) => update(keys)))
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

  #toDevicePeer({ node, nodeIp, encryption }: OverlayPeer): WireguardPeer[] {
    if (encryption === undefined) return []
    const address = this.#inputs.gossip.members.snapshot.rows.get(node)?.endpoint.address ?? nodeIp
    const endpoint = formatEndpoint({ address, port: WIREGUARD_PORT })
    const keepaliveSeconds =
      this.#stage === 'preparing' || this.#recentDevices > 0 ? KEEPALIVE_SECONDS : 0
    return [{ publicKey: encryption.publicKey, endpoint, addresses: [nodeIp], keepaliveSeconds }]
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
