/**
 * The table of subcommands and the dispatcher. `runCommand` selects a command by the first
 * argument, parses its flags, runs it and converts errors to exit codes. The help text is generated
 * here too.
 */
import { NavstarError, toNavstarError } from '../base/errors.ts'
import { RUNS_FROM_RELEASE_PACKAGE, VERSION } from '../base/paths.ts'
import { COMMAND_ALIASES } from '../config/aliases.ts'
import { type CliCommand, type CliFlag, EXIT_USAGE, parseFlags, printErrors } from './command.ts'

/** Commands are imported lazily, so that the daemon does not keep unused ones in memory. */
const COMMANDS: ReadonlyMap<string, () => Promise<CliCommand>> = new Map([
  ['init', async () => (await import('./commands/init.ts')).initClusterCommand],
  ['join', async () => (await import('./commands/join.ts')).joinClusterCommand],
  ['tokens', async () => (await import('./commands/tokens.ts')).joinTokensCommand],
  ['agent', async () => (await import('./commands/agent.ts')).runDaemonCommand],
  ['status', async () => (await import('./commands/status.ts')).statusCommand],
  ['ui', async () => (await import('./commands/ui.ts')).printWebUiUrlCommand],
  ['ready', async () => (await import('./commands/check.ts')).readinessCheckCommand],
  ['check', async () => (await import('./commands/check.ts')).healthCheckCommand],
  ['vips', async () => (await import('./commands/vips.ts')).vipsCommand],
  ['backends', async () => (await import('./commands/services.ts')).backendsCommand],
  ['top', async () => (await import('./commands/services.ts')).topServicesCommand],
  ['drain', async () => (await import('./commands/drain.ts')).drainCommand],
  ['undrain', async () => (await import('./commands/drain.ts')).undrainCommand],
  ['nodes', async () => (await import('./commands/nodes.ts')).nodesCommand],
  ['networks', async () => (await import('./commands/networks.ts')).networksCommand],
  ['store', async () => (await import('./commands/store.ts')).storeCommand],
  ['explain', async () => (await import('./commands/explain.ts')).explainServiceOrPacketCommand],
  ['mesos', async () => (await import('./commands/mesos.ts')).explainMesosTaskCommand],
  ['plan', async () => (await import('./commands/dataplane.ts')).planKernelChangesCommand],
  ['dataplane', async () => (await import('./commands/dataplane.ts')).dataplaneCommand],
  ['setup', async () => (await import('./commands/setup.ts')).hostSetupCommand],
  ['cni', async () => (await import('./commands/cni.ts')).cniCommand],
  ['dns', async () => (await import('./commands/dns.ts')).dnsCommand],
  ['resolvconf', async () => (await import('./commands/dns.ts')).resolvconfCommand],
  ['config', async () => (await import('./commands/config.ts')).configCommand],
  ['doctor', async () => (await import('./commands/doctor.ts')).doctorCommand],
  [
    'support-bundle',
    async () => (await import('./commands/support-bundle.ts')).supportBundleCommand,
  ],
  ['reset', async () => (await import('./commands/reset.ts')).resetKernelStateCommand],
  ['leave', async () => (await import('./commands/nodes.ts')).leaveClusterCommand],
  ['keys', async () => (await import('./commands/keys.ts')).clusterKeysCommand],
  ['identity', async () => (await import('./commands/keys.ts')).nodeIdentityCommand],
  ['certify', async () => (await import('./commands/keys.ts')).certifyNodeCommand],
  [
    'completion',
    async () => (await import('./completion.ts')).createCompletionCommand(loadAllCommands),
  ],
  ['rollback', async () => (await import('./commands/rollback.ts')).rollbackCommand],
])

/** Imports all subcommands. `rollback` is included only if navstar was installed from a package. */
export function loadAllCommands({
  isPackaged = RUNS_FROM_RELEASE_PACKAGE,
}: {
  readonly isPackaged?: boolean
} = {}): Promise<CliCommand[]> {
  const offered = [...COMMANDS].filter(([name]) => isAvailable(name, isPackaged))
  return Promise.all(offered.map(([, load]) => load()))
}

function isAvailable(name: string, isPackaged: boolean): boolean {
  return isPackaged || name !== 'rollback'
}

/** Runs a command line and returns the exit code. Errors are printed instead of thrown. */
export async function runCommand(argv: readonly string[]): Promise<number> {
  try {
    return await run(argv)
  } catch (error) {
    if (!(error instanceof NavstarError)) console.error(error)
    return printErrors([toNavstarError(error, 'run the command')])
  }
}

async function run(argv: readonly string[]): Promise<number> {
  const [word = '--help', ...rest] = argv
  const name = COMMAND_ALIASES.get(word) ?? word
  if (['--help', '-h', 'help'].includes(name)) {
    console.log(formatMainHelp(await loadAllCommands()))
    return 0
  }
  if (['--version', 'version'].includes(name)) {
    console.log(VERSION)
    return 0
  }
  const command = isAvailable(name, RUNS_FROM_RELEASE_PACKAGE)
    ? await COMMANDS.get(name)?.()
    : undefined
  if (command === undefined) {
    // A join token without the word `join` must not be repeated in the output.
    const shown = name.startsWith('nvs1/') ? 'nvs1/…' : name
    console.error(
      `navstar has no command '${shown}'.\n\n${formatMainHelp(await loadAllCommands())}`,
    )
    return EXIT_USAGE
  }
  if (rest.includes('--help') || rest.includes('-h')) {
    console.log(formatCommandHelp(command))
    return 0
  }
  try {
    return await command.run(parseFlags(command, rest))
  } catch (error) {
    if (command.report === undefined) throw error
    return command.report(toNavstarError(error, 'run the command'))
  }
}

/** The one-line description of navstar in `--help` and in the man page. */
export const CLI_HELP_TAGLINE =
  'navstar gives the containers of a cluster virtual IPs, addresses and DNS names, on every node.'

export const EXIT_CODES_HELP =
  'Exit codes: 0 success, 1 failure, 64 invalid usage or configuration. navstar check has its own.'

/** Returns the text of `navstar --help`. */
export function formatMainHelp(commands: readonly CliCommand[]): string {
  const width = Math.max(...commands.map(({ name }) => name.length))
  const lines = commands.map(({ name, summary }) => `  ${name.padEnd(width)}  ${summary}`)
  return [
    CLI_HELP_TAGLINE,
    '',
    'Usage: navstar COMMAND [OPTIONS]',
    '',
    ...lines,
    '',
    'navstar COMMAND --help has the details. navstar --version prints the version.',
    'Commands that read from the daemon take --json and --watch.',
    EXIT_CODES_HELP,
  ].join('\n')
}

/** Returns a command's synopsis, e.g. `navstar nodes [forget ID] [OPTIONS]`. */
export function formatCommandSynopsis(
  { name, flags, operands = [] }: CliCommand,
  invocation = `navstar ${name}`,
): string {
  const forms = operands.filter((form) => form !== '').join(' | ')
  const suffix = forms === '' ? '' : operands.includes('') ? ` [${forms}]` : ` ${forms}`
  return `${invocation}${suffix}${flags.length > 0 ? ' [OPTIONS]' : ''}`
}

/** Returns the text of `navstar COMMAND --help`. `invocation` replaces `navstar COMMAND` in it. */
export function formatCommandHelp(command: CliCommand, invocation?: string): string {
  const { description, flags } = command
  const usage = `Usage: ${formatCommandSynopsis(command, invocation)}`
  const shown = flags.map((flag) => [formatFlag(flag), flag] as const)
  const width = Math.max(0, ...shown.map(([text]) => text.length))
  const lines = shown.map(([text, flag]) => `  ${text.padEnd(width)}  ${formatFlagHelp(flag)}`)
  return [usage, '', description, ...(lines.length > 0 ? ['', ...lines] : [])].join('\n')
}

/** Returns a flag with its placeholder, e.g. `--node HOST`. */
export function formatFlag({ name, placeholder }: CliFlag): string {
  return placeholder === undefined ? `--${name}` : `--${name} ${placeholder}`
}

/** Returns a flag's help text, followed by its default value. */
export function formatFlagHelp({ help, defaultText }: CliFlag): string {
  return defaultText === undefined ? help : `${help} (default ${defaultText})`
}
