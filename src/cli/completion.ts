/**
 * Generates completion scripts for bash, zsh and fish from the command definitions. The scripts are
 * static and never run navstar, so completion is instant.
 */
import type { CliCommand, CliEntry, CliFlag } from './command.ts'
import { flattenEntry, verbOf } from './parse.ts'

/** The script generator for each supported shell. */
export const COMPLETIONS: Readonly<Record<string, (commands: readonly CliEntry[]) => string>> = {
  bash: bashScript,
  zsh: zshScript,
  fish: fishScript,
}

/**
 * Creates the `navstar completion` command. The function that loads all CLI commands is a
 * parameter, because importing it here would create an import cycle.
 */
export function createCompletionCommand(commands: () => Promise<readonly CliEntry[]>): CliCommand {
  return {
    name: 'completion',
    summary: 'Print a shell completion script',
    description: [
      'Packages install these scripts. Without a package, add a line to your shell’s startup file:',
      '',
      '  source <(navstar completion bash)',
      '  source <(navstar completion zsh)    # after compinit',
      '  navstar completion fish | source',
    ].join('\n'),
    operands: Object.keys(COMPLETIONS),
    flags: [],
    run: async ({ operands: [shell = ''] }) => {
      console.log(COMPLETIONS[shell]?.(await commands()))
      return 0
    },
  }
}

function flagsWithHelp(entry: CliEntry): CliFlag[] {
  const flags = 'commands' in entry ? [] : entry.flags
  return [...flags, { name: 'help', help: 'Show the command’s help' }]
}

/** Returns the words that can follow an entry, e.g. `list show flush` for `navstar dns`. */
function listKeywords(entry: CliEntry): string {
  if ('commands' in entry) return entry.commands.map(verbOf).join(' ')
  return (entry.operands ?? []).filter((form) => /^[a-z]+$/.test(form)).join(' ')
}

function takesPath(entry: CliEntry): boolean {
  return !('commands' in entry) && (entry.operands ?? []).some(isPath)
}

/** Returns all entries with each group after its commands, so that the longest name matches first. */
function listLongestFirst(entries: readonly CliEntry[]): CliEntry[] {
  return entries.flatMap(flattenEntry).reverse()
}

/**
 * Returns the fixed values that a flag accepts, for shell completion. They are taken from the
 * flag's help placeholder: `BYTES|auto` yields `auto`.
 */
function listChoices({ placeholder = '' }: CliFlag): string {
  return placeholder
    .split('|')
    .filter((word) => /^[a-z][a-z0-9-]*$/.test(word))
    .join(' ')
}

function isPath(placeholder = ''): boolean {
  return /FILE|DIR|PATH|SOCKET/.test(placeholder)
}

/** Quotes text as a single shell word, in a form that bash, zsh and fish all accept. */
function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`
}

function bashScript(entries: readonly CliEntry[]): string {
  return `# Made by navstar completion bash.
_navstar() {
  local current=$2 previous=$3 words=
  [[ $previous != = ]] || previous=\${COMP_WORDS[COMP_CWORD - 2]}
  case "\${COMP_WORDS[*]:1:COMP_CWORD-1} " in
    ' ') words='${entries.map(verbOf).join(' ')} --help --version' ;;
    ${listLongestFirst(entries).map(bashCase).join('\n    ')}
  esac
  mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}
complete -F _navstar navstar`
}

function bashCase(entry: CliEntry): string {
  const files = 'compopt -o default'
  const flags = flagsWithHelp(entry)
  const values = flags
    .filter(({ placeholder }) => placeholder !== undefined)
    .map((flag) => {
      const action = isPath(flag.placeholder) ? files : `words='${listChoices(flag)}'`
      return `'--${flag.name} '*) ${action} ;;`
    })
  const cases = [
    ...values,
    `*' -'*) words='${flags.map(({ name }) => `--${name}`).join(' ')}' ;;`,
    `*) ${takesPath(entry) ? files : `words='${listKeywords(entry)}'`} ;;`,
  ]
  return `'${entry.name} '*) case "$previous $current" in\n      ${cases.join('\n      ')}\n    esac ;;`
}

function zshScript(entries: readonly CliEntry[]): string {
  return `#compdef navstar
# Made by navstar completion zsh.
_navstar() {
  local -a subcommands
  case "\${words[2,CURRENT-1]} " in
    ' ') ${zshDescribe(entries)} ;;
    ${listLongestFirst(entries).map(zshCase).join('\n    ')}
  esac
}
if [[ $funcstack[1] == _navstar ]]; then _navstar "$@"; else compdef _navstar navstar; fi`
}

function zshDescribe(entries: readonly CliEntry[]): string {
  const items = entries.map((each) => quoted(`${verbOf(each)}:${each.summary}`))
  return `subcommands=(\n      ${items.join('\n      ')}\n    ); _describe command subcommands`
}

function zshCase(entry: CliEntry): string {
  if ('commands' in entry) return `'${entry.name} ') ${zshDescribe(entry.commands)} ;;`
  const options = flagsWithHelp(entry).map((flag) => {
    const help = `[${flag.help.replace(/[[\]:]/g, '\\$&')}]`
    if (flag.placeholder === undefined) return `--${flag.name}${help}`
    return `--${flag.name}=${help}:value:${isPath(flag.placeholder) ? '_files' : `(${listChoices(flag)})`}`
  })
  const specs = [
    ...options,
    `*:argument:${takesPath(entry) ? '_files' : `(${listKeywords(entry)})`}`,
  ]
  const depth = entry.name.split(' ').length
  return `'${entry.name} '*) shift ${depth} words; ((CURRENT -= ${depth}))
      _arguments ${specs.map(quoted).join(' \\\n      ')} ;;`
}

function fishScript(entries: readonly CliEntry[]): string {
  return `# Made by navstar completion fish.
function __navstar_after
  string match --quiet -- $argv (string join ' ' -- (commandline -opc)[2..-1] '')
end
complete -c navstar -f
${entries.flatMap(flattenEntry).flatMap(fishLines).join('\n')}`
}

function fishLines(entry: CliEntry): string[] {
  const { name, summary } = entry
  const after = (words: string) => `complete -c navstar -n '__navstar_after "${words}"'`
  const parent = name.slice(0, -verbOf(entry).length)
  const condition = parent === '' ? 'complete -c navstar -n __fish_use_subcommand' : after(parent)
  const own = `${condition} -a ${verbOf(entry)} -d ${quoted(summary)}`
  if ('commands' in entry) return [own]
  const options = flagsWithHelp(entry).map((flag) => {
    const value = isPath(flag.placeholder) ? ' -rF' : ` -xa '${listChoices(flag)}'`
    return `${after(`${name} *`)} -l ${flag.name} -d ${quoted(flag.help)}${flag.placeholder ? value : ''}`
  })
  const operands = takesPath(entry) ? '-F' : `-a '${listKeywords(entry)}'`
  return [own, `${after(`${name} `)} ${operands}`, ...options]
}
