/**
 * Derives the DNS records of tasks, nodes and masters. A task gets the names that DC/OS defined in
 * `dcos.thisdcos.directory`, the names of Mesos-DNS in `mesos`, and SRV records for the ports of
 * its named VIPs. All functions are pure.
 *
 * **Source:** dcos-net `apps/dcos_dns/src/dcos_dns_mesos.erl`, `dcos_dns_zk_record_server.erl`;
 * Mesos-DNS `records/generator.go`, `records/chains.go`
 */

import { type DatedNameClaim, LAST_RANK_MS } from '../../cluster/name-seniority.ts'
import { isHostName, toDnsLabel, toDnsName } from '../../model/dns-name.ts'
import { familyOf } from '../../model/ip.ts'
import { MAX_LABELS_PER_NAME } from '../../model/limits.ts'
import type { NodeId } from '../../model/node.ts'
import type { Port } from '../../model/port.ts'
import type { ReportedPort } from '../../model/task.ts'
import { splitVipLabel } from '../../model/vip-label.ts'
import type { MasterReport, NodeFields, TaskPayload } from './codec.ts'
import { buildProjectClaims, findReplicaName, sharedNameOf } from './project-names.ts'
import {
  buildAddressRecords,
  buildPtrRecords,
  buildSrvRecords,
  DCOS_ZONE,
  type DnsNameClaim,
  MESOS_ZONE,
  type ResourceRecord,
  THIS_NODE_ZONE,
  toReverseName,
  VIP_DNS_ZONE,
} from './records.ts'
import { buildShortNameClaims, type ShortNameCandidate } from './short-names.ts'

/**
 * Returns the DNS names that a task wants to publish, each with its records. The list is empty if
 * the task's name or its framework's name contains no character that is valid in DNS.
 *
 * @param node breaks ties between PTR records. Containers on different nodes can report the same
 * address, and the node that sorts first wins.
 * @param domain the cluster's domain, without which the task gets no short names
 */
export function buildTaskNames(
  task: TaskPayload,
  node: string,
  domain?: string,
): readonly DnsNameClaim[] {
  const { name, namespace, nodeIp, addresses, addressesWithoutPtr, claimTimesMs = [] } = task
  const [label, framework] = [toDnsLabel(name), toDnsLabel(namespace)]
  if (label === '' || framework === '') return []
  const own = `${label}.${framework}`
  const records = [...directoryRecords(task, own), ...mesosRecords(task, label)]
  const containers = addresses.filter(
    (address, at) =>
      address !== nodeIp &&
      addresses.indexOf(address) === at &&
      !addressesWithoutPtr?.includes(address),
  )
  const vips = buildVipClaims(task)
  const timesMs = claimTimesMs.slice(1 + vips.length)
  const shortNames =
    domain === undefined
      ? []
      : buildShortNameClaims(
          [...listShortNames(task, own, vips), ...listSharedNames(task)],
          domain,
          timesMs,
        )
  const reverseName = (domain && findReplicaName(task, domain)) || containerName(own)
  return [
    {
      subject: `task ${own}`,
      claimant: `${name}@${namespace}`,
      sinceMs: claimTimesMs[0] ?? LAST_RANK_MS,
      records,
    },
    ...vips,
    ...shortNames,
    ...(domain === undefined ? [] : buildProjectClaims(task, domain)),
    ...containers.map((address) => ({
      subject: toReverseName(address),
      claimant: node,
      records: buildPtrRecords(address, reverseName),
    })),
  ]
}

/** Lists the claims of a task that are decided by seniority, in the order of `claimTimesMs`. */
export function listDatedTaskClaims(task: TaskPayload, domain?: string): readonly DatedNameClaim[] {
  return buildTaskNames(task, '', domain).flatMap(({ subject: name, claimant, sinceMs }) =>
    sinceMs === undefined ? [] : [{ name, claimant, sinceMs }],
  )
}

/** Lists the names of a task's VIPs and then its own name, as far as they are single labels. */
function listShortNames(
  { namespace, addresses, ports, compose }: TaskPayload,
  own: string,
  vips: readonly DnsNameClaim[],
): readonly ShortNameCandidate[] {
  if (compose?.isIsolated) return []
  // Docker reports only overlay addresses, which every host reaches even if a port is published too.
  const ownZone =
    (compose || namespace === 'docker') && addresses.length > 0 ? 'containerip' : 'autoip'
  const isReachable = addresses.length + ports.length > 0
  const names = [
    ...vips
      .map(({ subject }) => subject.slice('vip '.length))
      .map((name) => ({ kind: 'vip', name, zone: VIP_DNS_ZONE }) as const),
    ...(isReachable ? [{ kind: 'task', name: own, zone: `${ownZone}.${DCOS_ZONE}` } as const] : []),
  ]
  return names.flatMap(({ kind, name, zone }) => {
    const [label = '', framework = '', ...more] = name.split('.')
    return more.length > 0 ? [] : { kind, label, framework, target: `${name}.${zone}` }
  })
}

/** On one host, Docker answers these names for every container on the same network. */
function listSharedNames({ compose, namespace }: TaskPayload): readonly ShortNameCandidate[] {
  const names = isHostName(namespace) ? (compose?.shared?.names ?? []) : []
  const framework = toDnsLabel(namespace)
  return names
    .filter((label) => !label.includes('.'))
    .map((label) => ({ kind: 'task', label, framework, target: sharedNameOf(label, namespace) }))
}

function containerName(own: string): string {
  return `${own}.containerip.${DCOS_ZONE}`
}

function directoryRecords(task: TaskPayload, own: string): readonly ResourceRecord[] {
  const { nodeIp, addresses, ports } = task
  const isMapped = ports.some(({ hostPort }) => hostPort !== undefined)
  return [
    ...buildAddressRecords(`${own}.agentip.${DCOS_ZONE}`, [nodeIp]),
    ...buildAddressRecords(containerName(own), addresses),
    ...buildAddressRecords(
      `${own}.autoip.${DCOS_ZONE}`,
      isMapped || addresses.length === 0 ? [nodeIp] : addresses,
    ),
  ]
}

/** The DNS labels that Mesos-DNS gives a task. */
interface MesosNames {
  /**
   * The DNS names that all instances of a service share. The first is the Mesos task's name
   * converted to a single DNS label. If the task's name contains dots and is a valid DNS name, the
   * unchanged name is the second.
   */
  readonly labels: readonly string[]
  /**
   * A DNS label that identifies this one Mesos task. It consists of the task's name, a hyphen and a
   * per-task suffix.
   */
  readonly unique: string
  readonly framework: string
}

/**
 * Each task has a DNS label of the form `<task name>-<unique suffix>`. The suffix is truncated to
 * this length, which leaves room for the task name within the 63 bytes of a label.
 */
const SUFFIX_LIMIT = 20

/** Matches every label that can be the name of an instance, and harmless ones such as `my-cache-s3`. */
const INSTANCE_LABEL = /-[a-z\d]{5}(?:-[a-z\d]+)?$/
/** The tasks of such a framework have names below `slave.mesos`, as do those of all other frameworks. */
const FRAMEWORK_BELOW_SLAVE = /(?:^|\.)slave$/
/** This exceeds every result of {@link rankOfServiceName}, because a DNS name has at most 127 labels. */
const RANK_BELOW_SLAVE = 200
const RANK_OF_DOTTED_SCHEDULER = 2 * RANK_BELOW_SLAVE

/**
 * Ranks a service's name in `mesos`. Names in that zone are ambiguous: `db.prod.marathon.mesos` can
 * be the task `db.prod` of `marathon`, or the task `db` of `prod.marathon`. An RRset serves only its
 * lowest rank, so the order of precedence is:
 *
 * 1. the name of an instance, which is the target of SRV records;
 * 2. the name of a service, with the fewest dots first;
 * 3. the same two in a framework whose name ends in `slave`;
 * 4. the name of a scheduler.
 *
 * A name that cannot coincide with one of higher precedence gets rank 0, which takes no memory.
 */
function rankOfServiceName(name: string): number {
  if (name.includes('.')) return name.split('.').length
  return INSTANCE_LABEL.test(name) ? 1 : 0
}

function withRank(records: readonly ResourceRecord[], rank: number): readonly ResourceRecord[] {
  return rank === 0 ? records : records.map(({ key, data }) => ({ key, data, rank }))
}

/**
 * Returns a task's records in the `mesos` zone. As in DC/OS' configuration of Mesos-DNS, they point
 * to the Mesos agent. If the agent has no IPv6 address, the AAAA records point to the container,
 * unless its ports are mapped and therefore differ from the agent's.
 */
function mesosRecords(task: TaskPayload, label: string): readonly ResourceRecord[] {
  const { name, nodeIp, addresses, ports } = task
  const isDirect = familyOf(nodeIp) === 4 && ports.every(({ hostPort }) => hostPort === undefined)
  const targets = [nodeIp, ...addresses.filter((each) => isDirect && familyOf(each) === 6)]
  const suffix = toDnsLabel(task.suffix.slice(0, SUFFIX_LIMIT))
  const hasDots = name.includes('.') && toDnsName(name) === name
  const names: MesosNames = {
    labels: hasDots ? [label, name] : [label],
    unique: `${label.slice(0, 62 - suffix.length)}-${suffix}`,
    framework: toDnsName(task.namespace),
  }
  const { labels, unique, framework } = names
  const records: ResourceRecord[] = []
  const baseRank = FRAMEWORK_BELOW_SLAVE.test(framework) ? RANK_BELOW_SLAVE : 0
  for (const each of [...labels, unique]) {
    const rank = baseRank + (each === unique ? 0 : rankOfServiceName(each))
    const plain = buildAddressRecords(`${each}.${framework}.${MESOS_ZONE}`, targets)
    const onAgent = buildAddressRecords(`${each}.${framework}.slave.${MESOS_ZONE}`, [nodeIp])
    records.push(...withRank(plain, rank), ...withRank(onAgent, rank))
  }
  // The underscores in an SRV name delimit the task's name, so only `slave` is ambiguous there.
  for (const port of ports) records.push(...withRank(portRecords(task, port, names), baseRank))
  return records
}

/**
 * Returns the SRV records for one port of a task. Unlike in Mesos-DNS, they point to the container
 * if the port is not exposed on the Mesos agent's address.
 */
function portRecords(
  { namespace, nodeIp, addresses }: TaskPayload,
  { protocol, port, hostPort, name = '' }: ReportedPort,
  { labels, unique, framework }: MesosNames,
): readonly ResourceRecord[] {
  const isOnHost = addresses.length === 0 || addresses.includes(nodeIp)
  const agentPort = hostPort ?? (isOnHost ? port : undefined)
  const portLabel = toDnsLabel(name)
  const own = labels.map((label) => `_${label}._${protocol}.${framework}`)
  const all = [...own, ...(portLabel ? own.map((each) => `_${portLabel}.${each}`) : [])]
  const names = all.map((each) => `${each}.${MESOS_ZONE}`)
  if (agentPort === undefined) {
    const container = containerName(`${labels[0]}.${toDnsLabel(namespace)}`)
    return port === undefined ? [] : buildSrvRecords(names, port, container)
  }
  const onAgents = own.map((each) => `${each}.slave.${MESOS_ZONE}`)
  return [
    ...buildSrvRecords(names, agentPort, `${unique}.${framework}.${MESOS_ZONE}`),
    ...buildSrvRecords(onAgents, agentPort, `${unique}.${framework}.slave.${MESOS_ZONE}`),
  ]
}

/**
 * Returns the SRV records for the ports of a task's named VIPs, by port number and by port name.
 */
function buildVipClaims({
  namespace,
  ports,
  claimTimesMs = [],
}: TaskPayload): readonly DnsNameClaim[] {
  const claims = new Map<string, DnsNameClaim & { readonly records: ResourceRecord[] }>()
  for (const { protocol, name = '', vips } of ports) {
    for (const label of vips) {
      const { host, address, port } = splitVipLabel(label)
      const vip = `${toDnsName(host)}.${toDnsName(namespace)}`
      if (address !== undefined || port === undefined || vip.startsWith('.')) continue
      const claimant = `${host}@${namespace}`
      const sinceMs = claimTimesMs[1 + claims.size] ?? LAST_RANK_MS
      const claim = claims.get(claimant) ?? {
        subject: `vip ${vip}`,
        claimant,
        sinceMs,
        records: [],
      }
      const target = `${vip}.${VIP_DNS_ZONE}`
      const labels = [String(port), toDnsLabel(name)].filter((each) => each !== '')
      const names = labels.map((each) => `_${each}._${protocol}.${target}`)
      claim.records.push(...buildSrvRecords(names, port, target))
      claims.set(claimant, claim)
    }
  }
  const all = [...claims.values()]
  if (all.length <= MAX_LABELS_PER_NAME) return all
  // A hostile peer does not apply this limit to its tasks.
  const bySubject = Map.groupBy(all, ({ subject }) => subject)
  return all.filter((claim) =>
    bySubject.get(claim.subject)?.slice(0, MAX_LABELS_PER_NAME).includes(claim),
  )
}

/**
 * A Mesos framework gets no DNS record if its name is empty or would shadow the DNS names of
 * masters or agents.
 */
const RESERVED_FRAMEWORK_NAMES = /^(|slave|leader|master\d*)$/

/**
 * Returns the DNS records of a node, of its Mesos agent, and of the schedulers of its frameworks.
 * The node gets no PTR record: a Mesos agent refuses to start if the name of its address changes.
 */
export function buildNodeNames(
  { address, hostName, agentPort, schedulers }: NodeFields,
  { node, isSelf }: { readonly node: NodeId; readonly isSelf: boolean },
): readonly DnsNameClaim[] {
  const label = toDnsLabel(hostName)
  const name = `${label}.node.${DCOS_ZONE}`
  const slave = `slave.${MESOS_ZONE}`
  const records = [
    ...(isSelf ? buildAddressRecords(THIS_NODE_ZONE, [address]) : []),
    ...(label === '' ? [] : buildAddressRecords(name, [address])),
    ...(agentPort === undefined
      ? []
      : [
          ...buildAddressRecords(slave, [address]),
          ...buildSrvRecords([`_slave._tcp.${MESOS_ZONE}`], agentPort, slave),
        ]),
    ...schedulers.flatMap((each) => {
      const framework = toDnsName(each.namespace)
      if (RESERVED_FRAMEWORK_NAMES.test(framework)) return []
      const rank = framework.includes('.') ? RANK_OF_DOTTED_SCHEDULER : 0
      return withRank(buildAddressRecords(`${framework}.${MESOS_ZONE}`, [each.address]), rank)
    }),
  ]
  return [{ subject: `node ${node}`, claimant: '', records }]
}

/** ZooKeeper clients in DC/OS expect the names `zk-1.zk` to `zk-5.zk`. */
const ZOOKEEPER_NAMES = 5
/** A report of the masters that is dated further ahead than this counts as being from the future. */
const MAX_CLOCK_SKEW_MS = 60_000

/**
 * Builds the DNS records of the Mesos masters, such as `leader.mesos`, from one node's report.
 * Several nodes can send such reports; DNS serves the one with the most recent leader change. A
 * report from the future ranks last, because it would otherwise outlast every later leader change.
 */
export function buildMasterNames(
  masters: MasterReport,
  receivedWallMs: number,
): readonly DnsNameClaim[] {
  const { sinceMs, leaderPort, addresses } = masters
  const sorted = addresses.toSorted()
  const zookeepers = Array.from({ length: sorted.length && ZOOKEEPER_NAMES }, (_, index) =>
    buildAddressRecords(`zk-${index + 1}.zk`, sorted.slice(index % sorted.length).slice(0, 1)),
  )
  const records = [
    ...[DCOS_ZONE, MESOS_ZONE].flatMap((origin) =>
      buildAddressRecords(`master.${origin}`, addresses),
    ),
    ...sorted.flatMap((address, index) =>
      buildAddressRecords(`master${index}.${MESOS_ZONE}`, [address]),
    ),
    ...zookeepers.flat(),
    ...(leaderPort === undefined ? [] : leaderRecords(masters, leaderPort)),
  ]
  // Several nodes may report the addresses of the Mesos masters, and DNS must serve the newest
  // report. The report whose `claimant` string sorts first wins, so invert the timestamp to make
  // newer reports sort first.
  const rank = sinceMs > receivedWallMs + MAX_CLOCK_SKEW_MS ? 1 : 0
  const claimant = rank + String(Number.MAX_SAFE_INTEGER - sinceMs).padStart(16, '0')
  return [{ subject: 'masters', claimant, records }]
}

function leaderRecords({ addresses }: MasterReport, port: Port): readonly ResourceRecord[] {
  const leader = addresses.slice(0, 1)
  return [
    ...[DCOS_ZONE, MESOS_ZONE].flatMap((origin) => buildAddressRecords(`leader.${origin}`, leader)),
    ...buildSrvRecords(
      [`_leader._tcp.${MESOS_ZONE}`, `_leader._udp.${MESOS_ZONE}`],
      port,
      `leader.${MESOS_ZONE}`,
    ),
  ]
}
