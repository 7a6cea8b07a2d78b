/** `navstar host rollback` runs the package's installer to restore the previous version. */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { RELEASE_LINK } from '../../base/paths.ts'
import { type CliCommand, requireRoot } from '../command.ts'

export const rollbackCommand: CliCommand = {
  name: 'host rollback',
  summary: 'Roll back to the previous version',
  description: [
    'Starts and checks the previous version as an upgrade does; if it fails, this version stays current.',
    'A second rollback returns to this version.',
  ].join('\n'),
  flags: [],
  run: async () => {
    requireRoot('roll back')
    const installer = join(RELEASE_LINK, 'install')
    return spawnSync('sh', [installer, '--rollback'], { stdio: 'inherit' }).status ?? 1
  },
}
