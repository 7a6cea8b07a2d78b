/** The invariants that must hold after every step: no subnet, VTEP or address has two owners. */
import type { AttachedAddress, AttachmentKey } from '../../../src/model/attachment.ts'
import { formatCidr } from '../../../src/model/cidr.ts'
import { encodeOwner, VTEPS_PATH } from '../../../src/overlay/subnets/schema.ts'
import { Violation } from '../violation.ts'
import type { Cluster } from './cluster.ts'
import type { Daemon } from './daemon.ts'
import type { Host } from './host.ts'

/** Checks all invariants on all hosts. @throws Violation */
export function checkCluster({ hosts, environment, hasLostData }: Cluster): void {
  const owners = new Map<string, Host>()
  const users = new Map<string, Host>()
  for (const host of hosts) {
    // A restored store is wrong until it has been repaired, which `checkConverged` verifies.
    if (!hasLostData) checkClaims(host, owners, (path) => environment.tree.read(path)?.value)
    checkLosses(host)
    checkContainers(host, users)
  }
}

/**
 * Checks that each claim open for new addresses is the node's own in the store, and on no other
 * node.
 */
function checkClaims(
  host: Host,
  owners: Map<string, Host>,
  valueAt: (path: string) => string | undefined,
): void {
  const { daemon, node } = host
  if (daemon === undefined || !daemon.isFresh) return
  // During an outage, a host that was away for a whole lease cannot know that it has lost a claim.
  if (daemon.engine.isBridgingOutage && host.wasAway) return
  const own = encodeOwner(node)
  for (const { pool, index, isOpen } of daemon.engine.claimedIndexes()) {
    const path = `${pool}/${index}`
    if (!isOpen) continue
    if (valueAt(path) !== own) {
      throw new Violation('held as the store says', `${node} uses ${path}: ${valueAt(path)}`)
    }
    if (pool === VTEPS_PATH) claim(owners, path, host)
  }
  for (const { subnets, isOpen } of daemon.leases.snapshot.rows.values()) {
    if (isOpen) claim(owners, subnets.map(formatCidr).join(), host)
  }
}

function claim(owners: Map<string, Host>, what: string, host: Host): void {
  const other = owners.get(what)
  if (other !== undefined) throw new Violation('one holder', `${what}: ${other.node}, ${host.node}`)
  owners.set(what, host)
}

/** Checks that a node loses claims only after it was unreachable for about a whole lease. */
function checkLosses(host: Host): void {
  const { daemon, node } = host
  if (daemon?.engine.isSettled !== true) return
  if (host.dropLost(daemon) && !host.wasAway) {
    throw new Violation('nothing is taken from a node that is there', node)
  }
  if (daemon.isFresh && !daemon.engine.isBridgingOutage) host.wasAway = false
}

/** Checks that no two containers share an address, unless one of them has lost its subnet. */
function checkContainers(host: Host, users: Map<string, Host>): void {
  const { daemon, node } = host
  for (const [key, { attached }] of host.containers) {
    if (daemon !== undefined && !isRecorded(daemon, key, attached)) {
      throw new Violation('recorded before use', `${key} on ${node}`)
    }
    for (const address of attached) {
      if (host.wasAway || daemon?.holds(address) === false) continue
      claim(users, address.address, host)
    }
  }
}

function isRecorded(
  daemon: Daemon,
  key: AttachmentKey,
  attached: readonly AttachedAddress[],
): boolean {
  const { rows } = daemon.attachments.snapshot
  const recovered = [...rows.values()].filter(({ runtime }) => runtime === 'recovered')
  const recorded = rows.get(key)?.attached ?? recovered.flatMap((each) => each.attached)
  return attached.every(({ address }) => recorded.some((each) => each.address === address))
}
