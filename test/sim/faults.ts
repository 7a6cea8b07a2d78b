/**
 * Injects random faults into a simulated cluster. Every fault ends before the convergence check.
 */

import { below, between, oneOf, shuffled, someOf } from '../../testbed/random.ts'
import type { Host } from './host.ts'
import type { NetworkSettings } from './network.ts'
import type { Simulation } from './simulation.ts'
import type { Stage } from './stage.ts'
import { repeat } from './workload.ts'

/** The cluster and the time window for fault injection. */
export interface FaultScope {
  readonly stage: Stage
  readonly simulation: Simulation
  /** The time by which all faults must have ended. */
  readonly untilMs: number
}

type Fault = (scope: FaultScope) => void

const FAULTS: Readonly<Record<string, readonly [weight: number, fault: Fault]>> = {
  crash: [4, crash],
  pause: [4, pause],
  cut: [3, cut],
  cutOneWay: [3, cutOneWay],
  flap: [2, flap],
  loss: [3, lose],
  leave: [1, leave],
  move: [1, move],
  clock: [1, stepClock],
  join: [2, join],
  report: [2, report],
  forget: [2, forget],
  massRestart: [0.3, massRestart],
}

/** Injects faults until `untilMs`, on average one per `everyMs`. */
export function injectFaults(
  scope: FaultScope,
  everyMs: number,
  say: (text: string) => void,
): void {
  const { simulation, untilMs } = scope
  repeat(simulation, { everyMs, untilMs }, () => {
    const [name, fault] = draw(scope)
    say(name)
    fault(scope)
  })
}

function draw({ simulation }: FaultScope): readonly [string, Fault] {
  const entries = Object.entries(FAULTS)
  const sum = entries.reduce((total, [, [weight]]) => total + weight, 0)
  let rest = simulation.random.next() * sum
  for (const [name, [weight, fault]] of entries) {
    rest -= weight
    if (rest < 0) return [name, fault]
  }
  return ['crash', crash]
}

/** Picks the duration of a fault: usually short, and never beyond `untilMs`. */
function spanMs({ simulation, untilMs }: FaultScope, maxMs: number): number {
  const span = maxMs * simulation.random.next() ** 3
  return Math.max(1, Math.min(span, untilMs - simulation.nowMs))
}

function drawLiving({ stage, simulation }: FaultScope): Host | undefined {
  const { living } = stage
  return living.length === 0 ? undefined : oneOf(simulation.random, living)
}

function crash(scope: FaultScope): void {
  const host = drawLiving(scope)
  if (host === undefined) return
  const keepsDisk = scope.simulation.random.next() < 0.7
  scope.stage.restart(host, { keepsDisk, afterMs: spanMs(scope, 60_000) })
}

function massRestart(scope: FaultScope): void {
  const { simulation, stage } = scope
  const share = oneOf(simulation.random, [0.3, 0.6, 1])
  const keepsDisk = simulation.random.next() < 0.7
  for (const host of someOf(simulation.random, stage.living, share)) {
    stage.restart(host, { keepsDisk, afterMs: spanMs(scope, 5000) })
  }
}

function pause(scope: FaultScope): void {
  const { simulation, stage } = scope
  const chance = oneOf(simulation.random, [0, 0, 0.1, 0.5])
  const [one] = shuffled(simulation.random, stage.living)
  const hosts = someOf(simulation.random, stage.living, chance)
  for (const host of one === undefined ? hosts : [one, ...hosts]) {
    simulation.pause(host, spanMs(scope, 20_000))
  }
}

function healLater({ simulation }: FaultScope, heal: () => void, afterMs: number): void {
  simulation.at(simulation.nowMs + afterMs, heal)
}

function cut(scope: FaultScope): void {
  const { simulation } = scope
  const share = simulation.random.next()
  const side = new Set(someOf(simulation.random, simulation.hosts, share))
  const others = simulation.hosts.filter((host) => !side.has(host))
  healLater(scope, simulation.network.split(side, others), spanMs(scope, 90_000))
}

function cutOneWay(scope: FaultScope): void {
  const { simulation } = scope
  const from = someOf(simulation.random, simulation.hosts, simulation.random.next())
  const to = someOf(simulation.random, simulation.hosts, simulation.random.next())
  healLater(scope, simulation.network.cut(from, to), spanMs(scope, 60_000))
}

function flap(scope: FaultScope): void {
  const { simulation, untilMs } = scope
  const [one, other] = shuffled(simulation.random, simulation.hosts)
  if (one === undefined || other === undefined) return
  let isOpen = true
  let heal = (): void => {}
  const endMs = simulation.nowMs + spanMs(scope, 30_000)
  const turn = (): void => {
    if (isOpen) heal = simulation.network.cut([one], [other])
    else heal()
    isOpen = !isOpen
    if (simulation.nowMs < Math.min(endMs, untilMs) || !isOpen) {
      simulation.at(Math.min(simulation.nowMs + between(simulation.random, 20, 900), untilMs), turn)
    }
  }
  turn()
}

function lose(scope: FaultScope): void {
  const { network, random } = scope.simulation
  setNetwork(scope, { lossRate: oneOf(random, [0.01, 0.05, 0.2, 0.5]) })
  const calm: Partial<NetworkSettings> = { lossRate: 0 }
  healLater(
    scope,
    () => {
      network.settings = { ...network.settings, ...calm }
    },
    spanMs(scope, 20_000),
  )
}

function setNetwork({ simulation }: FaultScope, change: Partial<NetworkSettings>): void {
  simulation.network.settings = { ...simulation.network.settings, ...change }
}

/** Makes a host leave. Half of the time it later returns with the same identity. */
function leave(scope: FaultScope): void {
  const { stage, simulation } = scope
  const host = drawLiving(scope)
  if (host === undefined || host.index < 3 || simulation.isPaused(host)) return
  stage.leave(host)
  if (simulation.random.next() < 0.5) {
    stage.startAt(host, simulation.nowMs + 1000 + spanMs(scope, 30_000))
  } else {
    simulation.at(simulation.nowMs + 600, () => {
      if (!host.isUp) host.isGone = true
    })
  }
}

/** Restarts a host at another address. */
function move(scope: FaultScope): void {
  const { stage, simulation } = scope
  const host = drawLiving(scope)
  if (host === undefined || host.index < 3) return
  simulation.crash(host, { keepsDisk: true })
  simulation.move(host)
  stage.startAt(host, simulation.nowMs + spanMs(scope, 10_000))
}

/** Shifts a host's wall clock by up to a month, which affects its next start. */
function stepClock(scope: FaultScope): void {
  const host = drawLiving(scope)
  if (host === undefined) return
  host.dateOffsetMs = between(scope.simulation.random, -1, 1) * 30 * 86_400_000
  if (scope.simulation.random.next() < 0.5) {
    scope.stage.restart(host, { keepsDisk: true, afterMs: spanMs(scope, 5000) })
  }
}

function join(scope: FaultScope): void {
  const { stage, simulation } = scope
  if (simulation.hosts.length > 2000) return
  const [host] = stage.addHosts(1, below(simulation.random, 4))
  if (host !== undefined) stage.start(host)
}

/** Simulates an operator evicting a node that looks unresponsive to one host. */
function forget(scope: FaultScope): void {
  const { simulation } = scope
  const host = drawLiving(scope)
  const silent = [...(host?.engine?.members() ?? [])].filter(
    ({ isSelf, state }) => !isSelf && state !== 'alive',
  )
  if (host === undefined || silent.length === 0) return
  simulation.input(host, { kind: 'forget', node: oneOf(simulation.random, silent).id })
}

/** Simulates a false failure report from a host's dataplane. */
function report(scope: FaultScope): void {
  const { simulation } = scope
  const [one, other] = shuffled(simulation.random, scope.stage.living)
  if (one === undefined || other?.node === undefined) return
  simulation.input(one, { kind: 'report', node: other.node })
}
