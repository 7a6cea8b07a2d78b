/** `npm run soak:cni [-- --cycles 10000] [--seed 1]`: the long form of `cni-cycles.test.ts`. */
import { parseArgs } from 'node:util'
import { seededRandom } from '../../../src/base/random.ts'
import { runCycles } from './cni-cycles.ts'

const { values } = parseArgs({
  options: {
    cycles: { type: 'string', default: '10000' },
    seed: { type: 'string', default: '1' },
  },
})
const report = await runCycles(Number(values.cycles), seededRandom(Number(values.seed)), (line) =>
  console.error(`soak: ${line}`),
)
console.log(JSON.stringify(report, null, 2))
process.exitCode = report.leftovers.length === 0 ? 0 : 1
