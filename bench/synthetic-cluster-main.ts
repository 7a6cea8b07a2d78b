/**
 * `synthetic-cluster-main.ts CLUSTER_ID KEY_FILE ADDRESS NETWORK_ID NODES TASKS_PER_NODE` runs one
 * real gossip engine and transport that hold the signed records of many synthetic nodes. A daemon
 * that uses it as its seed receives what it would receive in a real cluster of that size. The
 * synthetic nodes answer no probes, and this engine suspects none of them.
 */

import { systemClock as clock } from '../src/base/clock.ts'
import { silentLog as log } from '../src/base/log.ts'
import { systemRandom as random } from '../src/base/random.ts'
import { encodePayload } from '../src/dns/zones/codec.ts'
import type { EngineInput } from '../src/gossip/engine/effects.ts'
import { GossipEngine } from '../src/gossip/engine/engine.ts'
import { CompactRecord, NodeRecordSet } from '../src/gossip/engine/replication/record-set.ts'
import { ENGINE_DEFAULTS } from '../src/gossip/engine/settings.ts'
import { KeyRing, readKeyFile } from '../src/gossip/identity/keyring.ts'
import { createMessageSigner, generateNodeKeyPair } from '../src/gossip/identity/signer.ts'
import { TlsIdentity } from '../src/gossip/transport/tls.ts'
import { GossipTransport } from '../src/gossip/transport/transport.ts'
import type { DeltaMessage, MessageSigner, SignedDigest } from '../src/gossip/wire/messages.ts'
import { encodeVipClaim } from '../src/l4lb/vips/allocator.ts'
import type { Ip, Ipv4 } from '../src/model/ip.ts'
import type { Mac } from '../src/model/mac.ts'
import type { NetworkId, NetworkName } from '../src/model/network.ts'
import type { Port } from '../src/model/port.ts'
import type { LocalRecord } from '../src/model/record.ts'
import { encodeVtep } from '../src/overlay/peers/peer.ts'
import { announce } from '../test/gossip/engine/nodes.ts'
import {
  backendAddress,
  CLAIM_TIME_MS,
  syntheticSet,
  TASKS_PER_VIP,
  vipAddress,
} from './synthetic.ts'

const GOSSIP_PORT = 62_501
const NEVER = 1e8

const [clusterId = '', keyFile = '', address = '', networkId = '', taken = '', ...sizes] =
  process.argv.slice(2)
const [nodes = 0, tasksPerNode = 0] = sizes.map(Number)

function createSigner(privateKey = generateNodeKeyPair().privateKeyPem): MessageSigner {
  return createMessageSigner({ privateKey, clusterId })
}

/** Returns the last two octets of an IPv4 address. */
function octetsOf(number: number): string {
  return `${number >> 8}.${number & 255}`
}

/** Returns `number`, or a spare number if the real daemon has the address that `format` returns. */
function avoidTaken(number: number, format: (octets: string) => string): number {
  return taken.split(',').includes(format(octetsOf(number))) ? nodes + 2 : number
}

/** Returns a node's DNS record and its VTEP record. */
function buildNodeRecords(index: number, nodeIp: Ip): LocalRecord[] {
  const block = avoidTaken(index + 1, (octets) => `9.${octets}.0/24`)
  const vtep = avoidTaken(index + 2, (octets) => `44.128.${octets}`)
  const subnet = {
    network: 'dcos' as NetworkName,
    networkId: networkId as NetworkId,
    index: block,
    version: 0,
    subnets: [{ base: `9.${octetsOf(block)}.0` as Ip, prefixLength: 24 }],
  }
  const suffix = index.toString(16).padStart(4, '0')
  return [
    encodePayload('node', {
      kind: 'node',
      address: nodeIp,
      hostName: `agent-${index}`,
      agentPort: 5051 as Port,
      schedulers: [],
    }),
    encodeVtep({
      nodeIp,
      address: `44.128.${octetsOf(vtep)}` as Ipv4,
      mac: `02:5c:a1:e0:${suffix.slice(0, 2)}:${suffix.slice(2)}` as Mac,
      leases: [subnet],
    }),
  ]
}

/** Returns a task's backend, its claim of the VIP's address, and its DNS record. */
function buildTaskRecords(index: number, task: number, nodeIp: Ip): LocalRecord[] {
  const backend = task * nodes + index
  const vip = Math.floor(backend / TASKS_PER_VIP)
  const name = `service-${vip}`
  return [
    syntheticSet(vip, [backend]),
    encodeVipClaim(`4/${name}.marathon`, { address: vipAddress(vip), claimedAtMs: 1 }),
    encodePayload(`task/${task}`, {
      kind: 'task',
      isUnhealthy: false,
      suffix: `t${task}-s${index}`,
      namespace: 'marathon',
      name,
      nodeIp,
      addresses: [backendAddress(backend)],
      ports: [{ protocol: 'tcp', port: 8080 as Port, name: 'http', vips: [`/${name}:80`] }],
      claimTimesMs: [CLAIM_TIME_MS, CLAIM_TIME_MS],
    }),
  ]
}

function signRecords(signer: MessageSigner, own: readonly LocalRecord[]): DeltaMessage {
  const { node } = signer
  const records = own.map((record, at) => ({ ...record, version: at + 1, isDeleted: false }))
  const parameters = { tombstoneHorizon: 0, bucketBits: 0 }
  const set = new NodeRecordSet(node)
  set.apply(
    records.map((record) => new CompactRecord(node, record)),
    parameters,
  )
  const version = records.length
  const head = { kind: 'digest', node, version, ...parameters, digest: set.digest() } as const
  const signedDigest = signer.sign<SignedDigest>(head)
  return { kind: 'delta', signedDigest, from: 0, through: version, ageMs: 0, records }
}

const { privateKeyPem } = generateNodeKeyPair()
const signer = createSigner(privateKeyPem)
const endpoint = { address: address as Ip, port: GOSSIP_PORT }
const engine = new GossipEngine({
  // Only the daemon under test verifies signatures.
  signer: { ...signer, isValid: () => true },
  endpoint,
  incarnation: 1,
  firstVersion: 1,
  seed: 1,
  settings: {
    ...ENGINE_DEFAULTS,
    suspicionEvidence: NEVER,
    minRounds: NEVER,
    minSuspicionMs: NEVER,
    probeIntervalMs: NEVER,
    randomProbeIntervalMs: NEVER,
  },
})
let transport: GossipTransport | undefined

function handle(input: EngineInput): void {
  for (const effect of engine.handle(input, clock.nowMs())) {
    if (effect.kind === 'send' && effect.to.endpoint.address.startsWith('10.99.'))
      transport?.send(effect.to, effect.channel, effect.messages)
  }
}

handle({ kind: 'start', seeds: [], members: [] })
for (let index = 0; index < nodes; index++) {
  const peer = createSigner()
  const at = { address: `10.98.${octetsOf(index)}` as Ip, port: GOSSIP_PORT }
  const records = buildNodeRecords(index, at.address)
  for (let task = 0; task < tasksPerNode; task++)
    records.push(...buildTaskRecords(index, task, at.address))
  const messages = [announce(peer, { endpoint: at }), signRecords(peer, records)]
  handle({ kind: 'received', from: peer.node, endpoint: at, messages })
}

const ctx = { clock, random, log }
const keys = new KeyRing(await readKeyFile(keyFile))
const ignore = () => undefined
transport = await GossipTransport.open(ctx, {
  listen: endpoint,
  identity: new TlsIdentity(privateKeyPem, clusterId),
  clusterId,
  keys,
  datagramBytes: 1232,
  onReceived: (received) => handle({ kind: 'received', ...received }),
  onUnreachable: ignore,
  events: { sent: ignore, received: ignore, rejected: ignore, dropped: ignore },
})
setInterval(() => handle({ kind: 'tick' }), 10)
console.log('ready')
