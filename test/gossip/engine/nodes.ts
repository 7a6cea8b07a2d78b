/** Named test nodes with cheap fake signatures, and builders for their signed messages. */
import type {
  AliveMessage,
  EvictionMessage,
  MessageSigner,
  SuspectMessage,
} from '../../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { createFakeSigner } from '../../sim/fake-signer.ts'

const opened = new Map<string, MessageSigner>()

/** Returns the signer of a named node, e.g. `a`. The same name always gives the same node. */
export function signerOf(name: string): MessageSigner {
  const known = opened.get(name) ?? createFakeSigner(name)
  opened.set(name, known)
  return known
}

/** Returns the id of a named node. */
export function nodeOf(name: string): NodeId {
  return signerOf(name).node
}

/** Returns the endpoint of the n-th node: `10.0.0.n:62080`. */
export function endpointOf(number: number): Endpoint {
  return { address: `10.0.${number >> 8}.${number & 255}` as Ip, port: 62_080 }
}

/** Builds a node's signed alive message. */
export function announce(
  signer: MessageSigner,
  {
    incarnation = 1,
    isLeaving = false,
    endpoint = endpointOf(1),
    keyProof = signer.keyProof,
  }: Partial<Pick<AliveMessage, 'incarnation' | 'isLeaving' | 'endpoint' | 'keyProof'>> = {},
): AliveMessage {
  return signer.sign<AliveMessage>({
    kind: 'alive',
    protocol: 1,
    node: signer.node,
    publicKey: signer.publicKey,
    endpoint,
    incarnation,
    isLeaving,
    keyProof,
  })
}

/** Builds a signed suspect message. */
export function suspect(reporter: MessageSigner, subject: NodeId, incarnation = 1): SuspectMessage {
  return reporter.sign<SuspectMessage>({
    kind: 'suspect',
    subject,
    incarnation,
    reporter: reporter.node,
  })
}

/** Builds a node id from its first digits, e.g. `4f`, padded with `filler`. */
export function idOf(digits: string, filler = '0'): NodeId {
  return digits.padEnd(32, filler) as NodeId
}

/** Builds the eviction of a named node, signed by another. */
export function evictionOf(issuer: string, subject: string, incarnation = 1): EvictionMessage {
  const signer = signerOf(issuer)
  const unsigned = { kind: 'eviction', subject: nodeOf(subject), incarnation } as const
  return signer.sign<EvictionMessage>({ ...unsigned, issuer: signer.node })
}

/** Builds a row of the member table. By default, it describes an alive peer. */
export function memberOf(id: NodeId, fields: Partial<Member> = {}): Member {
  const counters = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
  return { id, endpoint: endpointOf(1), state: 'alive', isSelf: false, ...counters, ...fields }
}
