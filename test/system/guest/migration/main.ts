/** Runs the steps of the migration test in a guest kernel, and prints a JSON line for each. */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { DcosCluster } from './dcos-cluster.ts'
import { awaitOutput, STEPS } from './steps.ts'

// Without arguments, the program only fills the compile cache.
if (process.argv[2] !== 'run') process.exit()

const dcos = await DcosCluster.open()
const { cluster } = dcos
for (const host of cluster.hosts)
  await awaitOutput(host, 'ipvsadm --save -n | sort', /^(?!.*9\.0\.9\.2).*9\.0\.2\.2.*9\.0\.3\.2/s)
const load = dcos.startLoad()
const stage = {
  dcos,
  load,
  master: cluster.host('h1'),
  h2: cluster.host('h2'),
  h3: cluster.host('h3'),
}
try {
  for (const [name, step] of Object.entries(STEPS)) {
    await step(stage)
    const { counts, failures } = await load('report')
    assert.deepEqual(failures, [])
    console.log(JSON.stringify({ name, counts }))
  }
} catch (error) {
  for (const { name, logPath } of cluster.hosts)
    console.error(
      `The log of ${name} ends with:\n${(await readFile(logPath, 'utf8').catch(() => '')).slice(-5000)}`,
    )
  throw error
}
process.exit()
