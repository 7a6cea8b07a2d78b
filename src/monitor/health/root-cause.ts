/**
 * Root cause analysis: groups the failing backends by their likely cause, and gives the operator
 * evidence and a hint for each cause. It performs no I/O.
 *
 * Five rules run in order of certainty: unreachable hosts, problems of nodes that drop traffic,
 * partitioned clients, faulty hosts and bad deployments. Each rule sees only the failures that earlier rules left unexplained. An
 * isolated backend failure is not reported as a cause, because a large cluster always has some
 * failing task. The other problems that nodes report, such as clock skew, are listed last.
 */

import { setImmediate as nextEventLoopTurn } from 'node:timers/promises'
import { PROBLEMS, type ProblemSpec, toRemoteHint } from '../../base/problem-codes.ts'
import { formatCount, formatList, formatToBe } from '../../base/text.ts'
import type { NodeRow, RootCause } from '../../model/cluster-view.ts'
import type { NodeId } from '../../model/node.ts'
import type { TaskNameLister } from '../inputs.ts'
import { type BackendState, listStartTimes } from './service-health.ts'

/** The state of the cluster's nodes and backends, as input to the root cause analysis. */
export interface CauseInputs {
  readonly nowMs: number
  /** True if this node cannot reach any peer. */
  readonly isIsolated: boolean
  readonly nodes: readonly NodeRow[]
  /** All backends of the services that are not healthy. */
  readonly backends: readonly BackendState[]
  /**
   * The backends that are failing: their host is unreachable, their health check fails, or clients
   * cannot connect to them.
   */
  readonly failing: readonly BackendState[]
  readonly listTaskNames: TaskNameLister
}

/**
 * For this long after a host has died, its backends are counted as failing in their services'
 * health. After that they are ignored, because the scheduler has presumably either replaced their
 * tasks or never will.
 */
export const DEAD_HOST_RETENTION_MS: number = 15 * 60_000
/**
 * A backend that its own node finds unhealthy within this time after it was added points to a bad
 * deployment. Failed connects do not, because a fault of the network looks the same.
 */
const DEPLOYMENT_WINDOW_MS = 10 * 60_000
/**
 * A daemon that is silent for less than this is presumably busy. A crashed daemon is silent for
 * longer, because systemd waits this long before it starts the daemon again.
 */
const DAEMON_STALL_MS = 2000
/** If more than this many hosts are unreachable, they are reported together as one root cause. */
const MAX_SEPARATE_HOSTS = 3

/** A likely root cause, with the backend failures that it explains. */
interface Finding extends Omit<RootCause, 'services'> {
  readonly explained: readonly BackendState[]
}

type Rule = (failing: readonly BackendState[], facts: CauseInputs) => Finding[]

/** Returns the likely causes of backend failures, starting with the one that explains the most. */
export async function findRootCauses(facts: CauseInputs): Promise<RootCause[]> {
  // This node counts as cut off from the network only if it reaches neither the daemon nor the host
  // of any peer. If a host still answers probes, the network works: the daemon there is down, or
  // the gossip port is blocked.
  const isCutOff = facts.isIsolated && !facts.nodes.some(isUnmanaged)
  if (isCutOff) return [describePartition(facts)]
  const findings: Finding[] = []
  let { failing } = facts
  for (const rule of [
    findUnreachableHosts,
    findDroppingNodes,
    findPartitionedClients,
    findFaultyHosts,
    findBadDeployments,
  ] satisfies Rule[]) {
    const found = rule(failing, facts)
    if (found.length === 0) continue
    // Yield to the event loop, because a large outage can have tens of thousands of failing
    // backends.
    await nextEventLoopTurn()
    const explained = new Set(found.flatMap((each) => each.explained))
    failing = failing.filter((each) => !explained.has(each))
    findings.push(...found)
    await nextEventLoopTurn()
  }
  findings.sort((left, right) => right.explained.length - left.explained.length)
  const causes = findings.map(({ explained, ...cause }) => ({
    ...cause,
    services: servicesOf(explained),
  }))
  const others = problemCauses(facts.nodes, false)
  return [...causes, ...describeUnmanagedHosts(facts), ...others]
}

function describePartition({ nodes }: CauseInputs): RootCause {
  const unreachable = nodes.filter(isUnreachable)
  return {
    kind: 'node',
    title: 'This node is partitioned from the cluster',
    sinceMs: listStartTimes(unreachable).at(-1),
    evidence: [
      `It cannot reach any of the ${unreachable.length} other nodes.`,
      'It keeps the last backends of every service, and its view of the cluster may be stale.',
    ],
    hint: 'Check the status from another node. Check the network and the firewall of this host.',
    services: [],
    hosts: nodes.filter(({ isSelf }) => isSelf).map(({ host }) => host),
  }
}

/**
 * Returns root causes for unreachable hosts. If most hosts of a zone are unreachable, the zone is
 * reported as one cause.
 */
function findUnreachableHosts(failing: readonly BackendState[], facts: CauseInputs): Finding[] {
  const { nodes, nowMs } = facts
  const lost = Map.groupBy(
    failing.filter(({ fault }) => fault === 'unreachable'),
    ({ host }) => host,
  )
  const isRelevant = ({ host, sinceMs = 0, isDrained }: NodeRow) =>
    lost.has(host) || (nowMs - sinceMs < DEAD_HOST_RETENTION_MS && !isDrained)
  const unreachable = nodes.filter((node) => isUnreachable(node) && isRelevant(node))
  const alive = nodes.filter(({ state }) => state === 'alive')
  const zones = [...Map.groupBy(unreachable, ({ zone }) => zone)].flatMap(([zone, members]) => {
    const rest = alive.filter((node) => node.zone === zone).length
    const isMost = members.length >= Math.max(2, 2 * rest) && rest < alive.length
    return zone !== undefined && isMost ? [members] : []
  })
  const inZones = new Set(zones.flat())
  const others = unreachable.filter((node) => !inZones.has(node))
  const groups = others.length > MAX_SEPARATE_HOSTS ? [others] : others.map((node) => [node])
  return [...zones, ...groups].map((group) => {
    const hosts = group.map(({ host }) => host)
    const explained = hosts.flatMap((host) => lost.get(host) ?? [])
    const [subject, verb] = [describeHosts(hosts, nodes), formatToBe(hosts.length)]
    const isZone = zones.includes(group)
    // Tasks without a VIP are not monitored, but their clients fail too.
    const tasks =
      group.length > MAX_SEPARATE_HOSTS
        ? []
        : group.flatMap(({ id }) => facts.listTaskNames(id as NodeId))
    return {
      kind: isZone ? 'zone' : 'host',
      hosts,
      explained,
      sinceMs: listStartTimes(group)[0],
      title:
        explained.length > 0
          ? `${describeShare(explained, facts)} on ${subject}, which ${verb} unreachable`
          : `No response from ${subject}`,
      evidence: [
        `Gossip gets no answer from ${formatList(hosts)}; ${formatCount(alive.length, 'other node')} ${formatToBe(alive.length)} alive.`,
        explained.length > 0 ? describeImpact(explained) : 'No VIP has a backend there.',
        ...(tasks.length > 0
          ? [`Tasks that ran there: ${formatList([...new Set(tasks)], 8)}.`]
          : []),
      ],
      hint: isZone
        ? 'Check the power of the zone, and the network to it.'
        : `Check power and network there. If it is gone for good: \`navstar nodes forget ${hosts[0]}\`.`,
    }
  })
}

/** Attributes failed connections to a problem of the backend's node, or of the nodes of all its clients. */
function findDroppingNodes(failing: readonly BackendState[], { nodes }: CauseInputs): Finding[] {
  return problemCauses(nodes, true).map((cause) => {
    const hosts = new Set(cause.hosts)
    const explained = failing.filter(
      ({ fault, host, clients = [] }) =>
        fault === 'unanswered' &&
        (hosts.has(host) || (clients.length > 0 && clients.every((each) => hosts.has(each)))),
    )
    return { ...cause, explained }
  })
}

/**
 * Detects a network partition on the client side: backends on several hosts fail, but only for one
 * client host or only for the clients in one zone.
 */
function findPartitionedClients(
  failing: readonly BackendState[],
  { nodes }: CauseInputs,
): Finding[] {
  const zoneOf = new Map(nodes.map(({ host, zone }) => [host, zone]))
  const hasZones = new Set(zoneOf.values()).size > 1
  const byLocation = Map.groupBy(failing, ({ clients = [] }) => {
    const locations = removeDuplicates(
      clients.map((host) => (hasZones && zoneOf.get(host)) || host),
    )
    return locations.length === 1 ? locations[0] : undefined
  })
  byLocation.delete(undefined)
  const self = nodes.find(({ isSelf }) => isSelf)?.host ?? ''
  return [...byLocation.values()].flatMap((all) => {
    const hosts = removeDuplicates(all.flatMap(({ clients = [] }) => clients))
    // Failure reports from one client are ambiguous: the client may be cut off from the network, or
    // it may be the only user of a broken service. Blame the client's network only in two cases.
    // Either this node can reach the backends, or this node is the client and several services fail
    // for it.
    const isInside = hosts.includes(self) && servicesOf(all).length > 1
    const explained = isInside ? all : all.filter(({ state }) => state === 'active')
    const servers = hostsOf(explained)
    if (servers.length < 2) return []
    return {
      kind: 'clients',
      hosts,
      explained,
      sinceMs: listStartTimes(explained)[0],
      title: `Only clients on ${describeHosts(hosts, nodes)} fail`,
      evidence: [
        `They cannot reach ${explained.length} backends on ${servers.length} hosts, which no other host reports.`,
        ...(isInside ? [] : [`These backends answer host ${self}.`]),
        describeImpact(explained),
      ],
      hint: `Test the path from there: \`navstar connect ${explained[0]?.service} --from ${hosts[0]}\`.`,
    } as const
  })
}

/**
 * Finds hosts that respond to gossip but appear to be faulty. A host qualifies if at least a third
 * of its backends fail, and several of the affected services have no failures on any other host.
 */
function findFaultyHosts(failing: readonly BackendState[], facts: CauseInputs): Finding[] {
  const totals = new Map(facts.nodes.map(({ host, backends }) => [host, backends]))
  if (failing.length === 0) return []
  const byService = Map.groupBy(failing, ({ service }) => service)
  return [...Map.groupBy(failing, ({ host }) => host)].flatMap(([host, explained]) => {
    const total = totals.get(host) ?? explained.length
    const own = explained.filter(({ service }) =>
      byService.get(service)?.every((each) => each.host === host),
    )
    const isBroad =
      servicesOf(own).length > 1 && removeDuplicates(own.map(({ task }) => task)).length > 1
    if (!isBroad || explained.length * 3 < total) return []
    return {
      kind: 'host',
      hosts: [host],
      explained,
      sinceMs: listStartTimes(explained)[0],
      title: `${describeShare(explained, facts)} on host ${host}`,
      evidence: [
        `The host is running, but ${explained.length} of its ${total} backends fail.`,
        ...describeReasons(explained),
        describeImpact(explained),
      ],
      hint: `Check its load, disk and firewall. Meanwhile: \`navstar nodes drain ${host}\`.`,
    } as const
  })
}

/**
 * Finds services whose failures began with a deployment. A service qualifies if most of its newly
 * added backends fail, and most of its failing backends are new.
 */
function findBadDeployments(
  failing: readonly BackendState[],
  { backends }: CauseInputs,
): Finding[] {
  const byService = Map.groupBy(backends, ({ service }) => service)
  return [...Map.groupBy(failing, ({ service }) => service)].flatMap(([service, bad]) => {
    const explained = bad.filter(
      ({ addedMs, sinceMs = 0, fault }) =>
        fault === 'unhealthy' && addedMs !== undefined && sinceMs - addedMs < DEPLOYMENT_WINDOW_MS,
    )
    const sinceMs = Math.min(...explained.map(({ addedMs = 0 }) => addedMs))
    const all = byService.get(service) ?? []
    const fresh = all.filter(({ addedMs = 0 }) => addedMs > sinceMs - 10_000).length
    const tasks = removeDuplicates(explained.map(({ task }) => task))
    const isMost = explained.length * 2 > Math.max(fresh, bad.length)
    if (!isMost || (tasks.length < 2 && explained.length < all.length)) return []
    const older = all.length - fresh
    return {
      kind: 'deployment',
      hosts: hostsOf(explained),
      explained,
      sinceMs,
      title: `The failures of ${service} began with its deployment`,
      evidence: [
        `Failing: ${explained.length} of ${formatCount(fresh, 'new backend')}${older > 0 ? `, ${bad.length - explained.length} of ${older} older` : ''}.`,
        ...describeReasons(explained),
        `Tasks: ${formatList(tasks)}.`,
      ],
      // A task may also be isolated, behind a firewall or without a network, which its log does not show.
      hint: `Read the logs of these tasks. Test their network with \`navstar connect ${service}\`, and add --from with a caller that fails.`,
    } as const
  })
}

function describeShare({ length }: readonly BackendState[], { failing }: CauseInputs): string {
  const total = failing.length
  if (length < total) return `${length} of ${total} failing backends ${formatToBe(length)}`
  return total === 1 ? 'The only failing backend is' : `All ${total} failing backends are`
}

function describeImpact(backends: readonly BackendState[]): string {
  return `It affects ${formatList(servicesOf(backends))}.`
}

/**
 * Describes up to two failing backends as evidence for a root cause, one line each. The two
 * backends have different failure reasons.
 */
function describeReasons(backends: readonly BackendState[]): string[] {
  const byReason = new Map(backends.map(({ reason, address }) => [reason, address]))
  return [...byReason].slice(0, 2).map(([reason, address]) => `Backend ${address}: ${reason}.`)
}

/**
 * Returns a single root cause that lists all hosts that are up but whose navstar daemon does not
 * respond. Returns an empty list if there is no such host.
 */
function describeUnmanagedHosts({ nodes, nowMs }: CauseInputs): RootCause[] {
  const unmanaged = nodes.filter((node) => isDaemonDown(node, nowMs))
  if (unmanaged.length === 0) return []
  const hosts = unmanaged.map(({ host }) => host)
  return [
    {
      kind: 'node',
      title: `The daemon does not respond on ${describeHosts(hosts, nodes)}`,
      sinceMs: listStartTimes(unmanaged)[0],
      evidence: [
        `TCP probes are still answered by ${formatList(hosts)}, so the tasks there stay in service.`,
        'New tasks there are not published, and clients there see no changes.',
      ],
      hint: 'Run `systemctl status navstar` there. If the daemon runs, check that the firewall lets the gossip port pass, and that `journalctl -u navstar --grep rejected` shows no other key or version.',
      services: [],
      hosts,
    },
  ]
}

/** True if the node's host runs, and its daemon has been silent for longer than a busy one would be. */
export function isDaemonDown(node: NodeRow, nowMs: number): boolean {
  return isUnmanaged(node) && nowMs - (node.sinceMs ?? -Infinity) >= DAEMON_STALL_MS
}

const isUnmanaged = ({ state }: NodeRow) => state === 'unmanaged'
const isUnreachable = ({ state }: NodeRow) => state === 'suspect' || state === 'dead'
const servicesOf = (all: readonly BackendState[]) =>
  removeDuplicates(all.map(({ service }) => service))
const hostsOf = (all: readonly BackendState[]) => removeDuplicates(all.map(({ host }) => host))

const DEFINITIONS: ReadonlyMap<string, ProblemSpec> = new Map(Object.entries(PROBLEMS))
/** Stands for the problems that only a newer version knows. */
const OTHER: ProblemSpec = { summary: 'There is a problem', hint: 'Run `navstar status`.' }

/** Returns one root cause for each kind of problem that live nodes report, and that drops traffic or does not. */
function problemCauses(nodes: readonly NodeRow[], dropsTraffic: boolean): RootCause[] {
  const alive = nodes.filter(({ state }) => state === 'alive')
  const all = alive.flatMap(({ host, problems }) => problems.map((each) => ({ ...each, host })))
  const byDefinition = Map.groupBy(all, ({ code }) => DEFINITIONS.get(code) ?? OTHER)
  return [...DEFINITIONS.values(), OTHER].flatMap((definition) => {
    const problems = byDefinition.get(definition)
    if (problems === undefined || (definition.dropsTraffic ?? false) !== dropsTraffic) return []
    const { kind = 'node', summary, hint } = definition
    const hosts = removeDuplicates(problems.map(({ host }) => host))
    const byMessage = [...Map.groupBy(problems, ({ message }) => message)].slice(0, 3)
    return {
      kind,
      hosts,
      services: [],
      sinceMs: listStartTimes(problems)[0],
      title: `${summary} on ${describeHosts(hosts, nodes)}`,
      evidence: byMessage.map(
        ([message, members]) => `${formatList(members.map(({ host }) => host))}: ${message}.`,
      ),
      hint: toRemoteHint(hint, hosts[0] ?? ''),
    }
  })
}

/**
 * Describes a group of hosts, for example `host 10.0.0.8`, `all 5 hosts in zone b` or
 * `3 of 40 hosts`.
 */
function describeHosts(hosts: readonly string[], nodes: readonly NodeRow[]): string {
  if (hosts.length === 1) return `host ${hosts[0]}`
  const selected = new Set(hosts)
  const members = nodes.filter(({ state }) => state !== 'left')
  const zones = removeDuplicates(
    members.filter(({ host }) => selected.has(host)).map(({ zone }) => zone),
  )
  const zone = zones.length === 1 ? zones[0] : undefined
  const total = members.filter((node) => zone === undefined || node.zone === zone).length
  const share = hosts.length === total ? `all ${total}` : `${hosts.length} of ${total}`
  return total === members.length ? `${share} hosts` : `${share} hosts in zone ${zone}`
}

/** Removes duplicates and keeps the order of first occurrence. */
export function removeDuplicates<T>(values: readonly T[]): T[] {
  return [...new Set(values)]
}
