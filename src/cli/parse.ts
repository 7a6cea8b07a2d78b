/**
 * Parses a command line. `findCommand` follows the leading words down the tree of commands, and
 * `parseFlags` checks the remaining arguments against the command's declaration. A mistyped word or
 * flag is reported with the closest valid one.
 */
import { parseArgs } from 'node:util'
import { NavstarError } from '../base/errors.ts'
import { suggestName } from '../base/suggest.ts'
import type { CliCommand, CliEntry, CliFlag, CliGroup, ParsedArgs } from './command.ts'

/** The command or group that a command line names, and the arguments that remain for it. */
export interface FoundCommand {
  readonly entry: CliEntry
  readonly rest: readonly string[]
}

/** Returns the last word of an entry's name, e.g. `forget` for `nodes forget`. */
export function verbOf({ name }: CliEntry): string {
  return name.slice(name.lastIndexOf(' ') + 1)
}

/** Returns an entry, followed by all visible entries below it. */
export function flattenEntry(entry: CliEntry): CliEntry[] {
  return 'commands' in entry ? [entry, ...entry.commands.flatMap(flattenEntry)] : [entry]
}

/**
 * Descends from `entry` along the verbs in `argv`. Flags may precede a verb.
 *
 * @throws NavstarError `USAGE_INVALID` if a word is not a verb of its group
 */
export function findCommand(entry: CliEntry, argv: readonly string[]): FoundCommand {
  if (!('commands' in entry)) return { entry, rest: argv }
  const entries = [...flattenEntry(entry), ...(entry.defaultCommand ? [entry.defaultCommand] : [])]
  const flags = entries.flatMap((each) => ('flags' in each ? each.flags : []))
  const word = tokenize(flags, argv).find((token) => token.kind === 'positional')
  if (word === undefined) return { entry, rest: argv }
  const children = [...entry.commands, ...(entry.hiddenCommands ?? [])]
  const child = children.find((each) => verbOf(each) === word.value)
  if (child === undefined) throw unknownVerb(entry, word.value)
  return findCommand(child, argv.toSpliced(word.index, 1))
}

function unknownVerb({ name, commands }: CliGroup, word: string): NavstarError {
  const verbs = commands.map(verbOf)
  const verb = suggestName(word, verbs)
  return new NavstarError('USAGE_INVALID', {
    attempt: `navstar ${name}`,
    cause: `'${hideJoinToken(word)}' is not one of ${verbs.join(', ')}`,
    hint: verb ? `Did you mean navstar ${name} ${verb}?` : `See navstar ${name} --help.`,
  })
}

/** Shortens a misplaced join token, which is a secret and must not be repeated in an error. */
export function hideJoinToken(word: string): string {
  return word.includes('nvs1/') ? 'nvs1/…' : word
}

function tokenize(flags: readonly CliFlag[], argv: readonly string[]) {
  const options = Object.fromEntries(
    flags.map(({ name, placeholder, short }) => [
      name,
      {
        type: placeholder === undefined ? ('boolean' as const) : ('string' as const),
        ...(short && { short }),
      },
    ]),
  )
  return parseArgs({ args: [...argv], options, strict: false, tokens: true }).tokens
}

/**
 * Parses a command's arguments.
 *
 * @param invocation the words that start the command in a shell, as shown in error messages
 * @throws NavstarError `USAGE_INVALID`
 */
export function parseFlags(
  command: CliCommand,
  argv: readonly string[],
  invocation = `navstar ${command.name}`,
): ParsedArgs {
  const refuse = (cause: string): never => {
    const hint = `See ${invocation} --help.`
    throw new NavstarError('USAGE_INVALID', { attempt: invocation, cause, hint })
  }
  const byName = new Map(command.flags.map((flag) => [flag.name, flag]))
  const operands: string[] = []
  const values: Record<string, string> = {}
  const switches = new Set<string>()
  for (const token of tokenize(command.flags, argv)) {
    if (token.kind === 'positional') operands.push(token.value)
    if (token.kind !== 'option') continue
    const flag = byName.get(token.name) ?? refuse(describeUnknownFlag(command, token.rawName))
    const problem = findValueProblem(flag, token)
    if (problem !== undefined) refuse(problem)
    if (token.value === undefined) switches.add(flag.name)
    else values[flag.name] = addValue(flag, values[flag.name], token.value)
  }
  const { operands: forms = [''] } = command
  const form =
    forms.find((each) => matchesForm(each, operands)) ??
    refuse(`expected ${forms.map((each) => each || 'no argument').join(', or ')}`)
  const misplaced = findMisplacedFlag(command, form, [...switches, ...Object.keys(values)])
  return misplaced === undefined ? { values, switches, operands } : refuse(misplaced)
}

function addValue({ isRepeatable }: CliFlag, earlier: string | undefined, value: string): string {
  return isRepeatable && earlier !== undefined ? `${earlier}\n${value}` : value
}

function findValueProblem(
  { name, placeholder }: CliFlag,
  {
    value,
    inlineValue,
  }: { readonly value: string | undefined; readonly inlineValue: boolean | undefined },
): string | undefined {
  if (placeholder === undefined) return value === undefined ? undefined : `--${name} takes no value`
  const isMissing = value === undefined || (!inlineValue && /^-./.test(value))
  return isMissing ? `--${name} needs a value: ${placeholder}` : undefined
}

function describeUnknownFlag({ flags }: CliCommand, rawName: string): string {
  const names = [...flags.map(({ name }) => name), 'help']
  const meant = suggestName(rawName.replace(/^-+/, ''), names)
  return `unknown flag ${hideJoinToken(rawName)}${meant ? ` (did you mean --${meant}?)` : ''}`
}

/**
 * Describes a flag that does not apply together with the other arguments. If it were ignored, the
 * command would act on something other than what the operator named.
 */
function findMisplacedFlag(
  command: CliCommand,
  form: string,
  names: readonly string[],
): string | undefined {
  for (const { name, forms, excludes } of command.flags) {
    if (!names.includes(name)) continue
    const other = excludes?.find((each) => names.includes(each))
    if (other !== undefined) return `--${name} cannot be combined with --${other}`
    if (forms?.includes(form) === false)
      return `--${name} is not valid for ${command.name} ${form || 'alone'}`
  }
  return undefined
}

function matchesForm(form: string, operands: readonly string[]): boolean {
  const words = form === '' ? [] : form.split(' ')
  const isAny = (word: string) => word === word.toUpperCase()
  const fits = (word: string, at: number) => isAny(word) || word === operands[at]
  return words.length === operands.length && words.every(fits)
}
