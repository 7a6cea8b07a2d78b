/**
 * `npm run test:system [SUITE|WORD…]`: builds the checkout, installs the tools of the selected
 * suites, and runs those suites. All installations finish before the first test starts, because
 * guest kernels boot from this machine's files and must not see them change.
 */
import '../src/cli/node-version.ts'
import { BUNDLED_MAIN, buildBundle, buildNative, buildUi, CARGO_FLAGS } from './build.ts'
import { forwardTermination, Steps } from './steps.ts'
import { CLIPPY, IS_RELEASE, type Selection, SUITE_NAMES, SUITES, selectSuites } from './suites.ts'
import { finishRun, runVitest } from './test-run.ts'
import { installTools } from './tools.ts'

/** Most test files wait more than they compute, so they take one slot. The others take a core's slots. */
const SLOTS_PER_CORE = 2
const SLOTS = 2 * SLOTS_PER_CORE

const USAGE = `Usage: npm run test:system [SUITE|WORD…]

Runs the named suites, or all of them. Any other word selects the test files whose path contains it.
npm run test:release takes the same words, and runs the long tests that this command leaves out.

${SUITES.map(({ name, description }) => `  ${name.padEnd(13)}${description}`).join('\n')}
  ${CLIPPY.padEnd(13)}Rust's linter`

forwardTermination()
process.env['BUNDLED_MAIN'] ??= BUNDLED_MAIN
const steps = new Steps(console.log)
const words = process.argv.slice(2)
const { selections, unmatched } = selectSuites(words)
if (words.includes('--help')) console.log(USAGE)
else if (unmatched.length > 0) {
  console.error(`No suite or system test file matches ${unmatched.join(', ')}.\n\n${USAGE}`)
  process.exitCode = 2
} else await runSelected()

async function runSelected(): Promise<void> {
  const hasClippy = (words.length === 0 && !IS_RELEASE) || words.includes(CLIPPY)
  const [installed, isBuilt] = await Promise.all([install(), build(hasClippy)])
  if (isBuilt) await runConcurrently(installed)
  else steps.skip('the build failed', ...installed.map(({ suite }) => suite.name))
  const selected = [...selections.map(({ suite }) => suite.name), ...(hasClippy ? [CLIPPY] : [])]
  const notRun = SUITE_NAMES.filter((name) => !selected.includes(name))
  finishRun(steps, notRun)
}

/** @returns the suites whose tools are installed */
async function install(): Promise<Selection[]> {
  const installed: Selection[] = []
  for (const selection of selections) {
    const { name, tools } = selection.suite
    const isInstalled =
      tools.length === 0 ||
      (await steps.run(`tools for ${name}`, (step) => installTools(step, tools)))
    if (isInstalled) installed.push(selection)
    else steps.skip('installing the tools failed', name)
  }
  return installed
}

/** Clippy runs here because it needs cargo's lock, and a processor is idle during installations. */
async function build(hasClippy: boolean): Promise<boolean> {
  const isBuilt =
    selections.length === 0 ||
    ((await steps.run('UI build', buildUi)) &&
      (await steps.run('bundle', buildBundle)) &&
      (await steps.run('native build', async (step) => {
        await buildNative(step, { withTests: true })
      })))
  const clippy = [
    'cargo',
    'clippy',
    ...CARGO_FLAGS,
    '--workspace',
    '--all-targets',
    '--',
    '-D',
    'warnings',
  ]
  if (hasClippy) await steps.run(CLIPPY, (step) => step.run(clippy))
  return isBuilt
}

async function runConcurrently(suites: readonly Selection[]): Promise<void> {
  const share = Math.floor((SLOTS - 1) / suites.length)
  const running = new Set<Promise<void>>()
  let freeSlots = SLOTS
  for (const selection of suites) {
    const { needsCore, workers: least = 1 } = selection.suite
    const workers = needsCore ? least : Math.max(share, least)
    const slots = needsCore ? workers * SLOTS_PER_CORE : workers
    while (freeSlots < slots) await Promise.race(running)
    freeSlots -= slots
    const run = runSuite(selection, workers).finally(() => {
      freeSlots += slots
      running.delete(run)
    })
    running.add(run)
  }
  await Promise.all(running)
}

async function runSuite({ suite, files }: Selection, workers: number): Promise<void> {
  const args = [`--project=${suite.name}`, `--maxWorkers=${workers}`, ...files]
  await steps.run(suite.name, (step) => runVitest(step, args))
}
