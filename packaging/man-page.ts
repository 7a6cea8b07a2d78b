/** Generates navstar(8) from the command definitions. **Source:** groff_man(7) */
import { type CliCommand, type CliEntry, type CliFlag, CONFIG_FLAGS } from '../src/cli/command.ts'
import {
  CONVENTIONS_HELP,
  formatFlag,
  formatFlagHelp,
  formatSynopsis,
  TAGLINE,
} from '../src/cli/help.ts'
import { flattenEntry } from '../src/cli/parse.ts'
import { VIEW_FLAGS } from '../src/cli/watch.ts'
import { DEFAULT_CONFIG_PATH } from '../src/config/load.ts'

/** Flags that many commands share are documented once, under these headings. */
const SHARED_FLAGS = Object.entries({
  'READING OPTIONS': VIEW_FLAGS,
  'DAEMON OPTIONS': CONFIG_FLAGS,
})

/** Returns the page as ASCII roff. */
export function manPage(commands: readonly CliEntry[], version: string): string {
  return [
    `.TH NAVSTAR 8 "" "navstar ${version}"`,
    '.nh\n.ad l',
    '.SH NAME',
    'navstar \\- virtual IPs, container networks and DNS for a cluster',
    '.SH SYNOPSIS',
    '.B navstar\nCOMMAND [OPTIONS]',
    '.SH DESCRIPTION',
    escaped(`${TAGLINE} During an outage, begin with navstar status --cluster.`),
    `.PP\n${escaped(CONVENTIONS_HELP)}`,
    ...commands.map(({ name, summary }) => item(name, summary, 16)),
    '.SH COMMANDS',
    ...commands
      .flatMap(flattenEntry)
      .flatMap((each) => ('commands' in each ? groupLines(each) : commandLines(each))),
    ...SHARED_FLAGS.flatMap(([title, flags]) => [`.SH ${title}`, ...flags.map(flagItem)]),
    '.SH FILES',
    item(DEFAULT_CONFIG_PATH, 'The DAEMON OPTIONS as YAML; see navstar config list.'),
    item('/opt/navstar/current/config.example.yaml', 'A commented sample of that file.'),
    '.SH SEE ALSO',
    'The manuals in /opt/navstar/current/docs.\n',
  ].join('\n')
}

function groupLines({ name, summary, description }: CliEntry): string[] {
  return [
    `.SS "navstar ${escaped(name)} COMMAND"`,
    escaped(`${summary}.`),
    ...paragraphsOf(description),
  ]
}

function paragraphsOf(description: string | undefined): string[] {
  return description?.split('\n\n').map((paragraph) => `.PP\n${paragraphOf(paragraph)}`) ?? []
}

function commandLines(command: CliCommand): string[] {
  const { summary, description } = command
  const { flags } = command
  const shared = SHARED_FLAGS.filter(([, group]) => group.every((flag) => flags.includes(flag)))
  return [
    `.SS "${escaped(formatSynopsis(command))}"`,
    escaped(`${summary}.`),
    ...paragraphsOf(description),
    ...flags.filter((flag) => !shared.some(([, group]) => group.includes(flag))).map(flagItem),
    ...shared.map(([title]) => `.PP\nIt takes the ${title}.`),
  ]
}

/**
 * In help texts, examples are indented, and two spaces separate a list term from its description.
 */
function paragraphOf(text: string): string {
  if (text.startsWith(' ')) return `.EX\n${escaped(text)}\n.EE`
  const lines = text.split('\n').map((line) => {
    const [, term, meaning] = /^(\S.*?) {2,}(.*)/.exec(line) ?? []
    return term && meaning ? item(term, meaning) : escaped(line.trim())
  })
  return lines.join('\n')
}

function flagItem(flag: CliFlag): string {
  return item(formatFlag(flag), formatFlagHelp(flag))
}

function item(term: string, meaning: string, indent = 12): string {
  return `.TP ${indent}\n\\fB${escaped(term)}\\fR\n${escaped(meaning)}`
}

function escaped(text: string): string {
  const hexOf = (letter: string) => letter.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')
  return text
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll('…', '...') // troff has no such character in the C locale
    .replace(/^[.']/gm, '\\&$&')
    .replace(/\P{ASCII}/gu, (letter) => `\\[u${hexOf(letter)}]`)
}
