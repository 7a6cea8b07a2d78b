/**
 * The faults of the chaos test. Each one breaks something, lets some seconds pass and repairs it.
 * A control-plane fault must not fail any request. A data-path fault declares which requests it
 * may fail.
 */
import { readdir, rm, stat, truncate, writeFile } from 'node:fs/promises'
import { join, relative } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../../src/base/exec.ts'
import type { Random } from '../../src/base/random.ts'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { monotonicMs } from '../load/monotonic.ts'
import { withDelay } from '../network/delay.ts'
import { setPortState } from '../network/fabric.ts'
import { below, between, oneOf, shuffled } from '../random.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import type { HostRequestFailure } from './clients.ts'
import { expectRelease, expectSurvival } from './held-connections.ts'
import { FLOATING_ADDRESSES, formatHolders, isEntryHost, listHolders } from './ingress.ts'
import type { ChaosStore, StoreDamage } from './store.ts'
import type { ChaosWorkload } from './workload.ts'

/** The running system, and the operations on it that the faults share. */
export interface FaultTarget {
  readonly random: Random
  readonly cluster: Cluster
  readonly sandbox: Sandbox
  readonly workload: ChaosWorkload
  readonly store: ChaosStore
  /** How long the fault `all-daemons-down` waits before it starts the first daemon again. */
  readonly outageMs: number
  startDaemon(host: ClusterHost): Promise<void>
  /** Starts a host's tasks and clients. */
  startWorkload(host: ClusterHost): Promise<void>
}

/** What a fault has done. */
export interface InjectedFault {
  /** The affected hosts or files, for the log. */
  readonly details: string
  /** Returns true for a request that this fault may fail. Absent for a control-plane fault. */
  readonly excuses?: (failure: HostRequestFailure) => boolean
  /** The same for the outside client. If absent, the floating addresses must not move either. */
  readonly excusesOutside?: (failure: HostRequestFailure) => boolean
}

/** Long enough for gossip to declare a silent node dead in a small cluster. */
const LONG_MS = 7000
/** A generous limit for the time until clients stop using an unreachable backend. */
const FAILOVER_MS = 4000
/** The same until a floating address has one holder again. */
const TAKEOVER_MS = 4500
/** Open connections must outlive a fault of this length. */
const MAX_SHORT_FAULT_MS = 20_000
const BLOCK_GOSSIP = 'meta l4proto { tcp, udp } th dport 62501 drop'

/** All kinds of faults, by the name that `--only` accepts. */
export const FAULTS: Readonly<Record<string, (target: FaultTarget) => Promise<InjectedFault>>> = {
  'daemon-crash': (target) => stopDaemons(target, 'SIGKILL'),
  'daemon-stop': (target) => stopDaemons(target, 'SIGTERM'),

  async 'daemon-freeze'(target) {
    const hosts = pickHosts(target)
    for (const host of hosts) host.signalDaemon('SIGSTOP')
    await pause(target)
    for (const host of hosts) host.signalDaemon('SIGCONT')
    return { details: namesOf(hosts) }
  },

  async 'daemon-reload'(target) {
    const hosts = pickHosts(target)
    await Promise.all(hosts.map((host) => host.reloadDaemon()))
    return { details: namesOf(hosts) }
  },

  /** The first daemon to return runs alone for longer than its attempt to join lasts. */
  async 'all-daemons-down'({ cluster, random, startDaemon, outageMs }) {
    const hosts = shuffled(random, cluster.hosts)
    await Promise.all(hosts.map((host) => host.killDaemon(oneOf(random, ['SIGKILL', 'SIGTERM']))))
    await sleep(outageMs)
    for (const [index, host] of hosts.entries()) {
      await startDaemon(host)
      await sleep(index === 0 ? 5000 : between(random, 0, 1000))
    }
    return { details: `restarted in the order ${namesOf(hosts)}` }
  },

  async 'gossip-blocked'(target) {
    const hosts = pickHosts(target)
    await withFirewallRule(hosts, BLOCK_GOSSIP, () => pause(target))
    return { details: namesOf(hosts) }
  },

  async 'mesos-agent-down'(target) {
    const host = oneOf(target.random, target.cluster.hosts)
    await withFirewallRule([host], 'tcp dport 5051 reject with tcp reset', async () => {
      await host.killDaemon()
      await target.startDaemon(host)
      await sleep(between(target.random, 1000, 4000))
    })
    return { details: `${host.name}, whose daemon restarts meanwhile` }
  },

  'store-down': (target) => restartStore(target, 'intact'),
  'store-emptied': (target) => restartStore(target, 'emptied'),
  'store-restored': (target) => restartStore(target, 'restored'),

  /** The store moves to ZooKeeper and from there to a host, and then to a second host. */
  async 'store-moved'({ cluster, random, store }) {
    const pick = () => oneOf(random, cluster.hosts)
    const holders = shuffled(random, cluster.hosts).slice(0, 2)
    if ((await store.findHolder()) !== undefined) await store.move(pick())
    for (const holder of holders) await store.move(pick(), holder)
    await store.returnHome(pick())
    return { details: `from ZooKeeper to ${namesOf(holders)}` }
  },

  /**
   * The store's host loses power. The remaining hosts keep attaching containers and rebuild the
   * store. The old host must not accept a change when it returns without contact to them.
   */
  async 'store-node-lost'(target) {
    const { cluster, random, store, workload } = target
    const host = (await store.findHolder()) ?? oneOf(random, cluster.hosts)
    const pickSurvivor = () =>
      oneOf(
        random,
        cluster.hosts.filter((each) => each !== host),
      )
    await store.move(pickSurvivor(), host)
    const offMs = monotonicMs()
    await host.powerOff()
    await workload.attachContainer(pickSurvivor())
    const successor = pickSurvivor()
    await store.move(pickSurvivor(), successor)
    await withFirewallRule([host], BLOCK_GOSSIP, async () => {
      await host.powerOn()
      await target.startDaemon(host)
      await target.startWorkload(host)
      const add = host.navstar('networks', 'add', 'stale', '--subnet', '10.201.0.0/16/24')
      if (!(await add.catch(String)).includes('fenced'))
        throw new Error(`${host.name} is not fenced`)
    })
    await store.returnHome(successor)
    return {
      details: `${host.name}, rebuilt on ${successor.name}`,
      ...excusePowerLoss(host, offMs),
    }
  },

  async 'state-file-damaged'({ cluster, random, startDaemon }) {
    const host = oneOf(random, cluster.hosts)
    await host.killDaemon()
    const path = oneOf(random, await listStateFiles(host))
    const [damage, apply] = oneOf(random, Object.entries(FILE_DAMAGE))
    await apply(path, (await stat(path)).size)
    await startDaemon(host)
    return { details: `${host.name}: ${relative(host.statePath, path)} is ${damage}` }
  },

  async 'state-directory-lost'({ cluster, random, startDaemon }) {
    const host = oneOf(random, cluster.hosts)
    await host.killDaemon()
    for (const path of await listStateFiles(host)) await rm(path)
    await startDaemon(host)
    return { details: host.name }
  },

  'power-loss': (target) => losePower(target, oneOf(target.random, target.cluster.hosts)),

  partition(target) {
    const hosts = shuffled(target.random, target.cluster.hosts)
    const size = 1 + below(target.random, hosts.length - 1)
    return cutBetween(target, hosts.slice(0, size), hosts.slice(size))
  },

  /** Two hosts cannot reach each other, but gossip lists both as alive, because peers reach them. */
  'one-link-cut'(target) {
    const hosts = shuffled(target.random, target.cluster.hosts)
    return cutBetween(target, hosts.slice(0, 1), hosts.slice(1, 2))
  },

  /** Like a virtual machine during a snapshot: neither its processes nor its kernel answer. */
  'host-pause': (target) =>
    impairHost(target, async (host) => {
      const freezer = join(host.sandbox.cgroup, 'cgroup.freeze')
      await writeFile(freezer, '1')
      await withSilentPort(target.sandbox, host, () =>
        sleep(between(target.random, LONG_MS, MAX_SHORT_FAULT_MS)),
      )
      await writeFile(freezer, '0')
    }),

  'slow-link': (target) =>
    impairHost(target, ({ name }) =>
      withDelay(target.sandbox, name, between(target.random, 300, 1000), () => sleep(2 * LONG_MS)),
    ),

  /** The host stays off until the clients that wait for it have been told. */
  async 'long-power-loss'(target) {
    const [client, server] = shuffled(target.random, target.cluster.hosts) as [
      ClusterHost,
      ClusterHost,
    ]
    let offMs = 0
    await expectRelease({ workload: target.workload, client, server }, () => {
      offMs = monotonicMs()
      return server.powerOff()
    })
    return restorePower(target, server, offMs)
  },

  /** A task dies while its host has no daemon, and an unrelated program takes its port. */
  async 'port-taken-over'({ cluster, random, workload, startDaemon }) {
    const host = oneOf(random, cluster.hosts)
    await host.killDaemon()
    // The task's UDP port is dropped only if a probe has seen its TCP port open
    // (docs/reference/limits.md).
    await sleep(between(random, 2500, 4000))
    await workload.killServer(host, 'db')
    await sleep(5000)
    await workload.startServer(host, 'db', { name: `intruder@${host.name}` })
    await sleep(2000)
    await workload.killServer(host, 'db')
    await workload.startServer(host, 'db')
    await startDaemon(host)
    // Without a daemon, the host's own clients cannot learn that the port has changed hands.
    const excuses = (failure: HostRequestFailure) =>
      failure.label === `db-${host.name}` && (!failure.isMisdirected || failure.host === host.name)
    return { details: host.name, excuses }
  },

  async 'holder-daemon-down'(target) {
    const host = await pickHolder(target)
    const signal = oneOf(target.random, ['SIGKILL', 'SIGTERM', 'SIGSTOP'] as const)
    if (signal === 'SIGSTOP') host.signalDaemon(signal)
    else await host.killDaemon(signal)
    await sleep(LONG_MS)
    if (signal === 'SIGSTOP') host.signalDaemon('SIGCONT')
    else await target.startDaemon(host)
    return { details: `${host.name}, ${signal}` }
  },

  'holder-power-loss': async (target) => losePower(target, await pickHolder(target)),

  /** The holder loses contact to the hosts and the router, with or without losing its carrier. */
  async 'holder-cut-off'(target) {
    const { cluster, random, sandbox } = target
    const host = await pickHolder(target)
    const others = cluster.hosts.filter((each) => each !== host)
    const isSilent = oneOf(random, [true, false])
    const wait = () => Promise.all([sleep(LONG_MS), awaitOneHolder(others)]).then(() => undefined)
    const cutMs = monotonicMs()
    if (isSilent) await withSilentPort(sandbox, host, wait)
    else {
      await setPortState(sandbox, host.name, 'down')
      await wait()
      await setPortState(sandbox, host.name, 'up')
    }
    const healedMs = monotonicMs()
    const settledMs = await awaitOneHolder(cluster.hosts, FAILOVER_MS)
    return {
      details: `${host.name}, ${isSilent ? 'silently' : 'by its link'}`,
      excuses: excuseCut([host], others, cutMs),
      excusesOutside: (failure) =>
        failure.label.endsWith(host.name) ||
        isDuring(failure, cutMs, cutMs + FAILOVER_MS) ||
        isDuringTakeover(failure, healedMs, settledMs),
    }
  },

  /** The drain also leaves the host's `db` without a backend, and resets the connections to its `web`. */
  async 'holder-drained'(target) {
    const host = await pickHolder(target)
    const startMs = monotonicMs()
    await host.navstar('nodes', 'drain', host.ip, '--yes')
    const drainedMs = monotonicMs()
    await awaitOneHolder(target.cluster.hosts.filter((each) => each !== host))
    await host.navstar('nodes', 'undrain', host.ip)
    const isReset = ({ label, kind }: HostRequestFailure) => label === 'web' && kind === 'open tcp'
    return {
      details: host.name,
      excuses: (failure) =>
        isReset(failure) ||
        (failure.label === `db-${host.name}` && failure.kind !== 'dns' && !failure.isMisdirected),
      excusesOutside: (failure) =>
        isReset(failure) || isDuringTakeover(failure, startMs, drainedMs),
    }
  },
}

const FILE_DAMAGE: Readonly<Record<string, (path: string, sizeBytes: number) => Promise<void>>> = {
  missing: (path) => rm(path),
  empty: (path) => truncate(path),
  torn: (path, sizeBytes) => truncate(path, Math.floor(sizeBytes / 2)),
  'zero-filled': (path, sizeBytes) => writeFile(path, Buffer.alloc(sizeBytes)),
}

async function losePower(target: FaultTarget, host: ClusterHost): Promise<InjectedFault> {
  const offMs = monotonicMs()
  await host.powerOff()
  await Promise.all([
    sleep(between(target.random, 1000, LONG_MS)),
    awaitOneHolder(target.cluster.running),
  ])
  return restorePower(target, host, offMs)
}

async function restorePower(
  target: FaultTarget,
  host: ClusterHost,
  offMs: number,
): Promise<InjectedFault> {
  await host.powerOn()
  await target.startDaemon(host)
  await target.startWorkload(host)
  return { details: host.name, ...excusePowerLoss(host, offMs) }
}

/** Impairs a host that is no entry host. Requests with a timeout may fail, but no held connection. */
async function impairHost(
  { cluster, random, workload }: FaultTarget,
  impair: (host: ClusterHost) => Promise<void>,
): Promise<InjectedFault> {
  const server = oneOf(
    random,
    cluster.hosts.filter((each) => !isEntryHost(each)),
  )
  const client = oneOf(
    random,
    cluster.hosts.filter((each) => each !== server),
  )
  const [startMs, endMs] = await expectSurvival({ workload, client, server }, async () => {
    const beginMs = monotonicMs()
    await impair(server)
    return [beginMs, monotonicMs()] as const
  })
  const { excuses, excusesOutside } = excusePowerLoss(server, startMs)
  const isInFlight = (failure: HostRequestFailure) => isDuring(failure, endMs, endMs)
  return {
    details: server.name,
    excuses: (failure) => excuses(failure) || isInFlight(failure),
    excusesOutside: (failure) => excusesOutside(failure) || isInFlight(failure),
  }
}

/** The switch drops all frames of a host, whose link keeps its carrier. */
function withSilentPort(
  sandbox: Sandbox,
  { name }: ClusterHost,
  work: () => Promise<void>,
): Promise<void> {
  const chains = Object.entries({ prerouting: 'iifname', postrouting: 'oifname' }).map(
    ([hook, port]) =>
      `chain ${hook} { type filter hook ${hook} priority 0; ${port} ${name} drop; }`,
  )
  return withNftTable([sandbox.fabric], { family: 'bridge', chains }, work)
}

async function pickHolder({ cluster, random }: FaultTarget): Promise<ClusterHost> {
  return oneOf(random, (await listHolders(cluster.hosts)).flat())
}

/** Returns when each floating address had exactly one holder among these hosts. @throws Error if late */
async function awaitOneHolder(
  hosts: readonly ClusterHost[],
  withinMs = TAKEOVER_MS,
): Promise<number> {
  const deadlineMs = monotonicMs() + withinMs
  for (;;) {
    const isLate = monotonicMs() > deadlineMs
    const holders = await listHolders(hosts)
    if (holders.every(({ length }) => length === 1)) return monotonicMs()
    if (isLate) throw new Error(`the holders after ${withinMs} ms are ${formatHolders(holders)}`)
    await sleep(250)
  }
}

function cutBetween(
  target: FaultTarget,
  left: readonly ClusterHost[],
  right: readonly ClusterHost[],
): Promise<InjectedFault> {
  const { random, workload } = target
  const ends = { workload, client: oneOf(random, left), server: oneOf(random, right) }
  return expectSurvival(ends, () => dropBetween(target, left, right))
}

/** Drops all packets between two groups of hosts. The router still reaches both. */
async function dropBetween(
  { cluster, sandbox }: FaultTarget,
  left: readonly ClusterHost[],
  right: readonly ClusterHost[],
): Promise<InjectedFault> {
  const ports = (hosts: readonly ClusterHost[]) => `{ ${hosts.map(({ name }) => name)} }`
  const rules = [[left, right] as const, [right, left] as const].map(
    ([from, to]) => `iifname ${ports(from)} oifname ${ports(to)} drop;`,
  )
  const chains = [`chain forward { type filter hook forward priority 0; ${rules.join(' ')} }`]
  const isSplit = (await listHolders(cluster.hosts))
    .flat()
    .some((holder) =>
      (left.includes(holder) ? right : right.includes(holder) ? left : []).some(isEntryHost),
    )
  const cutMs = monotonicMs()
  await withNftTable([sandbox.fabric], { family: 'bridge', chains }, () => sleep(LONG_MS))
  const healedMs = monotonicMs()
  const settledMs = await awaitOneHolder(cluster.hosts, FAILOVER_MS)
  // Both sides may have a holder, and each announcement then moves the router's open connections.
  const isMoved = (failure: HostRequestFailure) =>
    isDuringTakeover(failure, failure.kind.startsWith('open') ? cutMs : healedMs, settledMs)
  return {
    details: `${namesOf(left)} | ${namesOf(right)}`,
    excuses: excuseCut(left, right, cutMs),
    excusesOutside: (failure) =>
      isDuring(failure, cutMs, cutMs + FAILOVER_MS) || (isSplit && isMoved(failure)),
  }
}

function excuseCut(
  leftHosts: readonly ClusterHost[],
  rightHosts: readonly ClusterHost[],
  cutMs: number,
) {
  const [left, right] = [leftHosts.map(({ name }) => name), rightHosts.map(({ name }) => name)]
  return (failure: HostRequestFailure) => {
    const { kind, host, label } = failure
    const across = left.includes(host) ? right : right.includes(host) ? left : []
    // Names must keep resolving, because silence never removes a service.
    if (kind === 'dns' || failure.isMisdirected || across.length === 0) return false
    return isBeforeFailover(failure, cutMs) || across.some((name) => label.endsWith(name))
  }
}

function isDuring(
  { startedMs, endedMs }: HostRequestFailure,
  fromMs: number,
  toMs: number,
): boolean {
  return endedMs >= fromMs && startedMs < toMs
}

/** True for a request to a floating address that began to move between `fromMs` and `toMs`. */
function isDuringTakeover(failure: HostRequestFailure, fromMs: number, toMs: number): boolean {
  return (
    FLOATING_ADDRESSES.includes(failure.address) && isDuring(failure, fromMs, toMs + TAKEOVER_MS)
  )
}

/**
 * True for a request to `web` that may still have been sent to a backend that became unreachable at
 * `faultMs`. Connections that were already open fail at any time.
 */
function isBeforeFailover(
  { label, kind, startedMs }: HostRequestFailure,
  faultMs: number,
): boolean {
  return label === 'web' && (kind.startsWith('open') || startedMs < faultMs + FAILOVER_MS)
}

async function stopDaemons(target: FaultTarget, signal: NodeJS.Signals): Promise<InjectedFault> {
  const hosts = pickHosts(target).slice(0, target.cluster.hosts.length - 1)
  await Promise.all(hosts.map((host) => host.killDaemon(signal)))
  await sleep(signal === 'SIGKILL' ? LONG_MS : between(target.random, 0, LONG_MS))
  await Promise.all(hosts.map(target.startDaemon))
  return { details: namesOf(hosts) }
}

function excusePowerLoss({ name }: ClusterHost, offMs: number) {
  return {
    excuses: (failure: HostRequestFailure) =>
      !failure.isMisdirected &&
      (failure.host === name || failure.label.endsWith(name) || isBeforeFailover(failure, offMs)),
    excusesOutside: (failure: HostRequestFailure) =>
      failure.label.endsWith(name) || isDuring(failure, offMs, offMs + FAILOVER_MS),
  }
}

async function restartStore(
  { store, random }: FaultTarget,
  damage: StoreDamage,
): Promise<InjectedFault> {
  const details = await store.restart(damage, damage === 'intact' ? between(random, 500, 4000) : 0)
  await sleep(between(random, 1000, 5000)) // The daemons reconnect with a backoff.
  return { details }
}

/** Applies an nftables rule to the packets that the hosts receive or send, while `work` runs. */
function withFirewallRule(
  hosts: readonly ClusterHost[],
  rule: string,
  work: () => Promise<void>,
): Promise<void> {
  const chains = ['input', 'output'].map(
    (hook) => `chain ${hook} { type filter hook ${hook} priority -10; ${rule}; }`,
  )
  const namespaces = hosts.map(({ sandbox }) => sandbox.namespace)
  return withNftTable(namespaces, { family: 'inet', chains }, work)
}

/** Adds an nftables table to each network namespace, and deletes it again after `work`. */
async function withNftTable(
  namespaces: readonly string[],
  { family, chains }: { readonly family: string; readonly chains: readonly string[] },
  work: () => Promise<void>,
): Promise<void> {
  const apply = (script: string) =>
    Promise.all(
      namespaces.map((each) => execCommand('ip', ['netns', 'exec', each, 'nft', '-f-'], script)),
    )
  await apply(`table ${family} chaos {\n${chains.join('\n')}\n}\n`)
  await work()
  await apply(`delete table ${family} chaos\n`)
}

/** Lists the daemon's state files. Those of `navstar-dns` are left out, because it keeps running. */
async function listStateFiles({ statePath }: ClusterHost): Promise<readonly string[]> {
  const entries = await readdir(statePath, { recursive: true, withFileTypes: true })
  const paths = entries.filter((each) => each.isFile()).map((e) => join(e.parentPath, e.name))
  return paths.filter((path) => !relative(statePath, path).startsWith('dns')).sort()
}

/** Picks between one host and all of them. */
function pickHosts({ cluster, random }: FaultTarget): readonly ClusterHost[] {
  return shuffled(random, cluster.hosts).slice(0, 1 + below(random, cluster.hosts.length))
}

function pause({ random }: FaultTarget): Promise<void> {
  return sleep(between(random, 200, LONG_MS))
}

function namesOf(hosts: readonly ClusterHost[]): string {
  return hosts.map(({ name }) => name).join(' ')
}
