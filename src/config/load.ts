/**
 * Collects option values from the configuration file, the environment and the flags, in rising
 * order of precedence. Values from the file are converted to their command-line form, so that each
 * option needs only one parser. Each value keeps its origin, such as a file and line, for error
 * messages. Error messages never quote a value that could contain a secret.
 */

import { open } from 'node:fs/promises'
import * as v from 'valibot'
import { errorMessageOf, NavstarError } from '../base/errors.ts'
import { checkFileMode } from '../base/files.ts'
import { suggestSpelling } from '../base/suggest.ts'
import { parseYaml } from '../base/yaml.ts'
import {
  type ConfigOption,
  type JsonType,
  type OptionSchema,
  REDACTED,
  rejectValue,
  type SectionOptions,
  STRING_SCHEMA,
  splitCommaList,
} from './option.ts'
import { ALL_OPTIONS } from './options.ts'

/** The unparsed inputs from which the configuration is built. */
export interface ConfigSources {
  /**
   * Option values that were detected on this host, such as `ip`. They have the lowest precedence.
   */
  readonly host?: Readonly<Record<string, string>>
  readonly file?: ConfigFile | undefined
  readonly environment: Readonly<Record<string, string | undefined>>
  readonly flags: Readonly<Record<string, string | undefined>>
}

/** The unparsed value of an option that the operator set. */
interface Setting {
  /** Where the value was set: `FILE:LINE`, `host` (auto-detected), `environment` or `flag`. */
  readonly origin: string
  /**
   * Returns the option's value in its command-line form. Throws if the value has the wrong YAML
   * type, or if it is a secret and the configuration file has unsafe permissions.
   */
  readonly text: () => string
}

/** The unparsed values of the options that are set, by option name. */
export type RawOptions = ReadonlyMap<string, Setting>

const BY_NAME = new Map(ALL_OPTIONS.map((option) => [option.name, option]))

/** Maps an environment variable to its option, for example `NAVSTAR_VIP_RANGE` to `vip-range`. */
const BY_VARIABLE = new Map(ALL_OPTIONS.map(({ name }) => [toVariableName(name), name]))

function toVariableName(option: string): string {
  return `NAVSTAR_${option.toUpperCase().replaceAll('-', '_')}`
}

/**
 * Merges the unparsed option values from the configuration file, the environment and the flags.
 * Later sources override earlier ones. Unknown option names are reported in `problems`.
 */
export function collectOptions(sources: ConfigSources, problems: string[]): RawOptions {
  const { host = {}, file, environment, flags } = sources
  return new Map([
    ...textSettings('host', host),
    ...(file === undefined ? [] : fileSettings(file, problems)),
    ...textSettings('environment', readEnvironment(environment, problems)),
    ...textSettings('flag', flags),
  ])
}

type RawValues = ConfigSources['flags']

function textSettings(origin: string, texts: RawValues): [string, Setting][] {
  return Object.entries(texts).flatMap(([name, text]) =>
    text === undefined ? [] : [[name, { origin, text: () => text }]],
  )
}

function fileSettings(file: ConfigFile, problems: string[]): [string, Setting][] {
  return file.entries.flatMap(({ name, value, place }) => {
    const option = BY_NAME.get(name)
    if (option) return [[name, { origin: place, text: () => readFileValue(value, option, file) }]]
    // The error message quotes an unknown key only if it resembles an option name, because any
    // other text may be part of a secret.
    const suggestion = suggestSpelling(name, BY_NAME.keys())
    problems.push(`${place}: unknown key${suggestion && ` '${name}'${suggestion}`}`)
    return []
  })
}

/** Returns the values of the `NAVSTAR_*` variables, keyed by option name. */
function readEnvironment(environment: RawValues, problems: string[]): RawValues {
  const own = Object.entries(environment).filter(([variable]) => variable.startsWith('NAVSTAR_'))
  const named = own.flatMap(([variable, text]) => {
    const name = BY_VARIABLE.get(variable)
    if (name !== undefined) return [[name, text]]
    problems.push(
      `environment: unknown ${variable}${suggestSpelling(variable, BY_VARIABLE.keys())}`,
    )
    return []
  })
  return Object.fromEntries(named)
}

function readFileValue(
  value: unknown,
  { redact, schema = STRING_SCHEMA }: ConfigOption<unknown>,
  { path, mode }: ConfigFile,
): string {
  const text = toFlagValue(value, schema)
  const hasSecret = redact !== undefined && redact(text) !== text
  const reason = hasSecret ? checkFileMode(path, mode) : undefined
  return reason === undefined ? text : rejectValue(reason)
}

/**
 * Parses the values of the given options. An invalid value is skipped, and its error is appended to
 * `problems`.
 */
export function parseOptions<Part>(
  options: SectionOptions<Part>,
  settings: RawOptions,
  problems: string[],
): Partial<Part> {
  const fields = Object.entries<ConfigOption<unknown>>(
    options as Readonly<Record<string, ConfigOption<unknown>>>,
  )
  const parsed = fields.flatMap(([field, option]) => {
    const setting = settings.get(option.name)
    if (setting === undefined) return []
    let text: string | undefined
    try {
      text = setting.text()
      return [[field, option.parse(text)]]
    } catch (error) {
      problems.push(`${setting.origin}: ${formatInvalidValue(option, text, errorMessageOf(error))}`)
      return []
    }
  })
  return Object.fromEntries(parsed)
}

function formatInvalidValue(
  { name, redact }: ConfigOption<unknown>,
  text: string | undefined,
  reason: string,
): string {
  if (text === undefined) return `${name}: ${reason}`
  if (redact === undefined && !mayHaveSecret(text)) return `${name} '${text}': ${reason}`
  // The parser's message may quote the invalid value, so quoted text is redacted.
  return `${name}: ${reason.replace(/['"].*['"]/s, REDACTED)}`
}

/**
 * True if an option value may contain a secret: a URL, `user@host`, or text with whitespace.
 * Whitespace is suspicious because YAML appends a wrongly indented line to the preceding value, and
 * that line may hold a secret.
 */
function mayHaveSecret(text: string): boolean {
  return /:\/\/|@|\s/.test(text)
}

/**
 * Hides the secret in an option's value, for display. An option's `redact` function can locate the
 * secret only in a valid value. An invalid value that may contain a secret is therefore hidden
 * completely.
 */
function redactValue({ redact = String, parse }: ConfigOption<unknown>, text: string): string {
  try {
    if (mayHaveSecret(text)) parse(text)
    return redact(text)
  } catch {
    return REDACTED
  }
}

/**
 * Returns every unparsed value of the named options in the configuration file, the environment and
 * the flags. Secrets are not redacted, and overridden values are included.
 */
export function listRawOptions(
  sources: ConfigSources,
  names: readonly string[],
): readonly string[] {
  const { file, environment, flags } = sources
  const inFile = Object.fromEntries(file?.entries.map(({ name, value }) => [name, value]) ?? [])
  return [inFile, readEnvironment(environment, []), flags].flatMap((setting) =>
    names.flatMap((name) => setting[name] ?? []).map(String),
  )
}

/** An option's effective value and its origin, as `navstar config list` prints them. */
export interface OptionValue {
  readonly name: string
  /** The value as it would be written on the command line, with secrets redacted. */
  readonly value: string
  /**
   * Where the value was set: `FILE:LINE`, `host` (auto-detected), `environment`, `flag` or
   * `default`.
   */
  readonly source: string
}

/** Lists every option that is set or has a default, in the order of `--help`. */
export function listOptions(sources: ConfigSources): readonly OptionValue[] {
  const settings = collectOptions(sources, [])
  return ALL_OPTIONS.flatMap((option) => {
    const { name, defaultText } = option
    const setting = settings.get(name)
    if (setting !== undefined)
      return { name, value: redactValue(option, setting.text()), source: setting.origin }
    return defaultText === undefined ? [] : { name, value: defaultText, source: 'default' }
  })
}

/** The default configuration file. It maps option names to values, in YAML or JSON. */
export const DEFAULT_CONFIG_PATH = '/etc/navstar/config.yaml'

/**
 * A parsed configuration file. The daemon saves this object in `last-good-config.json`, so its
 * properties and those of `FileEntry` must not be renamed.
 */
export interface ConfigFile {
  readonly path: string
  /** The file's mode bits, used to reject secrets in a file with unsafe permissions. */
  readonly mode: number
  readonly entries: readonly FileEntry[]
}

/** A top-level key of the configuration file, with its value converted to plain JSON. */
interface FileEntry {
  readonly name: string
  readonly value: unknown
  /** The file and line, for example `/etc/navstar/config.yaml:3`. */
  readonly place: string
}

/** Reads a configuration file. @throws NavstarError `CONFIG_INVALID` */
export async function readConfigFile(path: string): Promise<ConfigFile> {
  try {
    await using file = await open(path)
    const { mode } = await file.stat()
    return { path, mode, entries: await parseEntries(await file.readFile('utf8'), path) }
  } catch (error) {
    if (error instanceof NavstarError) throw error
    return throwInvalidConfig([`${path}: ${errorMessageOf(error)}`])
  }
}

async function parseEntries(text: string, path: string): Promise<readonly FileEntry[]> {
  const { isMap, isNode } = await import('yaml')
  const { document, syntaxErrors: faults, locationOf: placeOf } = await parseYaml(text, path)
  if (faults.length > 0) throwInvalidConfig(faults)
  if (document.contents === null) return []
  if (!isMap(document.contents))
    return throwInvalidConfig([`${placeOf()}: expected lines such as dataplane: auto`])
  return document.contents.items.map(({ key, value }) => {
    const place = placeOf(key)
    try {
      return { name: String(key), value: isNode(value) ? value.toJS(document) : value, place }
    } catch {
      // An unquoted password that starts with `*` is parsed as a YAML alias. The parser's error
      // would quote that password, so a generic message is reported instead.
      return throwInvalidConfig([
        `${place}: invalid YAML alias; put a value that begins with * in quotes`,
      ])
    }
  })
}

/** Throws `CONFIG_INVALID` with one line per problem, sorted by file and line number. */
export function throwInvalidConfig(problems: readonly string[]): never {
  const { compare } = new Intl.Collator('en', { numeric: true })
  const cause = problems.toSorted(compare).join('\n')
  const message = `The configuration is invalid:\n${cause}`
  throw new NavstarError('CONFIG_INVALID', { attempt: 'read the configuration', cause, message })
}

/** The wording that configuration error messages use for each JSON type. */
const TYPE_NAMES: Readonly<Record<JsonType, string>> = {
  string: 'text',
  integer: 'a whole number',
  number: 'a fraction',
  boolean: 'true or false',
  array: 'a list',
  object: 'keys with values',
  null: 'nothing',
}

/**
 * Converts a value from the configuration file to a command-line string, for example `[a, b]` to
 * `a,b`.
 *
 * @throws Error if the schema does not allow the value's type
 */
export function toFlagValue(
  value: unknown,
  { type, enum: words, items = STRING_SCHEMA }: OptionSchema,
): string {
  const [found, allowed] = [jsonTypeOf(value), [type].flat()]
  if (!allowed.includes(found)) {
    if (words !== undefined) rejectValue(`expected one of ${words.join(', ')}`)
    const isUnquoted =
      allowed.includes('string') && ['integer', 'number', 'boolean'].includes(found)
    const hint = isUnquoted ? ': put it in quotes' : ''
    rejectValue(
      `expected ${allowed.map((kind) => TYPE_NAMES[kind]).join(' or ')}, found ${TYPE_NAMES[found]}${hint}`,
    )
  }
  if (!Array.isArray(value)) return found === 'object' ? JSON.stringify(value) : String(value)
  const parts = value.map((part) => toFlagValue(part, items))
  return items.type === 'object' ? `[${parts.join(',')}]` : parts.join(',')
}

/**
 * Converts a command-line string to a value for the configuration file, for example `a,b` to `[a,
 * b]`.
 */
export function fromFlagValue(text: string, { type, items }: OptionSchema): unknown {
  if (type === 'integer') return Number(text)
  if (items === undefined) return text
  return items.type === 'object' ? JSON.parse(text) : splitCommaList(text)
}

function jsonTypeOf(value: unknown): JsonType {
  if (value === null) return 'null'
  if (Array.isArray(value)) return 'array'
  return Number.isInteger(value) ? 'integer' : (typeof value as JsonType)
}

/** The content of `last-good-config.json`. `file` is absent if the daemon started without one. */
export const lastGoodConfigSchema: v.GenericSchema<
  unknown,
  { readonly file?: ConfigFile | undefined }
> = v.object({
  file: v.optional(
    v.object({
      path: v.string(),
      mode: v.number(),
      entries: v.array(v.object({ name: v.string(), value: v.unknown(), place: v.string() })),
    }),
  ),
})
