import { afterEach, beforeEach, expect, test } from 'vitest'
import { Scope } from '../../src/base/scope.ts'
import type { Effect, EngineInput } from '../../src/gossip/engine/effects.ts'
import { EngineRunner } from '../../src/gossip/runner.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'

/** A fake engine whose due time the test sets. */
class ScriptedEngine {
  nextDueMs = Number.POSITIVE_INFINITY
  readonly handled: { kind: string; nowMs: number }[] = []
  effects: Effect[] = []

  handle({ kind }: EngineInput, nowMs: number): readonly Effect[] {
    this.handled.push({ kind, nowMs })
    if (kind === 'tick') this.nextDueMs = Number.POSITIVE_INFINITY
    return this.effects.splice(0)
  }
}

const clock = new VirtualClock()
let engine: ScriptedEngine
let runner: EngineRunner
let scope: Scope
let performed: string[]

beforeEach(() => {
  engine = new ScriptedEngine()
  performed = []
  scope = new Scope((error) => {
    throw error
  })
  runner = new EngineRunner(clock, {
    engine,
    onHandled: () => performed.push('persisted'),
    perform: (effect) => {
      performed.push(effect.kind)
      if (effect.kind === 'send') runner.handle({ kind: 'unreachable', to: effect.to })
    },
  })
  scope.run((signal) => runner.run(signal))
})
afterEach(() => scope.close())

test('ticks when the engine is due, and not before', async () => {
  const startMs = clock.nowMs()
  engine.nextDueMs = startMs + 50
  runner.handle({ kind: 'start', seeds: [], members: [] })
  await clock.advance(49)
  expect(engine.handled.map(({ kind }) => kind)).toEqual(['start'])
  await clock.advance(1)
  expect(engine.handled.at(-1)).toEqual({ kind: 'tick', nowMs: startMs + 50 })
})

test('wakes up when the engine becomes due earlier', async () => {
  const startMs = clock.nowMs()
  engine.nextDueMs = startMs + 1000
  runner.handle({ kind: 'start', seeds: [], members: [] })
  await clock.advance(10)
  engine.nextDueMs = startMs + 20
  runner.handle({ kind: 'leave' })
  await clock.advance(10)
  expect(engine.handled.at(-1)).toEqual({ kind: 'tick', nowMs: startMs + 20 })
})

test('sleeps while no timer is set', async () => {
  await clock.advance(10_000_000)
  expect(engine.handled).toEqual([])
})

test('persists before performing effects, and handles inputs in order', () => {
  const to = { endpoint: { address: '10.0.0.1' as never, port: 1 } }
  engine.effects = [{ kind: 'send', to, channel: 'stream', messages: [] }, { kind: 'complete' }]
  runner.handle({ kind: 'leave' })
  expect(performed).toEqual(['persisted', 'send', 'complete', 'persisted'])
  expect(engine.handled.map(({ kind }) => kind)).toEqual(['leave', 'unreachable'])
})

test('rejects with the error of a tick', async () => {
  const broken = {
    nextDueMs: clock.nowMs() + 10,
    handle: () => {
      throw new Error('broken')
    },
  }
  const ignore = () => undefined
  const other = new EngineRunner(clock, {
    engine: broken,
    onHandled: ignore,
    perform: ignore,
  })
  const failed = expect(other.run(scope.signal)).rejects.toThrow('broken')
  await clock.advance(10)
  await failed
})

test('stops when its scope closes', async () => {
  engine.nextDueMs = clock.nowMs() + 10
  await scope.close()
  await clock.advance(100)
  expect(engine.handled).toEqual([])
})
