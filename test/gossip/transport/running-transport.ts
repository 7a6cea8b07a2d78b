/** Runs transports on real loopback sockets and records their callbacks. */

import { expect } from 'vitest'
import type { Clock } from '../../../src/base/clock.ts'
import { type Log, silentLog } from '../../../src/base/log.ts'
import { seededRandom } from '../../../src/base/random.ts'
import type { Channel, Recipient } from '../../../src/gossip/engine/effects.ts'
import { type ClusterKey, createClusterKey, KeyRing } from '../../../src/gossip/identity/keyring.ts'
import { createMessageSigner, generateNodeKeyPair } from '../../../src/gossip/identity/signer.ts'
import type { TransportOptions } from '../../../src/gossip/transport/context.ts'
import { TlsIdentity } from '../../../src/gossip/transport/tls.ts'
import { GossipTransport } from '../../../src/gossip/transport/transport.ts'
import type {
  DeltaMessage,
  Message,
  MessageSigner,
  Ping,
} from '../../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { LOOPBACK } from '../../loopback.ts'
import { tickClock } from '../../tick-clock.ts'
import { waitFor } from '../../wait.ts'

export const KEY: ClusterKey = createClusterKey(Buffer.alloc(32, 1))
export const OTHER_KEY: ClusterKey = createClusterKey(Buffer.alloc(32, 2))

/** A packet that a transport delivered. */
interface Received {
  readonly from: NodeId
  readonly endpoint: Endpoint
  readonly messages: readonly Message[]
  readonly channel: Channel
}

/** A transport with its recorded callbacks. */
export interface RunningTransport extends Pick<GossipTransport, 'endpoint' | 'send' | 'close'> {
  readonly node: NodeId
  readonly received: readonly Received[]
  readonly unreachable: readonly Recipient[]
  /** The number of rejections by reason. */
  readonly rejected: ReadonlyMap<string, number>
  readonly dropped: ReadonlyMap<string, number>
  /** Returns the sequence numbers of the received pings, in order. */
  sequences(channel?: Channel): readonly number[]
  /** The destination of this transport, including its node id. */
  readonly destination: Recipient
}

const open: GossipTransport[] = []

/** Opens a transport that {@link closeAll} closes. */
export async function startTransport(
  node: number,
  {
    clock = tickClock,
    log = silentLog,
    ...choice
  }: Partial<TransportOptions & { clock: Clock; log: Log }> = {},
): Promise<RunningTransport> {
  const received: Received[] = []
  const unreachable: Recipient[] = []
  const rejected = new Map<string, number>()
  const dropped = new Map<string, number>()
  const id = nodeId(node)
  const ctx = { clock, random: seededRandom(node), log }
  const transport = await GossipTransport.open(ctx, {
    listen: { address: LOOPBACK, port: 0 },
    identity: identityOf(node, choice.clusterId),
    clusterId: 'blue',
    keys: new KeyRing({ keys: [KEY] }),
    datagramBytes: 1400,
    onReceived: (packet) => received.push(packet),
    onUnreachable: (to) => unreachable.push(to),
    events: {
      rejected: (reason) => count(rejected, reason),
      dropped: (reason) => count(dropped, reason),
      sent: () => undefined,
      received: () => undefined,
    },
    ...choice,
  })
  open.push(transport)
  return {
    endpoint: transport.endpoint,
    send: (to, channel, messages) => transport.send(to, channel, messages),
    close: () => transport.close(),
    node: id,
    received,
    unreachable,
    rejected,
    dropped,
    sequences: (channel) =>
      received
        .filter((packet) => channel === undefined || packet.channel === channel)
        .flatMap(({ messages }) => messages)
        .map((message) => (message.kind === 'ping' ? message.sequence : -1)),
    destination: { node: id, endpoint: transport.endpoint },
  }
}

/** Closes all transports from {@link startTransport}, including those already closed. */
export async function closeAll(): Promise<void> {
  await Promise.allSettled(open.splice(0).map((transport) => transport.close()))
}

const privateKeys = new Map<number, string>()

/** Returns an identity key that depends only on `node`. */
export function privateKeyOf(node: number): string {
  const pem = privateKeys.get(node) ?? generateNodeKeyPair().privateKeyPem
  privateKeys.set(node, pem)
  return pem
}

export function identityOf(node: number, clusterId = 'blue'): TlsIdentity {
  return new TlsIdentity(privateKeyOf(node), clusterId)
}

/** Returns the node's signer in the cluster `blue`. */
export function realSignerOf(node: number): MessageSigner {
  return createMessageSigner({ privateKey: privateKeyOf(node), clusterId: 'blue' })
}

export function nodeId(node: number): NodeId {
  return realSignerOf(node).node
}

export function ping(sequence: number): Ping {
  return { kind: 'ping', sequence, digest: { high: 1, low: 2 } }
}

/** Builds a message of about this size. */
export function delta(bytes: number): DeltaMessage {
  const signedDigest = {
    kind: 'digest',
    node: 'ab'.repeat(16) as NodeId,
    version: 2,
    tombstoneHorizon: 1,
    bucketBits: 0,
    digest: new Uint8Array(32),
    signature: new Uint8Array(64),
  } as const
  const record = { kind: 1, schema: 1, key: 'web', version: 2, isDeleted: false }
  const records = [{ ...record, value: new Uint8Array(bytes).fill(7) }]
  return { kind: 'delta', signedDigest, from: 1, through: 2, ageMs: 0, records }
}

/** Waits until the condition is true. */
export async function until(condition: () => boolean, what = 'the condition'): Promise<void> {
  await waitFor(() => expect(condition(), what).toBe(true))
}

function count(counts: Map<string, number>, name: string): void {
  counts.set(name, (counts.get(name) ?? 0) + 1)
}
