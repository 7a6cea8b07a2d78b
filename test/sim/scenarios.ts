/** The gossip scenarios, which the simulation tests and `npm run sim` select by name. */

import { below, between, oneOf, shuffled, someOf } from '../../testbed/random.ts'
import { Addresses } from './addresses.ts'
import { evict } from './evict.ts'
import { injectFaults } from './faults.ts'
import { WAN } from './network.ts'
import { bringUp, type Scenario, type Scene } from './scenario.ts'
import { keepChanging, randomChanges, repeat } from './workload.ts'

/** Random faults and record changes, determined by the seed. */
const random: Scenario = {
  summary: 'random faults of all kinds while records change',
  settleMs: 90_000,
  play: (scene) => playRandom(scene, 2000),
}

const calm: Scenario = {
  summary: 'no faults: no node may become suspect',
  settleMs: 15_000,
  play: (scene) => {
    const { simulation, checks } = scene
    checks.expects = { isFaultless: true, isHonest: true }
    bringUp(scene)
    keepChanging(simulation, { untilMs: simulation.nowMs + 20_000, everyMs: 100 })
    simulation.runFor(20_000)
  },
}

const wan: Scenario = {
  ...random,
  summary: 'as random, with delays of sites around the world',
  network: WAN,
}

const short: Scenario = {
  ...random,
  summary: 'as random, where dead nodes and deletions are forgotten after 20 s',
  engine: { retentionMs: 20_000, minSuspicionMs: 1000 },
  settleMs: 240_000,
}

const byzantine: Scenario = {
  summary: 'as random, where some members tamper with forwarded messages',
  settleMs: 120_000,
  play: (scene) => {
    const { simulation, checks, nodes } = scene
    checks.expects = { isFaultless: false, isHonest: false }
    scene.stage.addHosts(nodes, 3)
    const liars = shuffled(simulation.random, simulation.hosts).slice(0, Math.ceil(nodes / 10))
    for (const host of liars) host.isByzantine = true
    playRandom(scene, 4000)
    for (const host of liars) host.isByzantine = false
  },
}

const split: Scenario = {
  summary: 'a partition into two halves for a minute',
  settleMs: 60_000,
  play: (scene) => {
    const { simulation } = scene
    bringUp(scene)
    const order = shuffled(simulation.random, simulation.hosts)
    const left = order.slice(0, order.length / 2)
    const right = order.slice(order.length / 2)
    const heal = simulation.network.split(left, right)
    keepChanging(simulation, { untilMs: simulation.nowMs + 60_000, everyMs: 200 })
    simulation.runFor(60_000)
    heal()
  },
}

const restart: Scenario = {
  summary: 'all daemons end at once and start again within five seconds',
  settleMs: 60_000,
  play: (scene) => playRestart(scene, true),
}

const loss: Scenario = {
  summary: 'all machines are lost with their disks at once and return with new identities',
  settleMs: 90_000,
  play: (scene) => playRestart(scene, false),
}

const rolling: Scenario = {
  summary: 'one daemon after the other restarts',
  settleMs: 30_000,
  play: (scene) => {
    const { simulation, stage } = scene
    bringUp(scene)
    for (const host of shuffled(simulation.random, simulation.hosts)) {
      stage.restart(host, { keepsDisk: true, afterMs: between(simulation.random, 100, 3000) })
      if (simulation.random.next() < 0.3) {
        simulation.publish(host, randomChanges(simulation.random, host))
      }
      simulation.runFor(500)
    }
    simulation.runFor(3000)
  },
}

const sleeper: Scenario = {
  summary: 'some daemons stall for longer than the retention period',
  engine: { retentionMs: 20_000, minSuspicionMs: 1000 },
  settleMs: 180_000,
  play: (scene) => {
    const { simulation } = scene
    bringUp(scene)
    const sleepers = shuffled(simulation.random, simulation.hosts).slice(0, 1 + scene.nodes / 10)
    for (const host of sleepers) simulation.pause(host, between(simulation.random, 25_000, 90_000))
    keepChanging(simulation, { untilMs: simulation.nowMs + 90_000, everyMs: 200 })
    simulation.runFor(91_000)
  },
}

const away: Scenario = {
  summary: 'a partition outlasts the retention period, so both sides forget each other',
  engine: { retentionMs: 20_000, minSuspicionMs: 1000 },
  settleMs: 180_000,
  play: (scene) => {
    const { simulation } = scene
    bringUp(scene)
    const side = new Set(
      someOf(simulation.random, simulation.hosts, between(simulation.random, 0.1, 0.5)),
    )
    const others = simulation.hosts.filter((host) => !side.has(host))
    const heal = simulation.network.split(side, others)
    const lastsMs = oneOf(simulation.random, [26_000, 50_000, 100_000])
    keepChanging(simulation, { untilMs: simulation.nowMs + lastsMs, everyMs: 200 })
    simulation.runFor(lastsMs)
    heal()
  },
}

const flapping: Scenario = {
  summary: 'a few links open and close all the time, in one direction or both',
  settleMs: 30_000,
  play: (scene) => {
    const { simulation } = scene
    bringUp(scene)
    const endMs = simulation.nowMs + 30_000
    for (let count = 0; count < 5; count++) flapUntil(scene, endMs)
    keepChanging(simulation, { untilMs: endMs, everyMs: 100 })
    simulation.runUntil(endMs + 1000)
  },
}

const oneway: Scenario = {
  summary: 'some nodes can only send or only receive',
  settleMs: 60_000,
  play: (scene) => {
    const { simulation } = scene
    bringUp(scene)
    const cuts = someOf(simulation.random, simulation.hosts, 0.1).map((host) =>
      simulation.random.next() < 0.5
        ? simulation.network.cut([host], simulation.hosts)
        : simulation.network.cut(simulation.hosts, [host]),
    )
    keepChanging(simulation, { untilMs: simulation.nowMs + 40_000, everyMs: 100 })
    simulation.runFor(40_000)
    for (const heal of cuts) heal()
  },
}

const lastword: Scenario = {
  summary:
    'the last changes before a crash reach one node alone; the owner continues from older ones',
  settleMs: 30_000,
  play: (scene) => {
    const { simulation, stage } = scene
    const { network } = simulation
    bringUp(scene)
    const [owner, confidant, ...rest] = shuffled(simulation.random, simulation.hosts)
    if (owner === undefined || confidant === undefined) return
    const healOwner = network.split([owner], rest)
    const healConfidant = network.split([confidant], rest)
    for (let count = 0; count < 5; count++) {
      simulation.publish(owner, randomChanges(simulation.random, owner))
      simulation.runFor(between(simulation.random, 100, 1000))
    }
    simulation.crash(owner, { keepsDisk: true })
    const healBoth = network.split([confidant], [owner])
    healOwner()
    simulation.publish(owner, randomChanges(simulation.random, owner))
    stage.start(owner)
    simulation.runFor(15_000)
    simulation.publish(owner, randomChanges(simulation.random, owner))
    simulation.runFor(1000)
    healConfidant()
    healBoth()
  },
}

const addresses: Scenario = {
  summary: 'names contend for few addresses under faults: all nodes must allocate the same VIPs',
  settleMs: 90_000,
  play: (scene) => {
    const { simulation, stage, nodes } = scene
    const plans = new Addresses(simulation)
    simulation.watchers.push(plans)
    scene.alsoAgree((living) => plans.disagreements(living))
    stage.addHosts(nodes, 0)
    stage.joinAll(1000)
    const untilMs = simulation.nowMs + between(simulation.random, 10_000, 60_000)
    repeat(simulation, { everyMs: 300, untilMs }, () => {
      const host = oneOf(simulation.random, simulation.hosts)
      plans.change(host, below(simulation.random, 1000))
    })
    repeat(simulation, { everyMs: 1000, untilMs: untilMs + 100_000 }, () => plans.tick())
    injectFaults({ stage, simulation, untilMs }, 2000, (text) => scene.say(text))
    simulation.runUntil(untilMs + 1000)
    stage.joinAll(1000)
    simulation.runFor(1500)
  },
}

export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  calm,
  random,
  wan,
  short,
  byzantine,
  split,
  restart,
  loss,
  rolling,
  sleeper,
  away,
  flapping,
  oneway,
  lastword,
  addresses,
  evict,
}

function playRandom(scene: Scene, faultEveryMs: number): void {
  const { simulation, stage, nodes } = scene
  const { random: source, network } = simulation
  if (simulation.hosts.length === 0) stage.addHosts(nodes, 3)
  stage.joinAll(oneOf(source, [10, 1000, 10_000]))
  const untilMs = simulation.nowMs + between(source, 10_000, 120_000)
  const before = network.settings
  network.settings = {
    ...before,
    duplicateRate: oneOf(source, [0, 0.05]),
    reorderRate: oneOf(source, [0, 0.1]),
  }
  keepChanging(simulation, { untilMs, everyMs: oneOf(source, [50, 500, 5000]) })
  injectFaults({ stage, simulation, untilMs }, faultEveryMs, (text) => scene.say(text))
  simulation.runUntil(untilMs + 1000)
  network.settings = before
  stage.joinAll(1000)
  simulation.runFor(1500)
}

function playRestart(scene: Scene, keepsDisk: boolean): void {
  const { simulation, stage } = scene
  bringUp(scene)
  for (const host of stage.living) {
    if (simulation.random.next() < 0.2) {
      simulation.publish(host, randomChanges(simulation.random, host))
    }
  }
  simulation.runFor(between(simulation.random, 0, 100))
  for (const host of stage.living) {
    stage.restart(host, { keepsDisk, afterMs: between(simulation.random, 50, 5000) })
  }
  simulation.runFor(5500)
}

function flapUntil({ simulation }: Scene, endMs: number): void {
  const { random: source, network } = simulation
  const [one, other] = shuffled(source, simulation.hosts)
  if (one === undefined || other === undefined) return
  const isBothWays = source.next() < 0.5
  let heal: (() => void) | undefined
  const turn = (): void => {
    const isOpen = heal === undefined
    heal?.()
    heal = undefined
    if (simulation.nowMs >= endMs) return
    if (isOpen) heal = isBothWays ? network.split([one], [other]) : network.cut([one], [other])
    simulation.at(simulation.nowMs + between(source, 50, 1500), turn)
  }
  turn()
}
