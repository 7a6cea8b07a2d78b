/**
 * The definition of a configuration option, and parsers that several options share. One
 * `ConfigOption` defines the flag, the environment variable, the key in the configuration file, the
 * help text and the JSON schema.
 */
import { readFileSync, statSync } from 'node:fs'
import { checkFileMode } from '../base/files.ts'
import { type Cidr, parseCidr, toHostPrefix } from '../model/cidr.ts'
import { parseIp } from '../model/ip.ts'

/** The JSON Schema type names. */
export type JsonType = 'string' | 'integer' | 'number' | 'boolean' | 'array' | 'object' | 'null'

/** The JSON schema of an option's value in the configuration file. */
export interface OptionSchema {
  readonly type: JsonType | readonly JsonType[]
  readonly items?: OptionSchema
  readonly enum?: readonly string[]
  readonly minimum?: number
  readonly maximum?: number
}

/** A configuration option whose text is parsed to a value of type `T`. */
export interface ConfigOption<T> {
  /**
   * The option's name, such as `vip-range`. It is used as the flag (`--vip-range`) and as the key
   * in the configuration file.
   */
  readonly name: string
  /** The name of the option's value in `--help`, for example `URL`. */
  readonly placeholder: string
  readonly help: string
  /** The default value as `--help` shows it. Absent if the option has no fixed default. */
  readonly defaultText?: string
  /** A sample command-line value, for options without a default. */
  readonly example?: string
  /** The types that the configuration file accepts for this option. Defaults to a string. */
  readonly schema?: OptionSchema
  /**
   * Hides the secret in a valid value of this option. If an option has this function, its value
   * never appears in error messages.
   */
  readonly redact?: (text: string) => string
  /** Parses a command-line string. Throws an Error that describes the expected format. */
  readonly parse: (text: string) => T
}

/**
 * The option definitions for one section of the configuration, such as DNS or gossip. Each key is a
 * field of that section, and its value defines the option that sets the field.
 */
export type SectionOptions<Part> = {
  readonly [Field in keyof Part]?: ConfigOption<Required<Part>[Field]>
}

/**
 * Parses the options of one configuration section, and returns only the fields that the operator
 * set.
 */
export type SectionParser = <Part>(options: SectionOptions<Part>) => Partial<Part>

/**
 * A validation rule for the configuration: if the option named `option` is set, the option named
 * `needed` must be set too. `reason` is added to the error message.
 */
export type Prerequisite = readonly [option: string, needed: string, reason?: string]

export const STRING_SCHEMA: OptionSchema = { type: 'string' }

/** The schema of a list option: a YAML list, or a string such as `a,b` or `none`. */
export const LIST_SCHEMA: OptionSchema = {
  type: ['array', 'string'],
  items: STRING_SCHEMA,
}

/** Splits a comma-separated list. An empty string and `none` both yield an empty list. */
export function splitCommaList(text: string): string[] {
  if (text === 'none') return []
  return text
    .split(',')
    .map((part) => part.trim())
    .filter((part) => part !== '')
}

/** Returns the schema and parser for an integer option. Both bounds are inclusive. */
export function integerOption(
  minimum: number,
  maximum: number,
): Required<Pick<ConfigOption<number>, 'schema' | 'parse'>> {
  return {
    schema: { type: 'integer', minimum, maximum },
    parse: (text) => {
      const number = Number(text)
      const isWithin = /^\d+$/.test(text) && number >= minimum && number <= maximum
      return isWithin
        ? number
        : rejectValue(`expected a whole number from ${minimum} to ${maximum}`)
    },
  }
}

/** Returns the placeholder, schema and parser for an option with a fixed set of values. */
export function enumOption<T extends string>(
  words: readonly T[],
): Pick<ConfigOption<T>, 'placeholder' | 'schema' | 'parse'> {
  return {
    placeholder: words.join('|'),
    schema: { type: 'string', enum: words },
    parse: (text) =>
      words.find((word) => word === text) ?? rejectValue(`expected one of ${words.join(', ')}`),
  }
}

/** The text that replaces a secret in messages and in support bundles. */
export const REDACTED = '(hidden)'

/**
 * Redacts the user and password of a URL. The match is greedy because a password may contain `@`.
 */
export function redactUrl(text: string): string {
  return text.replace(/\/\/.*@/s, `//${REDACTED}@`)
}

export function requireNonEmpty(text: string): string {
  return text === '' ? rejectValue('expected a value') : text
}

/** Throws the error for an invalid option value. `expected` describes the valid format. */
export function rejectValue(expected: string): never {
  throw new Error(expected)
}

/**
 * Returns a secret. `text` is either the secret itself or the absolute path of a file that holds
 * it.
 *
 * @throws Error if the file is unreadable, or if its permissions expose the secret
 */
export function readSecret(text: string): string {
  if (!isPath(text)) return text
  const reason = checkFileMode(text, statSync(text).mode)
  return reason === undefined ? readFileSync(text, 'utf8').trim() : rejectValue(reason)
}

/** Redacts an option value that is either a secret or the path of a file. A path is left as is. */
export function redactSecret(text: string): string {
  return isPath(text) ? text : REDACTED
}

function isPath(text: string): boolean {
  return text.startsWith('/')
}

/**
 * Reads a PEM certificate file. It is called during configuration validation, so that a wrong path
 * is reported together with all other configuration errors.
 */
export function readCertificates(path: string): string {
  const text = readFileSync(path, 'utf8')
  const isPem = text.includes('-----BEGIN CERTIFICATE-----')
  return isPem ? text : rejectValue('expected certificates in PEM')
}

export function parseCidrs(text: string): readonly Cidr[] {
  return splitCommaList(text).map(
    (part) => parseCidr(part) ?? rejectValue(`'${part}' is not a CIDR block`),
  )
}

/** Parses a list of prefixes and single addresses. */
export function parseClients(text: string): readonly Cidr[] {
  return splitCommaList(text).flatMap((part) => {
    const address = parseIp(part)
    return address === undefined ? parseCidrs(part) : [toHostPrefix(address)]
  })
}
