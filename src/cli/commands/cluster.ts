/** `navstar cluster` groups the commands for what all nodes share: tokens, keys, the store and drains. */
import type { CliGroup } from '../command.ts'
import { drainsCommand } from './drain.ts'
import { keysGroup } from './keys.ts'
import { storeGroup } from './store.ts'
import { tokensGroup } from './tokens.ts'

export const clusterGroup: CliGroup = {
  name: 'cluster',
  summary: 'Manage join tokens, keys and the allocation store; list drains',
  commands: [tokensGroup, keysGroup, storeGroup, drainsCommand],
}
