/**
 * `npm test`: every check of the project and one summary that counts passed, failed and skipped tests and names
 * each failure, with the command that repeats it, and each reason for a skip with its file.
 *
 * `npm test -- WORD…`: only the test files whose path has one of the words, such as `gossip` or `test/e2e`.
 */
import '../src/bin/node-version.ts'
import { spawn } from 'node:child_process'
import { rmSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { seed } from './seed.ts'
import { addTallies, countCargo, EMPTY, skipLines, type Tally, verdictLine } from './tally.ts'

interface Step {
  readonly title: string
  readonly command: readonly string[]
  /** Who counts its tests. */
  readonly runner?: 'cargo' | 'vitest'
}

function vitest(title: string, ...args: readonly string[]): Step {
  return { title, command: ['vitest', 'run', ...args], runner: 'vitest' }
}

/** Built as `dev/build-native.sh` does, so that most is there already. */
const CRATES = ['--release', '--target', 'host-tuple', '--locked', '--workspace']

/** A guest has one processor, so there is room for others. */
const GUESTS: Step = vitest('guest tests', '--project=guest')

const BESIDE_GUESTS: readonly Step[] = [
  { title: 'format and lint', command: ['biome', 'check', '--error-on-warnings', '.'] },
  { title: 'types', command: ['tsc', '-b'] },
  { title: 'dead code', command: ['knip'] },
  { title: 'Rust format', command: ['cargo', 'fmt', '--all', '--check'] },
  {
    title: 'Rust lint',
    command: ['cargo', 'clippy', ...CRATES, '--all-targets', '-q', '--', '-D', 'warnings'],
  },
  {
    title: 'Rust tests',
    command: ['cargo', 'test', ...CRATES, '--', '--nocapture', '--test-threads', '2'],
    runner: 'cargo',
  },
  vitest('unit tests', '--project=unit'),
  // One project after the other, the files of each side by side.
  vitest('kernel and end-to-end tests', '--project=kernel', '--project=e2e'),
]

/** They measure time, so nothing else runs then. */
const TIMED: Step = vitest('timed tests', '--project=timed')

// Programs that tests start compile what the ones before them did not.
process.env['NODE_COMPILE_CACHE'] ??= join(import.meta.dirname, '../.build/compile-cache')

/** Which cases the tests draw, for a repetition. */
const FORM = [['SEED', seed], ...['TABLES', 'ALL_CELLS'].map((name) => [name, process.env[name]])]
  .filter(([, value]) => value !== undefined)
  .map((pair) => pair.join('='))
  .join(' ')

const failures: string[] = []
const seconds: string[] = []
let total: Tally = EMPTY
const words = process.argv.slice(2)
if (words.includes('--help')) {
  console.log('Usage: npm test [-- WORD…]: only files whose path has a word. See docs/testing.md.')
  process.exit(0)
}
if (words.length > 0) await runStep(vitest('tests', '--project=!inside-guest', ...words))
else {
  const guests = runStep(GUESTS, { isShownLater: true })
  for (const step of BESIDE_GUESTS) await runStep(step)
  await guests
  await runStep(TIMED)
}

console.log('\n== summary')
for (const line of skipLines(total.skips)) console.log(line)
for (const { name, error } of total.failures) {
  console.log(`failed: ${name}: ${error}`)
  const [file = ''] = name.split(': ')
  if (file.endsWith('.ts')) console.log(`  again: ${FORM} npm test -- ${file}`)
}
for (const failure of failures) console.log(failure)
console.log(`seconds: ${seconds.join(' · ')}`)
const failed = Math.max(total.failed, failures.length)
console.log(verdictLine({ ...total, failed }))
process.exitCode = failed > 0 || total.passed === 0 ? 1 : 0

/** Runs a step, shows what it prints (or all of it at its end, when others run beside it), and counts. */
async function runStep(
  { title, command, runner }: Step,
  { isShownLater = false }: { readonly isShownLater?: boolean } = {},
): Promise<void> {
  const startMs = performance.now()
  const tallyFile = `.build/tally-${title.replaceAll(/\W+/g, '-')}.json`
  rmSync(tallyFile, { force: true })
  const show = (text: string) => process.stdout.write(text)
  const heading = `\n== ${title}: ${command.join(' ')}\n`
  if (!isShownLater) show(heading)
  const { code, output } = await runCommand(command, {
    env: { ...process.env, TALLY_FILE: tallyFile },
    onOutput: isShownLater ? () => undefined : show,
  })
  if (isShownLater) show(`${heading}${output}`)
  if (output.includes('No test files found')) {
    failures.push(`no test file that can run here has ${words.join(' or ')} in its path`)
  } else if (code !== 0) failures.push(`failed step: ${title}`)
  const tally = runner === 'vitest' ? await readTally(tallyFile) : countCargo(output)
  total = addTallies(total, tally)
  const took = Math.round((performance.now() - startMs) / 1000)
  seconds.push(`${title} ${took}`)
  show(`== ${title}: ${code === 0 ? 'ok' : 'FAILED'}, ${took} s\n`)
}

/** A report that cannot be read counts as a failure. */
async function readTally(file: string): Promise<Tally> {
  try {
    return JSON.parse(await readFile(file, 'utf8')) as Tally
  } catch (error) {
    console.error('cannot read the test report', error)
    return { ...EMPTY, failed: 1 }
  }
}

/** Runs a command and keeps what it prints, errors too. */
async function runCommand(
  [program = '', ...args]: readonly string[],
  { env, onOutput }: { readonly env: NodeJS.ProcessEnv; readonly onOutput: (text: string) => void },
): Promise<{ readonly code: number; readonly output: string }> {
  const child = spawn(program, args, { env, stdio: ['ignore', 'pipe', 'pipe'] })
  const { promise, resolve } = Promise.withResolvers<number>()
  let output = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding('utf8').on('data', (text: string) => {
      output += text
      onOutput(text)
    })
  }
  child.once('error', () => resolve(127))
  child.once('close', (code) => resolve(code ?? 1))
  return { code: await promise, output }
}
