/**
 * Decides when a node moves to the next stage of encryption, so that the nodes turn it on without losing
 * a packet between them (ADR 51). This file performs no I/O.
 */
import type { EncryptionStage, OverlayPeer } from '../peers/peer.ts'

/** Returns the stage that a peer's stage demands of this node, if that is later than `own`. */
export function followPeer(
  own: EncryptionStage | undefined,
  peer: EncryptionStage | undefined,
): EncryptionStage | undefined {
  return peer === 'enforcing' ? peer : (own ?? (peer && 'preparing'))
}

/**
 * Lists the peers that keep this node in its stage. There is no timeout, because a node that moved on
 * would cut those peers off.
 *
 * @param peers those whose host may be running
 * @param handshakes the public keys with which a handshake has succeeded
 */
export function listLaggards(
  stage: Exclude<EncryptionStage, 'enforcing'>,
  peers: readonly OverlayPeer[],
  handshakes: ReadonlySet<string>,
): readonly OverlayPeer[] {
  return peers.filter(({ encryption }) => {
    if (encryption === undefined) return true
    return stage === 'preparing'
      ? !handshakes.has(encryption.publicKey)
      : encryption.stage === 'preparing'
  })
}
