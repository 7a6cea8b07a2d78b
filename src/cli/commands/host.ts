/** `navstar host` groups the commands for this host's kernel, files and installation. */
import type { CliGroup } from '../command.ts'
import { readinessCheckCommand } from './check.ts'
import { cniGroup } from './cni.ts'
import { dataplaneGroup, planKernelChangesCommand } from './dataplane.ts'
import { nodeIdentityCommand } from './keys.ts'
import { resetKernelStateCommand } from './reset.ts'
import { resolverGroup } from './resolver.ts'
import { rollbackCommand } from './rollback.ts'
import { supportBundleCommand } from './support-bundle.ts'

/** @param isPackaged whether navstar was installed from a package, which `rollback` needs */
export function createHostGroup(isPackaged: boolean): CliGroup {
  return {
    name: 'host',
    summary: 'Manage this host’s dataplane, resolver, CNI plugin and installation',
    commands: [
      readinessCheckCommand,
      planKernelChangesCommand,
      dataplaneGroup,
      resolverGroup,
      cniGroup,
      nodeIdentityCommand,
      supportBundleCommand,
      resetKernelStateCommand,
      ...(isPackaged ? [rollbackCommand] : []),
    ],
  }
}
