/**
 * `npm run sim -- ipam [--seeds A..B | --seed S [--only STEPS]] [--steps N] [--trace]`: courses of nodes that take
 * blocks and give out addresses; one that fails is shrunk.
 */
import { parseArgs } from 'node:util'
import { seedsOf } from '../seeds.ts'
import { parseSteps, shrinkRun, textOfSteps } from '../shrink.ts'
import { drawRun, type IpamRun, playIpam } from './run.ts'
import { STEP_KINDS } from './steps.ts'

/** Steps of one course. */
const COURSE_STEPS = 1000

/** Plays the courses; sets the exit code. */
export function playAllIpam(args: readonly string[]): void {
  const { values } = parseArgs({
    args: [...args],
    options: {
      seeds: { type: 'string' },
      seed: { type: 'string' },
      steps: { type: 'string', default: '100000' },
      only: { type: 'string' },
      trace: { type: 'boolean', default: false },
    },
  })
  const count = Math.ceil(Number(values.steps) / COURSE_STEPS)
  const seeds = seedsOf(values.seed ?? values.seeds ?? `1..${count}`)
  const only = values.only === undefined ? {} : { steps: parseSteps(values.only, STEP_KINDS) }
  const startMs = performance.now()
  let [failures, steps, runs] = [0, 0, 0]
  for (const seed of seeds) {
    const run = { ...drawRun(seed, COURSE_STEPS), ...only }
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
  console.log(`  replay: npm run sim -- ipam --seed ${run.seed}${only} --trace`)
}
