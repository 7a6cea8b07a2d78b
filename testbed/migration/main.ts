/** Runs the steps of the migration test in a guest kernel, and prints a JSON line for each. */
import { readFile } from 'node:fs/promises'
import { createSandbox } from '../sandbox/sandbox.ts'
import { openStage, runStep, STEPS } from './steps.ts'

// Without arguments, the program only fills the compile cache.
if (process.argv[2] !== 'run') process.exit()

const stage = await openStage((await createSandbox('dcos')).sandbox, {
  hasIpvs: true,
  print: (text) => console.error(`[${process.uptime().toFixed(0)} s] ${text}`),
})
try {
  for (const name of Object.keys(STEPS))
    console.log(JSON.stringify({ name, counts: await runStep(stage, name) }))
} catch (error) {
  for (const { name, logPath } of stage.dcos.cluster.hosts) {
    const log = await readFile(logPath, 'utf8').catch(() => '')
    console.error(`The log of ${name} ends with:\n${log.slice(-3000)}`)
  }
  throw error
}
process.exit()
