/** Generates realistic records and random changes to them. */
import type { Random } from '../../src/base/random.ts'
import { type LocalRecord, localIdOf, RECORD_KINDS } from '../../src/model/record.ts'
import { below, oneOf } from '../../testbed/random.ts'
import type { Changes, Host } from './host.ts'
import type { Simulation } from './simulation.ts'

/** Kind 99 stands for an unknown kind from a newer version. */
const KINDS = [RECORD_KINDS.backends, RECORD_KINDS.names, RECORD_KINDS.addressClaim, 99]
const KEYS_PER_KIND = 8
/** Larger than one chunk of a delta. */
const LARGE_BYTES = 90_000

/** Returns a record with a random value. */
export function randomRecord(random: Random, sizeBytes: number): LocalRecord {
  const kind = oneOf(random, KINDS)
  const key = `tcp/named:/web-${below(random, KEYS_PER_KIND)}@marathon:80`
  return { kind, schema: 1, key, value: randomBytes(random, sizeBytes) }
}

/** Returns random bytes for a record's value. */
export function randomBytes(random: Random, sizeBytes: number): Uint8Array {
  const value = new Uint8Array(sizeBytes)
  for (let index = 0; index < Math.min(sizeBytes, 8); index++) value[index] = below(random, 256)
  return value
}

/** Returns random changes for a host: usually one small record, and a third are deletions. */
export function randomChanges(random: Random, host: Host): Changes {
  const count = random.next() < 0.8 ? 1 : 1 + below(random, 10)
  return Array.from({ length: count }, () => drawChange(random, host))
}

function drawChange(random: Random, host: Host): Changes[number] {
  const ids = [...host.own.keys()]
  if (ids.length > 2 && random.next() < 0.35) return [oneOf(random, ids), undefined]
  const isLarge = random.next() < 0.01
  const record = randomRecord(random, isLarge ? LARGE_BYTES : 8 + below(random, 300))
  return [localIdOf(record), record]
}

/** Makes each host change its records at random times until the end of the run. */
export function keepChanging(simulation: Simulation, rhythm: Rhythm): void {
  const { random } = simulation
  repeat(simulation, rhythm, () => {
    const host = oneOf(random, simulation.hosts)
    simulation.publish(host, randomChanges(random, host))
  })
}

/** The mean interval and the end time of a repeated action. */
export interface Rhythm {
  readonly everyMs: number
  readonly untilMs: number
}

/** Runs an action immediately and then repeatedly. */
export function repeat(simulation: Simulation, rhythm: Rhythm, act: () => void): void {
  const { everyMs, untilMs } = rhythm
  const step = (): void => {
    if (simulation.nowMs >= untilMs) return
    act()
    simulation.at(simulation.nowMs + simulation.random.next() * 2 * everyMs, step)
  }
  simulation.at(simulation.nowMs, step)
}
