/** The parts that `npm test` and `npm run test:system` share: running Vitest, and the summary. */
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { seed } from './seed.ts'
import type { Step, Steps } from './steps.ts'
import { IS_RELEASE } from './suites.ts'
import { skipLines, type Tally, verdictLine } from './tally.ts'

/** Where `npm test -- --coverage` writes its report, relative to the checkout. */
export const COVERAGE_DIRECTORY = '.build/coverage'

/** Runs `vitest run` with these arguments, and stores the results in the step. */
export async function runVitest(step: Step, args: readonly string[]): Promise<void> {
  const tallyPath = step.logPath.replace(/\.log$/, '.json')
  rmSync(tallyPath, { force: true })
  const env = {
    TALLY_FILE: tallyPath,
    NO_COLOR: '1',
    // The many Node processes that tests start share their compiled code.
    NODE_COMPILE_CACHE:
      process.env['NODE_COMPILE_CACHE'] ?? join(import.meta.dirname, '../.build/compile-cache'),
  }
  try {
    await step.run(['vitest', 'run', ...args], env)
  } finally {
    step.tally = JSON.parse(readFileSync(tallyPath, 'utf8')) as Tally
  }
  if (step.tally.passed + step.tally.skips.length === 0) throw new Error('no test ran')
}

/**
 * Returns the last lines of a run: skipped tests, failures with the command that repeats them,
 * the steps and suites that did not run, and the counts.
 */
export function summarize(steps: Steps, suitesNotRun: readonly string[]): string[] {
  const { tally, failed, skipped } = steps
  const skippedByReason = Map.groupBy(skipped.keys(), (title) => skipped.get(title))
  const suites = `not run: system suites ${suitesNotRun.join(', ')} (npm run test:system [SUITE…])`
  return [
    ...skipLines(tally.skips),
    ...tally.failures.flatMap(({ name, error }) => [`failed: ${name}: ${error}`, ...repeat(name)]),
    ...failed.map((title) => `failed step: ${title}; its output is above and in .build/logs`),
    ...[...skippedByReason].map(([reason, titles]) => `skipped: ${titles.join(', ')}: ${reason}`),
    ...(suitesNotRun.length > 0 ? [suites] : []),
    verdictLine(tally),
  ]
}

function repeat(testName: string): string[] {
  const [file = ''] = testName.split(': ')
  if (!file.endsWith('.ts')) return []
  const variables = ['TABLES', 'ALL_CELLS']
    .filter((name) => process.env[name] !== undefined)
    .map((name) => `${name}=${process.env[name]}`)
  const system = IS_RELEASE ? 'npm run test:release' : 'npm run test:system'
  const script = file.startsWith('test/system/') ? system : 'npm test'
  return [`  again: ${[`SEED=${seed}`, ...variables, script, file].join(' ')}`]
}

/** Prints the total duration and the summary, and sets the exit code: 1 on a failure or if every test was skipped. */
export function finishRun(steps: Steps, suitesNotRun: readonly string[]): void {
  const startSeconds = process.env['BOOTSTRAP_START_SECONDS'] ?? performance.timeOrigin / 1000
  const seconds = String(Math.round(Date.now() / 1000 - Number(startSeconds)))
  console.log(`${''.padEnd(8)}${'total'.padEnd(24)}${seconds.padStart(4)} s\n`)
  console.log(summarize(steps, suitesNotRun).join('\n'))
  const { failed, skipped, tally } = steps
  const isAllSkipped = tally.passed === 0 && skipped.size + tally.skips.length > 0
  process.exitCode = failed.length > 0 || isAllSkipped ? 1 : 0
}
