import { loadAddon } from './native.ts'

/**
 * Verifies an Ed25519 signature (64 bytes) under a raw public key (32 bytes), about four times as
 * fast as `node:crypto`. Arguments of another length are invalid.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export function verifyEd25519InAddon(
  content: Uint8Array,
  signature: Uint8Array,
  publicKey: Uint8Array,
): boolean {
  return loadAddon().verifyEd25519(content, signature, publicKey)
}
