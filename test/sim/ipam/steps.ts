/**
 * The events of a scenario. They are plain values, so they can be generated at random and dropped
 * one by one to shrink a failing run.
 */
import type { Random } from '../../../src/base/random.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { parseIp } from '../../../src/model/ip.ts'
import { below, oneOf } from '../../../testbed/random.ts'
import type { Cluster, SimulatedName } from './cluster.ts'
import type { Daemon } from './daemon.ts'
import type { Host } from './host.ts'

/** An event on one host. */
export interface Step {
  readonly kind: StepKind
  /** The host's index, modulo the number of hosts. */
  readonly which: number
  /** A parameter whose meaning depends on the kind. */
  readonly amount: number
}

/** The relative frequency of each kind of step. */
const WEIGHTS = {
  serve: 40,
  deliver: 40,
  settle: 16,
  lose: 3,
  'deliver-late': 2,
  tick: 6,
  'expire-leases': 3,
  collect: 3,
  wait: 5,
  work: 2,
  'start-container': 24,
  'start-at-address': 3,
  'start-in-vain': 1,
  'end-container': 12,
  'container-dies': 2,
  'start-daemon': 20,
  'kill-daemon': 2,
  'kill-midway': 3,
  crash: 1,
  'keep-image': 1,
  'restore-image': 1,
  cut: 2,
  heal: 8,
  silence: 1,
  voice: 8,
  suspend: 1,
  'step-clock': 1,
  'fill-disk': 1,
  'free-disk': 3,
  'remove-network': 1,
  'make-network': 4,
  'set-networks': 8,
  sweep: 4,
  'lose-files': 2,
  'back-up-store': 2,
  'restore-store': 2,
  'lose-store-node': 1,
  'move-store': 1,
} as const

export type StepKind = keyof typeof WEIGHTS

export const STEP_KINDS: readonly StepKind[] = Object.keys(WEIGHTS) as StepKind[]

const DRAWN: readonly StepKind[] = STEP_KINDS.flatMap((kind) => Array(WEIGHTS[kind]).fill(kind))

/** Generates random steps according to their weights. */
export function generateSteps(random: Random, count: number): readonly Step[] {
  return Array.from({ length: count }, () => ({
    kind: oneOf(random, DRAWN),
    which: below(random, 60),
    amount: below(random, 1000),
  }))
}

type Act = (cluster: Cluster, host: Host, amount: number) => void

const NAMES: readonly SimulatedName[] = ['dcos', 'web']

const ACTS: Readonly<Record<StepKind, Act>> = {
  serve: onDaemon((daemon, amount) => daemon.connection.serve(amount)),
  deliver: onDaemon((daemon, amount) => daemon.connection.deliver(amount)),
  settle: onDaemon((daemon) => daemon.connection.settle()),
  lose: onDaemon((daemon, amount) => daemon.connection.lose(amount)),
  'deliver-late': onDaemon((daemon) => daemon.connection.deliverLate()),
  tick: onDaemon((daemon) => daemon.tick()),
  collect: onDaemon((daemon) => daemon.collect()),
  'expire-leases': (cluster, host) =>
    host.act((daemon) =>
      daemon.expireLeases(cluster.environment.tree, (node) => cluster.isReachable(node, host)),
    ),
  wait: (cluster, _, amount) => cluster.wait(amount * 40),
  work: (cluster, _, amount) => cluster.work(amount % 10 === 0 ? 40 : 1 + (amount % 10)),
  'start-container': (_, host, amount) => host.startContainer(nameOf(amount), [], false),
  'start-at-address': (_, host, amount) => host.startContainer('dcos', addressOf(amount), false),
  'start-in-vain': (_, host, amount) => host.startContainer(nameOf(amount), [], true),
  'end-container': (_, host, amount) => host.endContainer(containerOf(host, amount), true),
  'container-dies': (_, host, amount) => host.endContainer(containerOf(host, amount), false),
  'start-daemon': (cluster, host) => cluster.start(host),
  'kill-daemon': (_, host) => host.kill(),
  'kill-midway': onDaemon((daemon, amount) => {
    daemon.effectsLeft = amount % 5
  }),
  crash: (_, host) => host.crash(),
  'keep-image': (_, host) => host.keepImage(),
  'restore-image': (_, host, amount) => host.restoreImage(amount),
  cut: (_, host) => host.cut(true),
  heal: (_, host) => host.cut(false),
  silence: (_, host) => {
    host.isReachable = false
  },
  voice: (_, host) => {
    host.isReachable = true
  },
  suspend: (cluster, host) => {
    if (!hasOddClock(cluster, host)) host.isSuspended = true
  },
  'step-clock': (cluster, host, amount) => {
    if (hasOddClock(cluster, host)) host.wallOffsetMs = (amount - 500) * 1_000_000
  },
  'fill-disk': (_, host) => {
    host.disk.isFull = true
  },
  'free-disk': (_, host) => {
    host.disk.isFull = false
  },
  'remove-network': (cluster, _, amount) => {
    if (amount % 3 === 0) cluster.removeNetwork(nameOf(amount))
  },
  'make-network': (cluster, _, amount) => cluster.makeNetwork(nameOf(amount)),
  'lose-files': (_, host, amount) => host.loseFiles(amount),
  'back-up-store': (cluster) => cluster.backUpStore(),
  'restore-store': (cluster, _, amount) => cluster.restoreStore(amount),
  'lose-store-node': (cluster) => {
    for (const host of cluster.hosts) host.cut(true)
  },
  // A move that rebuilds the store, or whose copy misses writes, is the step `restore-store`.
  'move-store': (cluster) => {
    for (const host of cluster.hosts) host.cut(false)
    cluster.reconnect()
  },
  sweep: (cluster) => cluster.sweep(),
  'set-networks': (cluster, host) => {
    if (!host.isCut) host.setNetworks(cluster.networks)
  },
}

/** Applies a step, unless its host is suspended. */
export function applyStep(cluster: Cluster, { kind, which, amount }: Step): void {
  const host = cluster.hosts[which % cluster.hosts.length]
  if (host !== undefined && !host.isSuspended) ACTS[kind](cluster, host, amount)
}

function onDaemon(act: (daemon: Daemon, amount: number) => void): Act {
  return (_, host, amount) => host.act((daemon) => act(daemon, amount))
}

function nameOf(amount: number): SimulatedName {
  return NAMES[amount % NAMES.length] ?? 'dcos'
}

/**
 * Half of the hosts have wall clock jumps, and the rest get suspended. A host that suffers both
 * within one renewal interval cannot detect that time has passed (`docs/design/overlay.md`, Rules).
 */
function hasOddClock({ hosts }: Cluster, host: Host): boolean {
  return hosts.indexOf(host) % 2 === 0
}

/** Returns an address anywhere in the network. Most belong to another node's subnet. */
function addressOf(amount: number): readonly Ip[] {
  const address = parseIp(`10.0.0.${amount % 128}`)
  return address === undefined ? [] : [address]
}

function containerOf(host: Host, amount: number) {
  const keys = [...host.containers.keys()]
  return keys[amount % Math.max(1, keys.length)]
}
