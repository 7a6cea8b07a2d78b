import { describe, expect, it } from 'vitest'
import { createRealSigner } from '../../sim/real-signer.ts'
import { type RunOptions, type RunResult, runScenario } from '../../sim/run.ts'
import type { Scenario } from '../../sim/scenario.ts'
import { SCENARIOS } from '../../sim/scenarios.ts'

function run(name: string, options: Partial<RunOptions>): RunResult {
  return runScenario({
    scenario: SCENARIOS[name] as Scenario,
    nodes: 6,
    seed: 1,
    isCoded: true,
    ...options,
  })
}

describe('gossip', () => {
  it.each(Object.keys(SCENARIOS))('converges after %s', (name) => {
    const replay = `npm run sim -- --scenario ${name} --nodes 6 --seed 1 --wire`
    expect(run(name, {}).failure, replay).toBeUndefined()
  })

  it('comes to rest although tampered responses cause further requests', () => {
    expect(run('byzantine', { nodes: 10, seed: 7 }).failure).toBeUndefined()
  })

  it('converges with real signatures', () => {
    expect(run('rolling', { nodes: 4, createSigner: createRealSigner }).failure).toBeUndefined()
  })

  it('is deterministic for a given seed', () => {
    const [first, second] = [run('rolling', { seed: 5 }), run('rolling', { seed: 5 })]
    expect(second.eventCount).toBe(first.eventCount)
    expect([...second.checks.tally.events]).toEqual([...first.checks.tally.events])
    expect(run('rolling', { seed: 6 }).eventCount).not.toBe(first.eventCount)
  })
})
