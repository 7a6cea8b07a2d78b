/** Contexts, scopes and directories that are cleaned up when the test that created them ends. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import { onTestFinished } from 'vitest'
import type { Clock } from '../src/base/clock.ts'
import type { DaemonContext } from '../src/base/context.ts'
import { HealthRegistry } from '../src/base/health.ts'
import { silentLog } from '../src/base/log.ts'
import { seededRandom } from '../src/base/random.ts'
import { Scope } from '../src/base/scope.ts'
import { StateWriter } from '../src/base/state-dir.ts'
import { VirtualClock } from '../testbed/fakes/clock.ts'

/**
 * Creates a context with its own metrics, random seed and state directory. An error in its scope
 * fails the test.
 */
export function testContext(clock: Clock = new VirtualClock()): DaemonContext {
  // Vitest runs clean-ups in reverse order, so the scope closes before the directory is removed.
  const stateDirectory = testDirectory()
  const scope = testScope()
  const log = silentLog
  const state = new StateWriter({ clock, log, scope })
  return {
    clock,
    random: seededRandom(1),
    log,
    health: new HealthRegistry({ clock, log }),
    registry: new Registry(),
    scope,
    stateDirectory,
    state,
  }
}

const openScopes = new Set<Scope>()

async function closeScope(scope: Scope): Promise<void> {
  openScopes.delete(scope)
  await scope.close()
}

/** Creates a scope that fails the test if any of its tasks fails. */
export function testScope(): Scope {
  const scope = new Scope((error) => {
    throw error
  })
  openScopes.add(scope)
  onTestFinished(() => closeScope(scope))
  return scope
}

/** Creates an empty temporary directory. */
export function testDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'nsv-test-'))
  onTestFinished(async () => {
    // A scope that is older than the directory closes later, and may still be writing to it.
    for (const scope of [...openScopes].reverse()) await closeScope(scope)
    rmSync(directory, { recursive: true, force: true })
  })
  return directory
}
