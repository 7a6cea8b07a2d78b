/** `navstar host` groups the commands for this host's kernel, files and installation. */
import type { CliGroup } from '../command.ts'
import { readyCommand } from './check.ts'
import { cniGroup } from './cni.ts'
import { dataplaneCommand, planCommand } from './dataplane.ts'
import { identityCommand } from './keys.ts'
import { pruneCommand } from './prune.ts'
import { resetCommand } from './reset.ts'
import { resolverGroup } from './resolver.ts'
import { rollbackCommand } from './rollback.ts'
import { bundleCommand } from './support-bundle.ts'

/** @param isPackaged whether navstar was installed from a package, which `rollback` needs */
export function createHostGroup(isPackaged: boolean): CliGroup {
  return {
    name: 'host',
    summary: 'Manage this host’s dataplane, resolver, CNI plugin and installation',
    commands: [
      readyCommand,
      planCommand,
      dataplaneCommand,
      resolverGroup,
      cniGroup,
      identityCommand,
      bundleCommand,
      pruneCommand,
      resetCommand,
      ...(isPackaged ? [rollbackCommand] : []),
    ],
  }
}
