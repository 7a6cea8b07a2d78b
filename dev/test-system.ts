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

/** Test files that run at a time. Most of them wait more than they compute. */
const MAX_WORKERS = 4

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
  if (isBuilt) {
    await runConcurrently(installed.filter(({ suite }) => !suite.isAlone))
    for (const each of installed.filter(({ suite }) => suite.isAlone))
      await runSuite(each, each.suite.workers ?? 1)
  } else steps.skip('the build failed', ...installed.map(({ suite }) => suite.name))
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
  const share = Math.floor((MAX_WORKERS - 1) / suites.length)
  const running = new Set<Promise<void>>()
  let freeWorkers = MAX_WORKERS
  for (const selection of suites) {
    const workers = Math.max(share, selection.suite.workers ?? 1)
    while (freeWorkers < workers) await Promise.race(running)
    freeWorkers -= workers
    const run = runSuite(selection, workers).finally(() => {
      freeWorkers += workers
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
