/**
 * Finds the `navstar` commands that hints and manuals quote, and parses them as the CLI does.
 *
 * In code spans and code blocks, a command ends with the span or at a shell operator. In a sentence,
 * it ends at punctuation or at the first word that looks like neither a verb nor an argument. An
 * interpolated value becomes the placeholder `VALUE`. A command whose first word is interpolated is
 * not found.
 */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { CliCommand, CliEntry, ParsedArgs } from '../../src/cli/command.ts'
import { loadCommands } from '../../src/cli/commands.ts'
import { findCommand, parseFlags, verbOf } from '../../src/cli/parse.ts'

const ROOT = join(import.meta.dirname, '../..')
const FILES = [
  'README.md',
  'docs/*.md',
  'docs/*/*.md',
  '{src,ui,packaging}/**/*.{ts,tsx,html}',
  'native/*/src/**/*.rs',
  'monitoring/**/*.{yml,yaml,json}',
  'packaging/{install,scripts/*}',
]
const ROOT_GROUP = { name: '', summary: '', commands: await loadCommands({ isPackaged: true }) }
/** Words after which `navstar` starts a command, even if the next word is not a known one. */
const CUE = /\b(run|see|try|sudo|example):? \\?`?$/i
/** Signed or hashed texts start with a label such as `navstar order 1`. */
const LABEL = /^([a-z]+ )+1\b|^cluster (<|VALUE`)/

export interface QuotedCommand {
  /** The file and line, e.g. `docs/guides/dns.md:12`. */
  readonly source: string
  /** The words after `navstar`. */
  readonly words: readonly string[]
  /** Set in a code block and after a word such as “run”. Elsewhere, a command may be named without its arguments. */
  readonly isComplete: boolean
}

/** `command` is absent if the words only print help or the version. */
export type ParsedCommand =
  | { readonly command: CliCommand; readonly args: ParsedArgs }
  | { readonly command?: undefined; readonly argv: readonly string[] }

/** Returns the commands in all hints and manuals of the repository. */
export function findQuotedCommands(): QuotedCommand[] {
  const paths = globSync(FILES, { cwd: ROOT }).sort()
  const read = (path: string) => extractCommands(path, readFileSync(join(ROOT, path), 'utf8'))
  return paths.flatMap(read)
}

/** Returns the commands in one file. The comments of programs are skipped. */
export function extractCommands(path: string, text: string): QuotedCommand[] {
  const isManual = path.endsWith('.md')
  const found: QuotedCommand[] = []
  let isInBlock = false
  for (const [index, raw] of text.split('\n').entries()) {
    if (isManual && /^\s*```/.test(raw)) isInBlock = !isInBlock
    if (!isManual && /^\s*(\/\/|\/?\*|# )/.test(raw)) continue
    const line = raw.replaceAll(/\$\{(?:[^{}]|\{[^{}]*\})*\}|\{\{.*?\}\}/g, 'VALUE')
    for (const match of line.matchAll(/(?<=^|[\s`'"(>]|\.\/)navstar +(?=[a-z]|--)/g)) {
      const before = line.slice(0, match.index)
      const after = line.slice(match.index + match[0].length)
      const command = readCommand(before, after, { isManual, isInBlock })
      if (command !== undefined) found.push({ source: `${path}:${index + 1}`, ...command })
    }
  }
  return found
}

/** Reads the text around the word `navstar`. Returns undefined if the word only names the program. */
function readCommand(
  before: string,
  after: string,
  { isManual, isInBlock }: { readonly isManual: boolean; readonly isInBlock: boolean },
): Omit<QuotedCommand, 'source'> | undefined {
  const isLine = isInBlock && /^(\w*[#$] )?(sudo |\.\/)?$/.test(before)
  const isSpan = isManual && /`(sudo )?$/.test(before)
  const isCued = CUE.test(before)
  const words = isLine || isSpan ? splitCode(after) : splitSentence(after)
  const [first] = words
  if (first === undefined || LABEL.test(after)) return undefined
  const isCommand = isSpan || isCued || isCommandWord(first)
  return isCommand ? { words, isComplete: isLine || isCued } : undefined
}

function isCommandWord(word: string): boolean {
  if (['--help', '--version'].includes(word)) return true
  return ROOT_GROUP.commands.some(({ name }) => name === word)
}

function splitCode(text: string): string[] {
  const [code = ''] = text.split(/`| (?:[#>|…]|&&)/)
  return code
    .trim()
    .split(/ +/)
    .map((word) => word.replace(/^[['](.*)[\]']$/, '$1'))
}

function splitSentence(text: string): string[] {
  const [clause = ''] = text.replaceAll("'VALUE'", 'VALUE').split(/[`'"()<\\]|[.,;:](?=[\s`'"]|$)/)
  const words: string[] = []
  let entry: CliEntry | undefined = ROOT_GROUP
  for (const word of clause.trim().split(/ +/)) {
    const verbs: readonly CliEntry[] = entry && 'commands' in entry ? entry.commands : []
    const isVerb = verbs.length > 0 && /^[a-z-]+$/.test(word) && !PROSE.test(word)
    if (!isVerb && !isArgument(entry, word, words.at(-1))) break
    entry = verbs.find((each) => verbOf(each) === word) ?? entry
    words.push(word)
  }
  return words
}

/** Words that continue the sentence where a verb or an argument could follow. */
const PROSE = /^(and|or|to|on|in|for|with|but|is|lists|shows|takes)$/

function isArgument(entry: CliEntry | undefined, word: string, previous = ''): boolean {
  if (/^--|^[A-Z]{2,}|[\d./]/.test(word)) return true
  if (entry === undefined || 'commands' in entry) return false
  const takesValue = entry.flags.some((flag) => `--${flag.name}` === previous && flag.placeholder)
  const isRequired = previous === verbOf(entry) && entry.operands?.includes('') === false
  return (takesValue || isRequired) && /^[a-z]+$/.test(word) && !PROSE.test(word)
}

/**
 * Parses a quoted command. If it may omit its arguments, their placeholders are added.
 *
 * @throws Error if the CLI would refuse the command
 */
export function parseQuotedCommand({ words, isComplete }: QuotedCommand): ParsedCommand {
  if (words[0] === '--version') return { argv: words }
  const { entry, rest } = findCommand(ROOT_GROUP, words)
  if (!words.join(' ').startsWith(entry.name)) throw new Error(`write ${entry.name}`)
  if (rest.includes('--help')) return { argv: words }
  const command = 'commands' in entry ? entry.defaultCommand : entry
  if (command === undefined) {
    if (isComplete || rest.length > 0) throw new Error('the verb is missing')
    return { argv: [...words, '--help'] }
  }
  return { command, args: parseFlags(command, isComplete ? rest : complete(command, rest)) }
}

function complete({ flags, operands = [''] }: CliCommand, rest: readonly string[]): string[] {
  const [form = ''] = operands
  if (rest.length === 0) return form.split(' ').filter(Boolean)
  const { placeholder } = flags.find(({ name }) => `--${name}` === rest.at(-1)) ?? {}
  return placeholder === undefined ? [...rest] : [...rest, 'VALUE']
}
