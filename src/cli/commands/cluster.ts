/** `navstar cluster` groups the commands for what all nodes share: tokens, keys, the store and drains. */
import type { CliGroup } from '../command.ts'
import { drainsCommand } from './drain.ts'
import { certifyCommand, keysGroup } from './keys.ts'
import { storeGroup } from './store.ts'
import { tokensGroup } from './tokens.ts'

export const clusterGroup: CliGroup = {
  name: 'cluster',
  summary: 'Manage join tokens, keys, certificates and the allocation store; list drains',
  commands: [tokensGroup, keysGroup, certifyCommand, storeGroup, drainsCommand],
}
