/** `navstar doctor` runs the host checks in `src/doctor` and prints one line per result. */

import type { DoctorResult } from '../../doctor/check.ts'
import { runChecks } from '../../doctor/doctor.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadNodeConfig,
  type ParsedArgs,
  printView,
} from '../command.ts'

export const doctorCommand: CliCommand = {
  name: 'doctor',
  summary: 'Check kernel features, privileges, ports and neighbours of this host',
  description:
    'Each check either passes or shows the problem and how to fix it. Exits with 1 on a failure.',
  flags: [JSON_FLAG, ...CONFIG_FLAGS],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const diagnoses = await runChecks(await loadNodeConfig(args))
  printView(args, diagnoses, (all) => all.map(diagnosisText).join('\n'))
  return diagnoses.some(({ verdict }) => verdict === 'fail') ? 1 : 0
}

function diagnosisText({ check, verdict, found, hint }: DoctorResult): string {
  const line = `${verdict.padEnd(4)}  ${check}: ${found}`
  return hint === undefined ? line : `${line}\n      hint: ${hint}`
}
