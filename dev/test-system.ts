/**
 * `npm run test:system [SUITE|WORD…]`: builds the checkout, installs the tools of the selected
 * suites, and runs each suite once its tools are installed and the machine has room for it.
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

const CLIPPY_COMMAND = [
  ...['cargo', 'clippy', ...CARGO_FLAGS],
  ...['--workspace', '--all-targets', '--', '-D', 'warnings'],
]

const USAGE = `Usage: npm run test:system [SUITE|WORD…]

Runs the named suites, or all of them. Any other word selects the test files whose path contains it.
npm run test:release takes the same words, and runs the long tests that this command leaves out.

${SUITES.map(({ name, description }) => `  ${name.padEnd(13)}${description}`).join('\n')}
  ${CLIPPY.padEnd(13)}Rust's linter`

forwardTermination()
process.env['BUNDLED_MAIN'] ??= BUNDLED_MAIN
const steps = new Steps(console.log)
/** The number of slots that each running suite takes. */
const running = new Map<Promise<void>, number>()
const words = process.argv.slice(2)
const { selections, unmatched } = selectSuites(words)
if (words.includes('--help')) console.log(USAGE)
else if (unmatched.length > 0) {
  console.error(`No suite or system test file matches ${unmatched.join(', ')}.\n\n${USAGE}`)
  process.exitCode = 2
} else await runSelected()

async function runSelected(): Promise<void> {
  const hasClippy = (words.length === 0 && !IS_RELEASE) || words.includes(CLIPPY)
  const installations = installInOrder()
  const start = async (selection: Selection): Promise<void> => {
    // A guest kernel boots from this machine's files, and must not see them change.
    if (selection.suite.tools.includes('guest')) await Promise.all(installations.values())
    if (await installations.get(selection)) await startSuite(selection)
  }
  if (selections.length === 0 || (await build())) {
    for (const selection of selections) await start(selection)
  } else steps.skip('the build failed', ...selections.map(({ suite }) => suite.name))
  // The last suites leave the processors half idle.
  if (hasClippy) await steps.run(CLIPPY, (step) => step.run(['nice', '-n19', ...CLIPPY_COMMAND]))
  await Promise.all([...installations.values(), ...running.keys()])
  const selected = [...selections.map(({ suite }) => suite.name), ...(hasClippy ? [CLIPPY] : [])]
  const notRun = SUITE_NAMES.filter((name) => !selected.includes(name))
  finishRun(steps, notRun)
}

/** Installs the tools of one suite after another. Each promise tells whether the suite can run. */
function installInOrder(): ReadonlyMap<Selection, Promise<boolean>> {
  let previous = Promise.resolve(true)
  return new Map(
    selections.map((selection) => {
      previous = previous.then(() => install(selection))
      return [selection, previous]
    }),
  )
}

async function install({ suite: { name, tools } }: Selection): Promise<boolean> {
  const isInstalled =
    tools.length === 0 ||
    (await steps.run(`tools for ${name}`, (step) => installTools(step, tools)))
  if (!isInstalled) steps.skip('installing the tools failed', name)
  return isInstalled
}

async function build(): Promise<boolean> {
  return (
    (await steps.run('UI build', buildUi)) &&
    (await steps.run('bundle', buildBundle)) &&
    (await steps.run('native build', async (step) => {
      await buildNative(step, { withTests: true })
    }))
  )
}

/** Waits until enough slots are free, and starts the suite. */
async function startSuite(selection: Selection): Promise<void> {
  const { cores, workers: least = 1 } = selection.suite
  const share = Math.floor((SLOTS - 1) / selections.length)
  const workers = cores ? 1 : Math.max(share, least)
  const slots = cores ? cores * SLOTS_PER_CORE : workers
  const countUsed = () => [...running.values()].reduce((sum, each) => sum + each, 0)
  while (countUsed() + slots > SLOTS) await Promise.race(running.keys())
  const run: Promise<void> = runSuite(selection, workers).finally(() => running.delete(run))
  running.set(run, slots)
}

async function runSuite({ suite, files }: Selection, workers: number): Promise<void> {
  const args = [`--project=${suite.name}`, `--maxWorkers=${workers}`, ...files]
  await steps.run(suite.name, (step) => runVitest(step, args))
}
