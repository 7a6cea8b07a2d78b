/**
 * `npm test`: the native build, followed by Rust's tests and the smoke test, and concurrently
 * lint, types and the unit tests. Everything else is in `npm run test:system`.
 */
import '../src/cli/node-version.ts'
import { globSync, readFileSync } from 'node:fs'
import { buildNative, CARGO_FLAGS } from './build.ts'
import { seed } from './seed.ts'
import { forwardTermination, Steps } from './steps.ts'
import { SUITE_NAMES } from './suites.ts'
import { countCargo } from './tally.ts'
import { COVERAGE_DIRECTORY, finishRun, runVitest } from './test-run.ts'

const USAGE = `Usage: npm test [WORD…] [-- OPTION…]

With words, runs only the unit and smoke test files whose path contains one of them.
npm run check leaves out the steps that need Rust or root. See CONTRIBUTING.md.

  --coverage  writes the unit tests' coverage to ${COVERAGE_DIRECTORY}/index.html
  --shuffle   runs the unit test files in a random order, which the variable SEED determines`

/** Vitest's arguments for each option. */
const UNIT_OPTIONS = new Map([
  ['--coverage', ['--coverage']],
  ['--shuffle', ['--sequence.shuffle.files', `--sequence.seed=${seed}`]],
])

const NATIVE_STEPS = ['native build', 'Rust format', 'Rust tests', 'smoke test']

forwardTermination()
const steps = new Steps(console.log)
const args = process.argv.slice(2)
const words = args.filter((arg) => arg !== '--no-native' && !UNIT_OPTIONS.has(arg))
const buildUnavailable = args.includes('--no-native')
  ? 'run npm test'
  : process.env['BUILD_UNAVAILABLE'] && `${process.env['BUILD_UNAVAILABLE']}, see above`

if (words.some((word) => word.startsWith('-'))) {
  console.log(USAGE)
  process.exitCode = words.includes('--help') ? 0 : 2
} else if (words.length > 0) await runMatchingFiles()
else await runAll()

async function runAll(): Promise<void> {
  await Promise.all([checkNative(), checkTypeScript()])
  finishRun(steps, SUITE_NAMES)
}

async function checkNative(): Promise<void> {
  if (await build()) {
    await steps.run('Rust format', (step) => step.run(['cargo', 'fmt', '--all', '--check']))
    await Promise.all([testRust(), runSmokeTest()])
  } else {
    const remaining = NATIVE_STEPS.filter((title) => !steps.failed.includes(title))
    steps.skip(buildUnavailable || 'the native build failed', ...remaining)
  }
}

async function runMatchingFiles(): Promise<void> {
  const paths = globSync('test/**/*.test.ts')
  const files = paths.filter((path) => words.some((word) => path.includes(word)))
  const unit = files.filter((path) => !/^test\/(system|smoke)\//.test(path))
  const hasSmoke = files.some((path) => path.startsWith('test/smoke/'))
  if (unit.length === 0 && !hasSmoke) {
    console.error(`No unit or smoke test file has ${words.join(' or ')} in its path.`)
    if (files.length > 0) console.error(`System tests do: npm run test:system ${words.join(' ')}`)
    process.exitCode = 2
    return
  }
  if (unit.length > 0) await runUnitTests(unit)
  if (hasSmoke && (await build())) await runSmokeTest()
  else if (hasSmoke) steps.skip(buildUnavailable || 'the native build failed', 'smoke test')
  finishRun(steps, SUITE_NAMES)
}

async function build(): Promise<boolean> {
  if (buildUnavailable) return false
  return await steps.run('native build', async (step) => {
    // The type check runs concurrently, and may have read the outdated file.
    if (await buildNative(step, { withTests: true })) {
      throw new Error('native/addon/native.d.ts was outdated and is regenerated; run again')
    }
  })
}

async function checkTypeScript(): Promise<void> {
  await steps.run('lint', (step) => step.run(['biome', 'check', '--error-on-warnings', '.']))
  // Parallel checkers repeat each other's work, and the native build needs the other cores.
  await steps.run('types', (step) => step.run(['tsc', '-b', '--checkers', '1']))
  await steps.run('dead code', (step) => step.run(['knip']))
  await runUnitTests([])
}

async function runUnitTests(files: readonly string[]): Promise<void> {
  const options = args.flatMap((arg) => UNIT_OPTIONS.get(arg) ?? [])
  const hasPassed = await steps.run('unit tests', (step) =>
    runVitest(step, ['--project=unit', ...files, ...options]),
  )
  if (hasPassed && args.includes('--coverage')) printCoverage()
}

function printCoverage(): void {
  const { total } = JSON.parse(readFileSync(`${COVERAGE_DIRECTORY}/coverage-summary.json`, 'utf8'))
  console.log(`coverage: ${total.lines.pct} % of lines, see ${COVERAGE_DIRECTORY}/index.html`)
}

async function testRust(): Promise<void> {
  const cargo = ['cargo', 'test', ...CARGO_FLAGS, '--tests', '--no-fail-fast']
  await steps.run('Rust tests', async (step) => {
    try {
      await step.run([...cargo, '--', '--nocapture', '--test-threads', '2'])
    } finally {
      step.tally = countCargo(step.output)
    }
  })
}

async function runSmokeTest(): Promise<void> {
  await steps.run('smoke test', (step) => runVitest(step, ['--project=smoke']))
}
