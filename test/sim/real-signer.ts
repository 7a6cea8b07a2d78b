/** Real Ed25519 identities that are derived deterministically from a name. */
import { createHash, createPrivateKey } from 'node:crypto'
import { createMessageSigner } from '../../src/gossip/identity/signer.ts'
import type { MessageSigner } from '../../src/gossip/wire/messages.ts'

/** The PKCS #8 bytes that precede a 32-byte seed. **Source:** RFC 8410 §7 */
const PKCS8_PREFIX = Buffer.from('302e020100300506032b657004220420', 'hex')

/** Creates the signer for an identity name, e.g. `7/12/1`. */
export function createRealSigner(identity: string): MessageSigner {
  const seed = createHash('sha256').update(`sim ${identity}`).digest()
  const key = Buffer.concat([PKCS8_PREFIX, seed])
  return createMessageSigner({
    privateKey: createPrivateKey({ key, format: 'der', type: 'pkcs8' }),
    clusterId: 'sim',
  })
}
