/** Demo scenario: a DC/OS cluster moves from a stand-in for dcos-net to navstar, under load. */
import { openStage, runStep, STEPS } from '../migration/steps.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import { formatCounts } from './scenario.ts'

/** Prints each command and its output. @throws AssertionError if a step or a request fails */
export async function showMigration(
  sandbox: Sandbox,
  print: (line: string) => void,
): Promise<true> {
  const stage = await openStage(sandbox, { hasIpvs: false, print })
  for (const name of Object.keys(STEPS)) {
    print(`\n== ${name}`)
    const counts = await runStep(stage, name)
    print(`no request has failed: ${formatCounts(Object.entries(counts))}`)
  }
  return true
}
