/**
 * The table of top-level commands, and the dispatcher. `runCommand` finds the command that a command
 * line names, parses its flags, runs it and converts errors to exit codes.
 */
import { NavstarError, toNavstarError } from '../base/errors.ts'
import { IS_PACKAGED, VERSION } from '../base/paths.ts'
import { suggestName } from '../base/suggest.ts'
import { type CliCommand, type CliEntry, printErrors, printUsageError } from './command.ts'
import { formatCommandHelp, formatGroupHelp, formatMainHelp, type HelpSection } from './help.ts'
import {
  type FoundCommand,
  findCommand,
  flattenEntry,
  hideJoinToken,
  parseFlags,
  verbOf,
} from './parse.ts'

/** Commands are imported lazily, so that the daemon does not keep unused ones in memory. */
type Loaders = Readonly<Record<string, (isPackaged: boolean) => Promise<CliEntry>>>

/** The sections of `navstar --help`, by title. */
const SECTIONS: Readonly<Record<string, Loaders>> = {
  'Find a fault': {
    status: async () => (await import('./commands/status.ts')).statusCommand,
    connect: async () => (await import('./commands/connect.ts')).connectCommand,
    top: async () => (await import('./commands/top.ts')).topCommand,
    check: async () => (await import('./commands/check.ts')).checkCommand,
    doctor: async () => (await import('./commands/doctor.ts')).doctorCommand,
  },
  'Inspect and change': {
    services: async () => (await import('./commands/services.ts')).servicesGroup,
    tasks: async () => (await import('./commands/tasks.ts')).tasksGroup,
    nodes: async () => (await import('./commands/nodes.ts')).nodesGroup,
    networks: async () => (await import('./commands/networks.ts')).networksGroup,
    compose: async () => (await import('./commands/compose.ts')).composeGroup,
    dns: async () => (await import('./commands/dns.ts')).dnsGroup,
    config: async () => (await import('./commands/config.ts')).configGroup,
  },
  'Set up and maintain': {
    init: async () => (await import('./commands/init.ts')).initCommand,
    join: async () => (await import('./commands/join.ts')).joinCommand,
    leave: async () => (await import('./commands/leave.ts')).leaveCommand,
    setup: async () => (await import('./commands/setup.ts')).setupCommand,
    migrate: async () => (await import('./commands/migrate.ts')).migrateGroup,
    agent: async () => (await import('./commands/agent.ts')).agentCommand,
    cluster: async () => (await import('./commands/cluster.ts')).clusterGroup,
    host: async (isPackaged) => (await import('./commands/host.ts')).createHostGroup(isPackaged),
  },
}

/** The commands that the last lines of `navstar --help` mention. */
const FOOTER: Loaders = {
  ui: async () => (await import('./commands/ui.ts')).uiCommand,
  completion: async () => (await import('./completion.ts')).createCompletionCommand(loadCommands),
}

const LOADERS = new Map(
  [...Object.values(SECTIONS), FOOTER].flatMap(Object.entries<Loaders[string]>),
)

function load(loaders: Loaders, isPackaged: boolean): Promise<CliEntry[]> {
  return Promise.all(Object.values(loaders).map((each) => each(isPackaged)))
}

/** Imports all top-level commands and groups. Only a package has `host rollback`. */
export function loadCommands({
  isPackaged = IS_PACKAGED,
}: {
  readonly isPackaged?: boolean
} = {}): Promise<CliEntry[]> {
  return load(Object.fromEntries(LOADERS), isPackaged)
}

function loadSections(): Promise<HelpSection[]> {
  return Promise.all(
    Object.entries(SECTIONS).map(async ([title, loaders]) => ({
      title,
      entries: await load(loaders, IS_PACKAGED),
    })),
  )
}

/** Runs a command line and returns the exit code. Errors are printed instead of thrown. */
export async function runCommand(argv: readonly string[]): Promise<number> {
  try {
    return await run(argv)
  } catch (error) {
    return printErrors([toNavstarError(error, 'run the command')])
  }
}

async function run(argv: readonly string[]): Promise<number> {
  const isHelpFlag = (word: string) => word === '--help' || word === '-h'
  const [word, ...words] = argv.filter(
    (each, at) => !isHelpFlag(each) && !(at === 0 && each === 'help'),
  )
  if (word === undefined) return print(formatMainHelp(await loadSections()))
  if (word === '--version' || word === 'version') return print(VERSION)
  const wantsHelp = words.length + 1 < argv.length
  const { entry, rest } = await findTopLevelCommand(word, words)
  if (wantsHelp)
    return print('commands' in entry ? formatGroupHelp(entry) : formatCommandHelp(entry))
  if (!('commands' in entry)) return parseAndRun(entry, rest)
  if (entry.defaultCommand !== undefined) return parseAndRun(entry.defaultCommand, rest)
  return printUsageError(formatGroupHelp(entry))
}

async function parseAndRun(command: CliCommand, argv: readonly string[]): Promise<number> {
  try {
    return await command.run(parseFlags(command, argv))
  } catch (error) {
    if (command.report === undefined) throw error
    return command.report(toNavstarError(error, 'run the command'))
  }
}

function print(text: string): number {
  console.log(text)
  return 0
}

/** @throws NavstarError `USAGE_INVALID` */
async function findTopLevelCommand(word: string, rest: readonly string[]): Promise<FoundCommand> {
  const entry = await LOADERS.get(word)?.(IS_PACKAGED)
  if (entry !== undefined) return findCommand(entry, rest)
  const meant = await suggestCommand(word)
  throw new NavstarError('USAGE_INVALID', {
    attempt: 'navstar',
    message: `navstar has no command '${hideJoinToken(word)}'`,
    hint: meant ? `Did you mean navstar ${meant}?` : 'See navstar --help.',
  })
}

/** Suggests a top-level command, or else a command further down whose last word is similar. */
async function suggestCommand(word: string): Promise<string | undefined> {
  if (word.startsWith('nvs1/')) return 'join TOKEN'
  const topLevel = suggestName(word, [...LOADERS.keys(), '--version', '--help'])
  if (topLevel !== undefined) return topLevel
  const entries = (await loadCommands()).flatMap(flattenEntry)
  const verb = suggestName(word, entries.map(verbOf))
  return entries.find((each) => verbOf(each) === verb)?.name
}
