/** Demo scenario: a DC/OS cluster moves from a stand-in for dcos-net to navstar, under load. */
import { openStage, runStep, STEPS } from '../migration/steps.ts'
import type { Sandbox } from '../sandbox/layout.ts'
import { formatCounts } from './scenario.ts'

const INTRODUCTION = `h1 is a DC/OS master, and h2 and h3 are agents. All send TCP, UDP, DNS and overlay traffic throughout.
The refusals below are intended: the first configurations are incomplete, and some steps come too early.
The stand-in for dcos-net uses DNAT, so IPVS has no connections here.`

/** Prints each command and its output. @throws AssertionError if a step or a request fails */
export async function showMigration(
  sandbox: Sandbox,
  print: (line: string) => void,
): Promise<true> {
  print(INTRODUCTION)
  const stage = await openStage(sandbox, { hasIpvs: false, print })
  for (const name of Object.keys(STEPS)) {
    print(`\n== ${name}`)
    const counts = await runStep(stage, name)
    print(`no request has failed: ${formatCounts(Object.entries(counts))}`)
  }
  return true
}
