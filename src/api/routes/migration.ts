/** The routes behind `navstar migrate`. They only read; the command itself changes the phase. */
import { NavstarError } from '../../base/errors.ts'
import { type MigrationView, NOTHING_TO_MIGRATE } from '../../model/migration.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

export function migrationRoutes({ migration }: Pick<Components, 'migration'>): ApiRoutes {
  const requireMigration = () => {
    if (migration !== undefined) return migration
    throw new NavstarError('ADMIN_NOT_FOUND', {
      attempt: 'read the migration',
      message: NOTHING_TO_MIGRATE,
      hint: 'If dcos-net was started since, run: systemctl reload navstar',
    })
  }
  return {
    '/v1/navstar/migration': async (): Promise<MigrationView> => ({
      ...(await requireMigration().status()),
      peers: requireMigration().peers(),
    }),
    '/v1/navstar/migration/check': () => requireMigration().check(),
  }
}
