/** The factories through which a test can replace the simulator's engines and signers. */

import type { EngineOptions } from '../../src/gossip/engine/context.ts'
import type { GossipEngine } from '../../src/gossip/engine/engine.ts'
import type { MessageSigner } from '../../src/gossip/wire/messages.ts'

export type OpenEngine = (options: EngineOptions) => GossipEngine

/** Creates the signer for an identity name. The same name must give the same identity. */
export type CreateSigner = (identity: string) => MessageSigner
