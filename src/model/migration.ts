/** The phases of a node's migration from dcos-net, and the API's view of them (ADR 39). */

/**
 * The phases in order:
 *
 * - `blocked`: the host has dcos-net and no migration was requested. navstar changes nothing.
 * - `observe`: dcos-net carries all traffic. navstar only gossips.
 * - `serve`: navstar takes the new connections to VIPs.
 * - `handover`: navstar also answers DNS. The node no longer needs dcos-net, but other nodes may.
 * - `finished`: dcos-net is stopped.
 */
export const MIGRATION_PHASES = ['blocked', 'observe', 'serve', 'handover', 'finished'] as const

export type MigrationPhase = (typeof MIGRATION_PHASES)[number]

/** The ports of gossip and the API while dcos-net holds the standard ones. */
export const MIGRATION_PORTS = { gossip: 62502, api: 62081 } as const

export const MIGRATION_GUIDE = '/opt/navstar/current/docs/migrate-from-dcos.md'

export const NOTHING_TO_MIGRATE =
  'There is nothing to migrate: this daemon found no dcos-net when it started'

export function isPhaseBefore(phase: MigrationPhase, other: MigrationPhase): boolean {
  return MIGRATION_PHASES.indexOf(phase) < MIGRATION_PHASES.indexOf(other)
}

/** True if navstar carries no traffic. An undefined phase stands for a host that never had dcos-net. */
export function isPassivePhase(phase: MigrationPhase | undefined): boolean {
  return phase !== undefined && isPhaseBefore(phase, 'serve')
}

/** True if dcos-net should be running, and owns the standard ports and the VXLAN device. */
export function isDcosNetExpected(phase: MigrationPhase | undefined): boolean {
  return phase !== undefined && phase !== 'finished'
}

/** One way in which navstar would not do what dcos-net does. */
export interface MigrationDifference {
  readonly kind: 'setup' | 'node' | 'vip-allow' | 'vip' | 'backend' | 'address' | 'name'
  /** The option, node, VIP, backend or name, without spaces. `--ignore` accepts it. */
  readonly subject: string
  readonly message: string
  /** Set if the difference is harmless or was ignored, and so does not block the next phase. */
  readonly isNote?: true
  /** Set if dcos-net is down or lacks a backend. Such a difference also blocks the way back. */
  readonly isFaultOfDcosNet?: true
}

/** The migration of one node, as part of its status. */
export interface MigrationStatus {
  readonly phase: MigrationPhase
  /** Set while a part of the phase is not yet in effect. */
  readonly pending?: string | undefined
  /** A fault, or a lasting difference from dcos-net. */
  readonly problem?: string | undefined
  /** The number of connections that IPVS still carries. Absent in a passive phase. */
  readonly ipvsConnections?: number | undefined
  /** True once the kernel objects of dcos-net are removed. */
  readonly isCleanedUp?: boolean
}

/** Describes for an operator which of the two programs carries this node's traffic. */
export function describeMigration({
  phase,
  ipvsConnections = 0,
  isCleanedUp,
}: MigrationStatus): string {
  const remaining = `connections left in IPVS: ${ipvsConnections}`
  switch (phase) {
    case 'blocked':
      return `this host has dcos-net, so navstar programs nothing; see ${MIGRATION_GUIDE}`
    case 'observe':
      return 'dcos-net carries all traffic, and navstar cannot see whether clients fail'
    case 'serve':
      return `navstar serves VIPs, and dcos-net DNS and the overlay; ${remaining}`
    case 'handover':
      return `navstar serves VIPs and DNS, and dcos-net is not stopped yet; ${remaining}`
    case 'finished':
      return isCleanedUp
        ? 'dcos-net is stopped, and its IPVS services are removed'
        : `dcos-net is stopped, and its services and routes are removed once idle; ${remaining}`
  }
}

/** A member of the cluster. Its phase is absent if it has not published one. */
export interface MigrationNode {
  readonly address: string
  readonly state: string
  readonly phase?: MigrationPhase | undefined
}

/** The response of `/v1/navstar/migration`. */
export interface MigrationView extends MigrationStatus {
  /** All other members. */
  readonly peers: readonly MigrationNode[]
}

/** The response of `/v1/navstar/migration/check`. */
export interface MigrationCheck {
  /** The numbers of dcos-net's objects that were compared. */
  readonly compared: { readonly vips: number; readonly backends: number; readonly names: number }
  readonly differences: readonly MigrationDifference[]
}

/** Returns the address on which the API listens while dcos-net holds the standard port. */
export function toMigrationApiAddress(configured: string): string {
  return configured.replace(/:62080$/, `:${MIGRATION_PORTS.api}`)
}
