/**
 * The command line of the IPAM simulator. It runs random scenarios in which nodes claim subnets and
 * assign addresses, and shrinks any scenario that fails.
 *
 * `npm run sim -- ipam [--seeds A..B | --seed S [--only STEPS]] [--steps N] [--embedded] [--trace]`
 */
import { parseArgs } from 'node:util'
import { seedsOf } from '../../../testbed/seeds.ts'
import { parseSteps, shrinkRun, textOfSteps } from '../shrink.ts'
import { drawRun, type IpamRun, playIpam } from './run.ts'
import { STEP_KINDS } from './steps.ts'

/** The number of steps in one scenario. */
const SCENARIO_STEPS = 1000

/** Runs the scenarios and sets the process's exit code. */
export function playAllIpam(args: readonly string[]): void {
  const { values } = parseArgs({
    args: [...args],
    options: {
      seeds: { type: 'string' },
      seed: { type: 'string' },
      steps: { type: 'string', default: '100000' },
      only: { type: 'string' },
      embedded: { type: 'boolean', default: false },
      trace: { type: 'boolean', default: false },
    },
  })
  const count = Math.ceil(Number(values.steps) / SCENARIO_STEPS)
  const seeds = seedsOf(values.seed ?? values.seeds ?? `1..${count}`)
  const only = values.only === undefined ? {} : { steps: parseSteps(values.only, STEP_KINDS) }
  const startMs = performance.now()
  let [failures, steps, runs] = [0, 0, 0]
  for (const seed of seeds) {
    const run = { ...drawRun(seed, SCENARIO_STEPS, values.embedded), ...only }
    const failure = playIpam({ ...run, ...(values.trace ? { say: console.log } : {}) })
    runs++
    steps += run.steps.length
    if (failure === undefined) continue
    failures++
    report(run, failure)
  }
  const seconds = ((performance.now() - startMs) / 1000).toFixed(1)
  console.log(`${runs} runs, ${steps} steps in ${seconds} s, ${failures} failed`)
  if (failures > 0) process.exitCode = 1
}

function report(run: IpamRun, failure: string): void {
  console.log(`FAILED seed ${run.seed}: ${failure}`)
  const { steps } = shrinkRun(run, playIpam)
  console.log(`  ${run.steps.length} steps, of which these matter: ${textOfSteps(steps)}`)
  const only = steps.length === 0 ? '' : ` --only ${textOfSteps(steps)}`
  console.log(
    `  replay: npm run sim -- ipam --seed ${run.seed}${only}${run.isStoreEmbedded ? ' --embedded' : ''} --trace`,
  )
}
