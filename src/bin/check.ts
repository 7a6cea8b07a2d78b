/** `navstar check`. **Source:** Nagios Plugin Development Guidelines, "Plugin Return Codes" */
import { NavstarError } from '../base/error.ts'
import { counted } from '../base/wording.ts'
import type { HealthView } from '../daemon/health.ts'
import type { OverviewView } from '../model/cluster-view.ts'
import { askDaemon, type Command, type Given, print } from './command.ts'
import { oneLine, printable } from './printable.ts'
import { CLUSTER_FLAG, READING_FLAGS, show } from './reading.ts'

const EXIT_CODES = { ok: 0, warning: 1, critical: 2, unknown: 3 } as const
const WORST_FIRST = ['critical', 'warning', 'unknown'] as const

interface Verdict {
  readonly state: keyof typeof EXIT_CODES
  readonly message: string
}

interface Part extends Verdict {
  readonly name: string
}

/** The subcommand. */
export const checkCommand: Command = {
  name: 'check',
  summary: 'Print the health on one line, with the exit codes of Nagios and dcos-check-runner',
  description: [
    'Exits with 0 OK, 1 WARNING, 2 CRITICAL, or 3 UNKNOWN, which includes wrong usage.',
    '',
    'Checks all parts of this node, or only the given PART. A daemon that does not answer is',
    'critical.',
    '',
    'With --cluster the parts are services, nodes and causes. A service that is down is critical, other',
    'trouble is a warning. The cluster is unknown while the daemon does not answer or is still learning.',
  ].join('\n'),
  operands: ['', 'PART'],
  flags: [{ ...CLUSTER_FLAG, help: 'Check the whole cluster' }, ...READING_FLAGS],
  run,
  report: ({ message }) => {
    console.log(printable(verdictText({ state: 'unknown', message })))
    return EXIT_CODES.unknown
  },
}

async function run(given: Given): Promise<number> {
  if (given.switches.has('watch'))
    return show(given, { ask: () => ask(given), textOf: verdictText })
  const verdict = await ask(given)
  print(given, verdict, verdictText)
  return EXIT_CODES[verdict.state]
}

async function ask(given: Given): Promise<Verdict> {
  const isCluster = given.switches.has('cluster')
  const [name] = given.operands
  try {
    if (!isCluster) return verdictOf((await askDaemon<HealthView>(given, 'health')).parts, name)
    const view = await askDaemon<OverviewView>(given, 'cluster')
    if (!view.isComplete) return { state: 'unknown', message: 'this node is still learning' }
    return verdictOf(clusterParts(view), name)
  } catch (error) {
    if (!(error instanceof NavstarError)) throw error
    const isDown = error.code === 'ADMIN_UNREACHABLE' && !isCluster
    return { state: isDown ? 'critical' : 'unknown', message: error.message }
  }
}

function clusterParts({ services, nodes, causes: [cause] }: OverviewView): Part[] {
  const warningIf = (isTrouble: boolean) => (isTrouble ? 'warning' : 'ok')
  return [
    {
      name: 'services',
      state: services.down > 0 ? 'critical' : warningIf(services.hurt > 0),
      message: `${services.down} down and ${services.hurt} hurt of ${services.total}`,
    },
    {
      name: 'nodes',
      state: warningIf(nodes.silent + nodes.withProblems > 0),
      message: `${nodes.silent} silent and ${nodes.withProblems} with problems of ${nodes.total}`,
    },
    { name: 'causes', state: warningIf(cause !== undefined), message: cause?.title ?? 'none' },
  ]
}

function verdictOf(parts: readonly Part[], wanted: string | undefined): Verdict {
  const names = parts.map(({ name }) => name).join(', ')
  const shown =
    wanted === undefined
      ? WORST_FIRST.flatMap((worst) => parts.filter(({ state }) => state === worst))
      : parts.filter(({ name }) => name === wanted)
  const [first] = shown
  if (first)
    return {
      state: first.state,
      message: shown.map(({ name, message }) => `${name}: ${message}`).join('; '),
    }
  if (wanted === undefined)
    return { state: 'ok', message: `checked ${counted(parts.length, 'part')}: ${names}` }
  return { state: 'unknown', message: `there is no part '${wanted}', only ${names}` }
}

/** Nagios reads what follows a `|` as performance data. */
function verdictText({ state, message }: Verdict): string {
  return `NAVSTAR ${state.toUpperCase()}: ${oneLine(message).replaceAll('|', '/')}`
}
