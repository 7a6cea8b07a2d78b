import { fetchAdmin } from '../admin/client.ts'
import { systemClock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import { silentLog } from '../base/log.ts'
import { systemRandom } from '../base/random.ts'
import { Scope } from '../base/scope.ts'
import type { DaemonConfig } from '../config/config.ts'
import { type PlanReport, reportPlan } from '../daemon/plan-report.ts'
import {
  adminOf,
  askDaemon,
  CONFIG_FLAGS,
  type Command,
  type Given,
  hostConfigOf,
  JSON_FLAG,
} from './command.ts'
import { NODE_FLAG, pathOf, show, WATCH_FLAG } from './reading.ts'

/** `navstar plan`: a dry run of one round. */
export const planCommand: Command = {
  name: 'plan',
  summary: 'Print the desired state, the kernel’s state and pending changes; change nothing',
  description: [
    'If a daemon is running, shows its plan, which is normally empty. Otherwise reads the Mesos agent',
    'and the kernel once, without any knowledge of other nodes. Exits with 1 if',
    'changes are pending.',
  ].join('\n'),
  flags: [
    JSON_FLAG,
    WATCH_FLAG,
    NODE_FLAG,
    { name: 'local', help: 'Do not ask the daemon: only this node’s own tasks' },
    ...CONFIG_FLAGS,
  ],
  run,
}

async function run(given: Given): Promise<number> {
  return show(given, {
    ask: () => ask(given),
    textOf: planText,
    isWell: ({ operations }) => operations.length === 0,
  })
}

async function ask(given: Given): Promise<PlanReport> {
  const { node } = given.values
  if (node !== undefined) return askDaemon(given, pathOf('plan', { node }))
  const asked = given.switches.has('local') ? undefined : await reportOfDaemon(await adminOf(given))
  return asked ?? reportHere(await hostConfigOf(given))
}

/** The daemon's report, or a local one while it is down. @throws NavstarError of Mesos or the kernel */
export async function planReportOf(config: DaemonConfig): Promise<PlanReport> {
  return (await reportOfDaemon(config.admin.listen)) ?? reportHere(config)
}

/** The running daemon's report; undefined when none runs. */
async function reportOfDaemon(admin: string): Promise<PlanReport | undefined> {
  try {
    return await fetchAdmin<PlanReport>(admin, '/v1/navstar/plan')
  } catch (error) {
    const isAbsent =
      error instanceof NavstarError && ['ADMIN_UNREACHABLE', 'ADMIN_NOT_FOUND'].includes(error.code)
    if (isAbsent) return undefined
    throw error
  }
}

async function reportHere(config: DaemonConfig): Promise<PlanReport> {
  const failed = Promise.withResolvers<never>()
  const scope = new Scope((error) => failed.reject(error))
  try {
    const world = { clock: systemClock, random: systemRandom, log: silentLog, scope }
    return await Promise.race([reportPlan({ ...world, config }), failed.promise])
  } finally {
    await scope.close()
  }
}

/** The report as text, in three parts. */
function planText({ plane, desired, operations, problems }: PlanReport): string {
  return [
    `plane ${plane.kind}: ${plane.reason}`,
    '',
    section('desired', desired),
    section('operations', operations),
    ...(problems.length > 0 ? [section('problems', problems)] : []),
  ].join('\n')
}

function section(title: string, lines: readonly string[]): string {
  const shown = lines.length > 0 ? lines : ['none']
  return `${title} (${lines.length})\n${shown.map((line) => `  ${line}`).join('\n')}\n`
}
