/** Formats the help of `navstar`, of a group and of a command. */
import type { CliCommand, CliEntry, CliFlag, CliGroup } from './command.ts'
import { alignColumns } from './command.ts'
import { verbOf } from './parse.ts'

/** A titled part of `navstar --help`. */
export interface HelpSection {
  readonly title: string
  readonly entries: readonly CliEntry[]
}

/** The one-line description of navstar in `--help` and in the man page. */
export const TAGLINE =
  'navstar gives the containers of a cluster virtual IPs, addresses and DNS names, on every node.'

/** The rules that hold for all commands, in `--help` and in the man page. */
export const CONVENTIONS_HELP: string = [
  'Commands that read from the daemon take --json and --watch.',
  'A disruptive command shows its effect and asks first; --yes confirms it in advance.',
  'A change that is declined, or has neither a terminal nor --yes, is not made and exits with 1.',
  'Exit codes: 0 success, 1 failure, 64 invalid usage or configuration. navstar check has its own.',
].join('\n')

/** Returns the text of `navstar --help`. */
export function formatMainHelp(sections: readonly HelpSection[]): string {
  const width = Math.max(
    ...sections.flatMap(({ entries }) => entries.map(({ name }) => name.length)),
  )
  return [
    TAGLINE,
    '',
    'Usage: navstar COMMAND [OPTIONS]',
    ...sections.flatMap(({ title, entries }) => [
      '',
      title,
      ...entries.map(({ name, summary }) => `  ${name.padEnd(width)}  ${summary}`),
    ]),
    '',
    'See also navstar COMMAND --help, navstar ui, navstar completion --help and navstar --version.',
    CONVENTIONS_HELP,
  ].join('\n')
}

/** Returns the text of `navstar NOUN --help`. */
export function formatGroupHelp({ name, summary, description, commands }: CliGroup): string {
  const rows = commands.map((each) => [`  ${verbOf(each)}${formatOperands(each)}`, each.summary])
  return [
    `Usage: navstar ${name} COMMAND [OPTIONS]`,
    '',
    description ?? `${summary}.`,
    '',
    ...alignColumns(rows),
    '',
    `For details: navstar ${name} COMMAND --help`,
  ].join('\n')
}

/** Returns the text of `navstar COMMAND --help`. `invocation` replaces `navstar COMMAND` in it. */
export function formatCommandHelp(command: CliCommand, invocation?: string): string {
  const usage = `Usage: ${formatSynopsis(command, invocation)}`
  const rows = command.flags.map((flag) => [`  ${formatFlag(flag)}`, formatFlagHelp(flag)])
  const paragraphs = [
    usage,
    `${command.summary}.`,
    command.description,
    alignColumns(rows).join('\n'),
  ]
  return paragraphs.filter(Boolean).join('\n\n')
}

/** Returns a command's synopsis, e.g. `navstar nodes show [NODE] [OPTIONS]`. */
export function formatSynopsis(
  command: CliCommand,
  invocation = `navstar ${command.name}`,
): string {
  return `${invocation}${formatOperands(command)}${command.flags.length > 0 ? ' [OPTIONS]' : ''}`
}

function formatOperands(entry: CliEntry): string {
  if ('commands' in entry) return ` ${entry.commands.map(verbOf).join('|')}`
  const { operands = [] } = entry
  const forms = operands.filter((form) => form !== '').join(' | ')
  if (forms === '') return ''
  return operands.includes('') ? ` [${forms}]` : ` ${forms}`
}

/** Returns a flag with its placeholder, e.g. `--node NODE`. */
export function formatFlag({ name, short, placeholder }: CliFlag): string {
  const names = short === undefined ? `--${name}` : `-${short}, --${name}`
  return placeholder === undefined ? names : `${names} ${placeholder}`
}

/** Returns a flag's help text, followed by its default value. */
export function formatFlagHelp({ help, defaultText }: CliFlag): string {
  return defaultText === undefined ? help : `${help} (default ${defaultText})`
}
