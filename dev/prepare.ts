/**
 * `prepare.ts [--release] [TOOL…]` builds the checkout and installs the named tools, for the npm scripts other
 * than the tests. It prints to standard error, because standard output belongs to the script.
 */

import { parseArgs } from 'node:util'
import { buildNative, buildUi } from './build.ts'
import { Steps } from './steps.ts'
import { installTools, parseToolName } from './tools.ts'

const { values, positionals } = parseArgs({
  options: { release: { type: 'boolean' } },
  allowPositionals: true,
})
const tools = positionals.map(parseToolName)
const steps = new Steps(console.error)
await Promise.all([
  steps.run('native build', async (step) => {
    await buildNative(step, { isOptimized: values.release === true })
  }),
  steps.run('UI build', buildUi),
  tools.length > 0 && steps.run('tools', (step) => installTools(step, tools)),
])
process.exitCode = steps.failed.length > 0 ? 1 : 0
