import { GOSSIP_PORT } from '../gossip/config.ts'
import { hasVipLink } from '../migration/migration.ts'
import {
  isPassivePhase,
  MIGRATION_PORTS,
  type MigrationPhase,
  toMigrationApiAddress,
} from '../model/migration.ts'
import type { DaemonConfig } from './config.ts'

/** Returns the configuration for a phase. The operator's file stays the same throughout. */
export function applyMigrationPhase(
  config: DaemonConfig,
  phase: MigrationPhase | undefined,
): DaemonConfig {
  if (phase === undefined) return config
  const { api, gossip } = config
  const dns = { ...config.dns, migration: phase, ...(isPassivePhase(phase) && { listen: [] }) }
  const l4lb = { ...config.l4lb, migration: phase }
  if (phase === 'finished')
    return {
      ...config,
      dns,
      api: { ...api, isBehindAdminRouter: true },
      ...(hasVipLink() && { l4lb }),
    }
  const move = <T extends { readonly port: number }>(endpoint: T): T =>
    endpoint.port === GOSSIP_PORT ? { ...endpoint, port: MIGRATION_PORTS.gossip } : endpoint
  // During the handover, a seed may already be on the standard port.
  const moveSeeds = <T extends { readonly port: number }>(seeds: readonly T[]) => [
    ...new Set([...seeds.map(move), ...(phase === 'handover' ? seeds : [])]),
  ]
  return {
    ...config,
    dns,
    l4lb,
    api: { ...api, listen: toMigrationApiAddress(api.listen) },
    gossip: {
      ...gossip,
      listen: move(gossip.listen),
      seeds: moveSeeds(gossip.seeds),
      ...(gossip.seedNames && { seedNames: moveSeeds(gossip.seedNames) }),
    },
  }
}
