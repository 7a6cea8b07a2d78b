/** The disk and the virtual clock of one host, whose peers a test plays with bare transports. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../../src/gossip/config.ts'
import { formatKeyFile, type KeyFile } from '../../src/gossip/identity/keyring.ts'
import {
  IDENTITY_FILE,
  openStateDirectory,
  type SavedState,
} from '../../src/gossip/identity/state.ts'
import type { NodeId } from '../../src/model/node.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { KEY, nodeId, privateKeyOf } from './transport/running-transport.ts'

/** The host has the identity of the transport with the number 1. */
export const SELF: NodeId = nodeId(1)

export class LoneHost {
  readonly clock = new VirtualClock()
  readonly ctx = testContext(this.clock)
  readonly options: GossipOptions

  constructor(keys: KeyFile = { keys: [KEY] }) {
    const { stateDirectory } = this.ctx
    const keyFile = join(stateDirectory, 'keys.json')
    writeFileSync(keyFile, formatKeyFile(keys), { mode: 0o600 })
    writeFileSync(join(stateDirectory, IDENTITY_FILE), privateKeyOf(1), { mode: 0o600 })
    this.options = {
      ...GOSSIP_DEFAULTS,
      clusterId: 'blue',
      keyFile,
      stateDirectory,
      listen: { port: 0 },
    }
  }

  openState(): Promise<SavedState> {
    return openStateDirectory(this.ctx, this.ctx.stateDirectory, 'blue')
  }
}
