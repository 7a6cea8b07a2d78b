import type { Command, Flag } from './command.ts'

/** What the program is for. */
export const PURPOSE =
  'navstar gives the tasks of a Mesos cluster virtual IPs and names, on every node.'

/** What its exit codes mean. */
export const EXIT_CODES_TEXT =
  'Exit codes: 0 fine, 1 something is wrong, 64 wrong usage or configuration. navstar check has its own.'

/** What `navstar --help` prints. */
export function overview(commands: readonly Command[]): string {
  const width = Math.max(...commands.map(({ name }) => name.length))
  const lines = commands.map(({ name, summary }) => `  ${name.padEnd(width)}  ${summary}`)
  return [
    PURPOSE,
    '',
    'Usage: navstar COMMAND [OPTIONS]',
    '',
    ...lines,
    '',
    'navstar COMMAND --help has the details. navstar --version prints the version.',
    'Commands that read from the daemon take --json and --watch.',
    EXIT_CODES_TEXT,
  ].join('\n')
}

/** E.g. `navstar nodes [forget ID] [OPTIONS]`. */
export function usageOf({ name, flags, operands = [] }: Command): string {
  const forms = operands.filter((form) => form !== '').join(' | ')
  const beside = forms === '' ? '' : operands.includes('') ? ` [${forms}]` : ` ${forms}`
  return `navstar ${name}${beside}${flags.length > 0 ? ' [OPTIONS]' : ''}`
}

/** What `navstar COMMAND --help` prints. */
export function commandHelp(command: Command): string {
  const { description, flags } = command
  const usage = `Usage: ${usageOf(command)}`
  const shown = flags.map((flag) => [flagText(flag), flag] as const)
  const width = Math.max(0, ...shown.map(([text]) => text.length))
  const lines = shown.map(([text, flag]) => `  ${text.padEnd(width)}  ${flagHelp(flag)}`)
  return [usage, '', description, ...(lines.length > 0 ? ['', ...lines] : [])].join('\n')
}

/** E.g. `--node HOST`. */
export function flagText({ name, placeholder }: Flag): string {
  return placeholder === undefined ? `--${name}` : `--${name} ${placeholder}`
}

/** What a flag does, and its default. */
export function flagHelp({ help, defaultText }: Flag): string {
  return defaultText === undefined ? help : `${help} (default ${defaultText})`
}
