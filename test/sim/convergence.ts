/** Checks that all daemons agree with each other and with each node's view of itself. */
import type { Member, NodeId } from '../../src/model/node.ts'
import { toRecordId } from '../../src/model/record.ts'
import type { Checks } from './checks.ts'
import type { Host, RunningHost } from './host.ts'
import { differenceOf } from './views.ts'

/** True if all root digests are equal, which is a cheap precondition for convergence. */
export function haveEqualDigests(hosts: readonly Host[]): boolean {
  const first = hosts[0]?.engine?.digest
  return hosts.every(
    ({ engine }) => engine?.digest.high === first?.high && engine?.digest.low === first?.low,
  )
}

/** Describes at most `limit` disagreements. An empty list means that the cluster has converged. */
export function disagreements(
  hosts: readonly Host[],
  checks: Checks,
  limit = 10,
): readonly string[] {
  const living = hosts.filter((host): host is RunningHost => host.isUp)
  const lines: string[] = []
  const owners = new Map(living.map((host) => [host.node, host]))
  const first = living[0]
  if (first === undefined) return lines
  if (!haveEqualDigests(living)) lines.push('digests differ')
  for (const host of living) {
    if (lines.length >= limit) break
    if (checks.remembersTooLong(host)) lines.push(`${host} does not forget its deletions`)
    for (const line of compareToOwners(host, owners)) lines.push(`${host}: ${line}`)
    for (const line of compareOthers(host, first, owners)) {
      lines.push(`${host} and ${first}: ${checks.nameOf(line[0])}: ${line[1]}`)
    }
  }
  return lines.slice(0, limit)
}

/** Compares a daemon's view of the running nodes with their actual state. */
function* compareToOwners(
  host: RunningHost,
  owners: ReadonlyMap<NodeId, RunningHost>,
): Iterable<string> {
  const view = host.view
  for (const [node, owner] of owners) {
    const member = host.engine.member(node)
    const fault = node === host.node ? faultOfSelf(host) : faultOf(member, owner)
    if (fault !== undefined) yield `${owner} ${fault}`
    const published = owner.view.recordsOf(node)
    const difference = differenceOf(view.recordsOf(node), published)
    if (difference !== undefined) yield `of ${owner} ${difference}`
    const shown = view.members.get(node)
    if (shown?.state !== member?.state) {
      yield `${owner} is shown as ${shown?.state}, held as ${member?.state}`
    }
  }
  let count = 0
  for (const record of host.engine.records()) {
    count++
    const id = toRecordId(record.node, `${record.kind}/${record.key}` as never)
    if (view.recordsOf(record.node).get(id)?.version !== record.version) yield `did not show ${id}`
  }
  let shownCount = 0
  for (const rows of view.records.values()) shownCount += rows.size
  if (shownCount !== count) yield `shows ${shownCount} records, holds ${count}`
}

function faultOf(member: Member | undefined, owner: RunningHost): string | undefined {
  if (member === undefined) return 'is not known'
  if (member.state !== 'alive') return `is ${member.state}`
  if (member.incarnation !== owner.engine.incarnation) return 'has another incarnation'
  if (member.endpoint.address !== owner.endpoint.address) return 'has another address'
  const version = owner.engine.member(owner.node)?.replicatedVersion ?? 0
  if (member.replicatedVersion !== version) {
    return `is held at ${member.replicatedVersion}, not ${version}`
  }
  if (member.knownVersion > version) return 'is said to have more'
  return undefined
}

/** Checks that a daemon's own rows equal the records that it published. */
function faultOfSelf(host: RunningHost): string | undefined {
  const rows = host.view.recordsOf(host.node)
  if (rows.size !== host.own.size) return `shows ${rows.size} own records of ${host.own.size}`
  for (const [id, record] of host.own) {
    const row = rows.get(toRecordId(host.node, id))
    if (row === undefined || Buffer.compare(row.value, record.value) !== 0) return `lacks own ${id}`
  }
  return undefined
}

/** Compares two daemons' views of the nodes that are gone. */
function* compareOthers(
  host: RunningHost,
  first: RunningHost,
  owners: ReadonlyMap<NodeId, RunningHost>,
): Iterable<readonly [NodeId, string]> {
  for (const member of host.engine.members()) {
    if (owners.has(member.id)) continue
    if (member.state === 'alive') yield [member.id, 'is alive, though gone']
    const other = first.engine.member(member.id)
    if (other === undefined) yield [member.id, 'is known to one only']
    else if (other.incarnation !== member.incarnation) yield [member.id, 'incarnations differ']
    else if (other.replicatedVersion !== member.replicatedVersion)
      yield [member.id, 'held versions differ']
  }
}
