/** argv → subcommand → exit code. */
import { NavstarError, toNavstarError } from '../base/error.ts'
import { IS_PACKAGED, VERSION } from '../base/program-files.ts'
import { type Command, EXIT_USAGE, parseFlags, reportAll } from './command.ts'
import { commandHelp, overview } from './help.ts'

/** Each is loaded when it is asked for: a daemon holds no other in memory. */
const COMMANDS: ReadonlyMap<string, () => Promise<Command>> = new Map([
  ['agent', async () => (await import('./agent.ts')).agentCommand],
  ['status', async () => (await import('./status.ts')).statusCommand],
  ['ui', async () => (await import('./ui.ts')).uiCommand],
  ['ready', async () => (await import('./ready.ts')).readyCommand],
  ['check', async () => (await import('./check.ts')).checkCommand],
  ['vips', async () => (await import('./vips.ts')).vipsCommand],
  ['backends', async () => (await import('./cluster/service.ts')).backendsCommand],
  ['top', async () => (await import('./cluster/services.ts')).topCommand],
  ['drain', async () => (await import('./cluster/drain.ts')).drainCommand],
  ['undrain', async () => (await import('./cluster/drain.ts')).undrainCommand],
  ['nodes', async () => (await import('./nodes.ts')).nodesCommand],
  ['networks', async () => (await import('./network.ts')).networkCommand],
  ['explain', async () => (await import('./explain.ts')).explainCommand],
  ['mesos', async () => (await import('./mesos.ts')).mesosCommand],
  ['plan', async () => (await import('./plan.ts')).planCommand],
  ['plane', async () => (await import('./plane.ts')).planeCommand],
  ['setup', async () => (await import('./setup.ts')).setupCommand],
  ['cni', async () => (await import('./cni.ts')).cniCommand],
  ['dns', async () => (await import('./dns.ts')).dnsCommand],
  ['resolvconf', async () => (await import('./resolvconf.ts')).resolvconfCommand],
  ['config', async () => (await import('./config.ts')).configCommand],
  ['doctor', async () => (await import('./doctor.ts')).doctorCommand],
  ['support-bundle', async () => (await import('./support-bundle.ts')).supportBundleCommand],
  ['reset', async () => (await import('./reset.ts')).resetCommand],
  ['leave', async () => (await import('./nodes.ts')).leaveCommand],
  ['keys', async () => (await import('./keys.ts')).keysCommand],
  ['identity', async () => (await import('./certify.ts')).identityCommand],
  ['certify', async () => (await import('./certify.ts')).certifyCommand],
  ['completion', async () => (await import('./completion.ts')).completionCommand(allCommands)],
  ['rollback', async () => (await import('./rollback.ts')).rollbackCommand],
  ['demo', async () => (await import('./demo.ts')).demoCommand],
])

/** Loads the commands of a package, or of a checkout. */
export function allCommands({
  isPackaged = IS_PACKAGED,
}: {
  readonly isPackaged?: boolean
} = {}): Promise<Command[]> {
  const offered = [...COMMANDS].filter(([name]) => isOffered(name, isPackaged))
  return Promise.all(offered.map(([, load]) => load()))
}

function isOffered(name: string, isPackaged: boolean): boolean {
  return name !== (isPackaged ? 'demo' : 'rollback')
}

/** Runs what the arguments say. @returns the exit code; errors are printed */
export async function runCommand(argv: readonly string[]): Promise<number> {
  try {
    return await run(argv)
  } catch (error) {
    if (!(error instanceof NavstarError)) console.error(error)
    return reportAll([toNavstarError(error, 'run the command')])
  }
}

async function run(argv: readonly string[]): Promise<number> {
  const [word = '--help', ...rest] = argv
  const name = word === 'network' ? 'networks' : word // its former name
  if (['--help', '-h', 'help'].includes(name)) {
    console.log(overview(await allCommands()))
    return 0
  }
  if (['--version', 'version'].includes(name)) {
    console.log(VERSION)
    return 0
  }
  const command = isOffered(name, IS_PACKAGED) ? await COMMANDS.get(name)?.() : undefined
  if (command === undefined) {
    console.error(`navstar has no command '${name}'.\n\n${overview(await allCommands())}`)
    return EXIT_USAGE
  }
  if (rest.includes('--help') || rest.includes('-h')) {
    console.log(commandHelp(command))
    return 0
  }
  try {
    return await command.run(parseFlags(command, rest))
  } catch (error) {
    if (command.report === undefined) throw error
    return command.report(toNavstarError(error, 'run the command'))
  }
}
