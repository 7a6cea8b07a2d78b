/**
 * Generates completion scripts for bash, zsh and fish from the command definitions. The scripts are
 * static and never run navstar, so completion is instant.
 */
import type { CliCommand, CliFlag } from './command.ts'

/** The script generator for each supported shell. */
export const SHELL_COMPLETION_GENERATORS: Readonly<
  Record<string, (commands: readonly CliCommand[]) => string>
> = {
  bash: bashScript,
  zsh: zshScript,
  fish: fishScript,
}

/**
 * Creates the `navstar completion` command. The function that loads all CLI commands is a
 * parameter, because importing it here would create an import cycle.
 */
export function createCompletionCommand(
  commands: () => Promise<readonly CliCommand[]>,
): CliCommand {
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
    operands: Object.keys(SHELL_COMPLETION_GENERATORS),
    flags: [],
    run: async ({ operands: [shell = ''] }) => {
      console.log(SHELL_COMPLETION_GENERATORS[shell]?.(await commands()))
      return 0
    },
  }
}

function flagsWithHelp({ flags }: CliCommand): CliFlag[] {
  return [...flags, { name: 'help', help: 'Show the command’s help' }]
}

/** Returns the keywords that can follow the command, e.g. `query flush` for `navstar dns`. */
function listKeywords({ operands = [] }: CliCommand): string {
  return [...new Set(operands.flatMap((form) => /^[a-z]+/.exec(form)?.[0] ?? []))].join(' ')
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

function bashScript(commands: readonly CliCommand[]): string {
  return `# Made by navstar completion bash.
_navstar() {
  local current=$2 previous=$3 words=
  [[ $previous != = ]] || previous=\${COMP_WORDS[COMP_CWORD - 2]}
  if ((COMP_CWORD == 1)); then
    words='${commands.map(({ name }) => name).join(' ')} --help --version'
  else
    case "\${COMP_WORDS[1]} $previous $current" in
      ${commands.flatMap(bashCases).join('\n      ')}
    esac
  fi
  mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}
complete -F _navstar navstar`
}

function bashCases(command: CliCommand): string[] {
  const { name, flags, operands = [] } = command
  const files = 'compopt -o default'
  const values = flags
    .filter(({ placeholder }) => placeholder !== undefined)
    .map((flag) => {
      const action = isPath(flag.placeholder) ? files : `words='${listChoices(flag)}'`
      return `'${name} --${flag.name} '*) ${action} ;;`
    })
  const options = flagsWithHelp(command).map((flag) => `--${flag.name}`)
  return [
    ...values,
    `'${name} '*' -'*) words='${options.join(' ')}' ;;`,
    `'${name} ${name} '*) words='${listKeywords(command)}' ;;`,
    ...(operands.some(isPath) ? [`'${name} '*) ${files} ;;`] : []),
  ]
}

function zshScript(commands: readonly CliCommand[]): string {
  return `#compdef navstar
# Made by navstar completion zsh.
_navstar() {
  local -a subcommands
  subcommands=(
    ${commands.map(({ name, summary }) => quoted(`${name}:${summary}`)).join('\n    ')}
  )
  if ((CURRENT == 2)); then _describe command subcommands; return; fi
  shift words
  ((CURRENT--))
  case $words[1] in
    ${commands.map(zshCase).join('\n    ')}
  esac
}
if [[ $funcstack[1] == _navstar ]]; then _navstar "$@"; else compdef _navstar navstar; fi`
}

function zshCase(command: CliCommand): string {
  const options = flagsWithHelp(command).map((flag) => {
    const help = `[${flag.help.replace(/[[\]:]/g, '\\$&')}]`
    if (flag.placeholder === undefined) return `--${flag.name}${help}`
    return `--${flag.name}=${help}:value:${isPath(flag.placeholder) ? '_files' : `(${listChoices(flag)})`}`
  })
  const rest = command.operands?.some(isPath) ? '_files' : '()'
  const specs = [...options, `1:argument:(${listKeywords(command)})`, `*:argument:${rest}`]
  return `${command.name}) _arguments ${specs.map(quoted).join(' \\\n      ')} ;;`
}

function fishScript(commands: readonly CliCommand[]): string {
  return `# Made by navstar completion fish.
function __navstar_after
  string match --quiet -- $argv (string join ' ' -- (commandline -opc)[2..-1] '')
end
complete -c navstar -f
${commands.flatMap(fishLines).join('\n')}`
}

function fishLines(command: CliCommand): string[] {
  const { name, summary, operands = [] } = command
  const after = (words: string) => `complete -c navstar -n '__navstar_after "${words}"'`
  const options = flagsWithHelp(command).map((flag) => {
    const value = isPath(flag.placeholder) ? ' -rF' : ` -xa '${listChoices(flag)}'`
    return `${after(`${name} *`)} -l ${flag.name} -d ${quoted(flag.help)}${flag.placeholder ? value : ''}`
  })
  return [
    `complete -c navstar -n __fish_use_subcommand -a ${name} -d ${quoted(summary)}`,
    `${after(`${name} `)} -a '${listKeywords(command)}'`,
    ...(operands.some(isPath) ? [`${after(`${name} * `)} -F`] : []),
    ...options,
  ]
}
