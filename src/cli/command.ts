/**
 * The framework for CLI subcommands. A `CliCommand` declares its flags and positional arguments,
 * and a `CliGroup` holds the verbs of a noun. The parser, the help, the man page and shell completion
 * are all derived from these declarations. This file also has the functions that commands share:
 * loading the configuration, calling the API and printing.
 */

import { existsSync } from 'node:fs'
import { DAEMON_UNAVAILABLE, fetchApi, findApiSocket, tryApiSocket } from '../api/client.ts'
import { ERROR_CODES } from '../base/error-codes.ts'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { escapeControls, toSingleLine, toSingleLines } from '../base/text.ts'
import {
  API_LISTEN_OPTION,
  API_SOCKET_OPTION,
  API_TOKEN_OPTION,
  DEFAULT_API_ADDRESS,
  defaultApiSocketPath,
} from '../config/api-options.ts'
import {
  composeConfig,
  type DaemonConfig,
  parseSelectedOptions,
  tryComposeConfig,
} from '../config/config.ts'
import { STATE_DIRECTORY_OPTION } from '../config/gossip-options.ts'
import { type ConfigSources, DEFAULT_CONFIG_PATH, readConfigFile } from '../config/load.ts'
import { ALL_OPTIONS } from '../config/options.ts'

/** A command-line flag, such as `--json` or `--node HOST`. */
export interface CliFlag {
  readonly name: string
  /** The letter of a short form such as `-f`. Only flags that mirror those of Docker have one. */
  readonly short?: string
  /** The flag may be repeated. Its values are then joined by line breaks. */
  readonly isRepeatable?: true
  /** The name of the flag's value in `--help`, e.g. `HOST`. Absent for a boolean flag. */
  readonly placeholder?: string
  readonly help: string
  readonly defaultText?: string
  /**
   * Restricts this flag to some forms of the command. Each form is one of the command's `operands`.
   * If absent, the flag is always allowed.
   */
  readonly forms?: readonly string[]
  /** The names of flags that cannot be combined with this one. */
  readonly excludes?: readonly string[]
}

/** The parsed command line of a subcommand. */
export interface ParsedArgs {
  /** The value of each non-boolean flag, by flag name. */
  readonly values: Readonly<Record<string, string | undefined>>
  readonly switches: ReadonlySet<string>
  /** The positional arguments, in order. */
  readonly operands: readonly string[]
  /** Replaces the default timeout of {@link callDaemonApi}. */
  readonly apiOptions?: { readonly timeoutMs: number }
}

/** For `init`, `join` and `setup`. A daemon that has just reloaded or joined a cluster is busy. */
export const SETUP_API_OPTIONS = { timeoutMs: 30_000 } as const

interface CliEntryBase {
  /** The words after `navstar`, e.g. `nodes forget`. */
  readonly name: string
  /** One line for the list of commands, without a full stop. */
  readonly summary: string
  /** The paragraphs that follow the summary in `--help`. */
  readonly description?: string
}

/** A noun such as `navstar nodes`, with its verbs. */
export interface CliGroup extends CliEntryBase {
  readonly commands: readonly CliEntry[]
  /** Commands that only the package's units and scripts call. No help, completion or suggestion lists them. */
  readonly hiddenCommands?: readonly CliCommand[]
  /** The command that runs if no verb is given. */
  readonly defaultCommand?: CliCommand
}

export type CliEntry = CliCommand | CliGroup

/** A command that can be run, such as `navstar status` or `navstar nodes forget`. */
export interface CliCommand extends CliEntryBase {
  readonly flags: readonly CliFlag[]
  /**
   * The accepted patterns of positional arguments, such as `FROM TO`, or `''` for none. A word in
   * capitals matches any argument. By default the command takes no positional arguments.
   */
  readonly operands?: readonly string[]
  /** Runs the command and returns its exit code. */
  run(args: ParsedArgs): Promise<number>
  /**
   * An optional handler that prints a failure of this command in its own format, and returns the
   * exit code. Without it, {@link printErrors} is used.
   */
  report?(error: NavstarError): number
}

/** The exit code for invalid usage or configuration (`EX_USAGE` in `sysexits.h`). */
export const EXIT_USAGE = 64

export const JSON_FLAG: CliFlag = { name: 'json', help: 'Print JSON' }

/** The command-line flags for all of the daemon's configuration options, plus `--config FILE`. */
export const CONFIG_FLAGS: readonly CliFlag[] = [
  ...ALL_OPTIONS,
  {
    name: 'config',
    placeholder: 'FILE',
    help: 'A YAML file with these options; environment: NAVSTAR_<NAME>',
    defaultText: DEFAULT_CONFIG_PATH,
  },
]

/**
 * The flags shared by CLI commands that call the daemon's API: `--json`, and `--admin-listen` and
 * `--config` to locate the API.
 */
export const CLIENT_FLAGS: readonly CliFlag[] = [
  JSON_FLAG,
  ...CONFIG_FLAGS.filter(({ name }) => ['admin-listen', 'config'].includes(name)),
]

/**
 * Loads the configuration from file, environment and flags.
 *
 * @throws NavstarError `CONFIG_INVALID`
 */
export async function loadConfig(args: ParsedArgs): Promise<DaemonConfig> {
  return composeConfig(await loadSources(args))
}

/**
 * Loads the configuration, and runs `--ip-detect` if the node's IP address is not set.
 *
 * @throws NavstarError `CONFIG_INVALID`, `IP_DETECT_FAILED`
 */
export async function loadNodeConfig(args: ParsedArgs): Promise<DaemonConfig> {
  return composeConfig(await loadNodeSources(args))
}

/** Like {@link loadNodeConfig}, but returns the raw option values without validating them. */
export async function loadNodeSources(args: ParsedArgs): Promise<ConfigSources> {
  return addDetectedIp(await loadSources(args))
}

/** Runs the `--ip-detect` program unless `--ip` is set, and adds its result as the `ip` option. */
export async function addDetectedIp(sources: ConfigSources): Promise<ConfigSources> {
  const { nodeIp, ipDetect } = composeConfig(sources)
  if (nodeIp !== undefined || ipDetect === undefined) return sources
  // Every command loads this file, and discovery would be most of its code.
  const { runIpDetect } = await import('../discovery/discovery.ts')
  return { ...sources, host: { ip: await runIpDetect(ipDetect) } }
}

/**
 * Collects the raw option values from the configuration file, the environment and the flags,
 * without validating them.
 *
 * @throws NavstarError `CONFIG_INVALID` if the file cannot be read or parsed
 */
export async function loadSources(args: ParsedArgs): Promise<ConfigSources> {
  const path =
    args.values['config'] ?? (existsSync(DEFAULT_CONFIG_PATH) ? DEFAULT_CONFIG_PATH : undefined)
  return combineSources(args, path === undefined ? undefined : await readConfigFile(path))
}

/** Combines an already parsed configuration file with the environment and the flags. */
export function combineSources({ values }: ParsedArgs, file: ConfigSources['file']): ConfigSources {
  const { config: _, ...flags } = values
  return { file, environment: process.env, flags }
}

/** Returns the API's address. If `--admin-listen` is given, the configuration file is not read. */
export async function loadApiAddress(args: ParsedArgs): Promise<string> {
  const { 'admin-listen': listen } = args.values
  const isGiven = listen !== undefined
  const sources = isGiven ? { environment: {}, flags: args.values } : await loadSources(args)
  return (
    parseSelectedOptions<{ listen: string }>({ listen: API_LISTEN_OPTION }, sources).listen ??
    DEFAULT_API_ADDRESS
  )
}

/** Returns the configured API token, if there is one. @throws NavstarError `CONFIG_INVALID` */
export async function loadApiToken(args: ParsedArgs): Promise<string | undefined> {
  // The configuration file may be readable only by root, so fall back to the environment and flags.
  const sources = await loadSources(args).catch(() => combineSources(args, undefined))
  return parseSelectedOptions<{ token: string }>({ token: API_TOKEN_OPTION }, sources).token
}

/**
 * Tries the Unix socket that the configuration names. With `--admin-listen`, the address may be a
 * tunnel to another host, so the socket is not tried.
 */
async function tryConfiguredApiSocket(
  args: ParsedArgs,
  address: string,
): ReturnType<typeof tryApiSocket> {
  if (args.values['admin-listen'] !== undefined) return undefined
  const { socketPath, stateDirectory } = parseSelectedOptions<{
    socketPath: string
    stateDirectory: string
  }>(
    { socketPath: API_SOCKET_OPTION, stateDirectory: STATE_DIRECTORY_OPTION },
    await loadSources(args),
  )
  return tryApiSocket(address, socketPath ?? defaultApiSocketPath(stateDirectory))
}

/**
 * Calls `/v1/navstar/PATH` on the running daemon, and throws the same errors as {@link fetchApi}.
 * The request goes over the daemon's Unix socket if this user can open it, and otherwise over TCP.
 * A POST over TCP carries the API token.
 */
export async function callDaemonApi<View>(
  args: ParsedArgs,
  path: string,
  options?: Parameters<typeof fetchApi>[2],
): Promise<View> {
  const address = await loadApiAddress(args)
  const send = async (overrides?: typeof options) => {
    const view = await fetchApi<View>(address, `/v1/navstar/${path}`, {
      ...args.apiOptions,
      ...options,
      ...overrides,
    })
    // A line break in text from a task or a peer would start a forged line of output.
    return args.switches.has('json') ? view : toSingleLines(view)
  }
  const configured = await tryConfiguredApiSocket(args, address)
  if (configured !== undefined) return send({ socketPath: configured.socketPath })
  if (options?.body === undefined) return send()
  // Ask the daemon where its socket is. If that fails, fall back to TCP. If the daemon is down,
  // the TCP request then reports the error.
  const access = await findApiSocket(address).catch(ignoreError(...DAEMON_UNAVAILABLE))
  return send(access ? { socketPath: access.socketPath } : { token: await loadApiToken(args) })
}

/** Prints a result as text, or as JSON with `--json`. Terminal control characters are escaped. */
export function printView<View>(
  { switches }: ParsedArgs,
  view: View,
  format: (view: View) => string,
): void {
  console.log(escapeControls(switches.has('json') ? JSON.stringify(view, null, 2) : format(view)))
}

/** Formats an error's code and message on one line, and its hint on the next. */
export function formatError(error: NavstarError): string {
  const { code, message, hint } = error
  if (code === 'UNEXPECTED' && lacksPrivilege(error))
    return formatError(
      new NavstarError('ROOT_NEEDED', { attempt: 'run the command', cause: error.cause }),
    )
  const advice = lacksPrivilege(error) ? `${ERROR_CODES.ROOT_NEEDED.hint} Otherwise: ` : ''
  return `error ${code}: ${message}\n  hint: ${advice}${hint}`
}

/** True if the kernel refused an operation to this user, and might allow it to root. */
function lacksPrivilege({ code, message, hint }: NavstarError): boolean {
  if (process.getuid?.() === 0 || code === 'ROOT_NEEDED' || /as root/i.test(hint)) return false
  // The native addon and other programs report the system's error only as text.
  return /\b(EACCES|EPERM)\b|permission denied|operation not permitted/i.test(message)
}

/** @throws NavstarError `ROOT_NEEDED` */
export function requireRoot(attempt: string): void {
  if (process.getuid?.() !== 0) throw new NavstarError('ROOT_NEEDED', { attempt })
}

/** Prints errors to standard error and returns the exit code, which is 0 for an empty list. */
export function printErrors(errors: readonly NavstarError[]): number {
  for (const error of errors) console.error(escapeControls(formatError(error)))
  if (errors.length === 0) return 0
  return errors.some(isInputError) ? EXIT_USAGE : 1
}

/** True if the error is caused by invalid command-line usage or an invalid configuration. */
export function isInputError({ code }: NavstarError): boolean {
  return code === 'USAGE_INVALID' || code === 'CONFIG_INVALID'
}

/** Prints a usage error and returns the matching exit code. */
export function printUsageError(message: string): number {
  console.error(message)
  return EXIT_USAGE
}

/** Resolves with the signal's name when the process receives SIGINT or SIGTERM. */
export function awaitStopSignal(): Promise<string> {
  const { promise, resolve } = Promise.withResolvers<string>()
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => resolve(signal))
  return promise
}

/** Aligns cells in columns that are two spaces apart, and returns one line per row. */
export function alignColumns(rows: readonly (readonly string[])[]): string[] {
  const widths: number[] = []
  for (const row of rows) {
    for (const [index, cell] of row.entries()) {
      widths[index] = Math.max(widths[index] ?? 0, cell.length)
    }
  }
  return rows.map((row) => {
    const cells = row.map((cell, index) => toSingleLine(cell).padEnd(widths[index] ?? 0))
    return cells.join('  ').trimEnd()
  })
}

/** A best-effort configuration, in which defaults replace the invalid options. */
export interface LenientConfig {
  readonly config: DaemonConfig
  readonly sources: ConfigSources
  /** One line per invalid option, e.g. `/etc/navstar/config.yaml:3: unknown key 'plain'`. */
  readonly problems: readonly string[]
}

/**
 * Loads the configuration for a command that must work on a broken host. Invalid options produce
 * warnings instead of errors.
 */
export async function loadLenientConfig(args: ParsedArgs): Promise<LenientConfig> {
  const problems: string[] = []
  const sources = await loadSources(args).catch((error: unknown): ConfigSources => {
    if (!(error instanceof NavstarError)) throw error
    problems.push(...String(error.cause).split('\n'))
    return { environment: process.env, flags: args.values }
  })
  const config = tryComposeConfig(sources, problems)
  for (const problem of problems) console.error(`warning: ${problem}; using defaults`)
  return { config, sources, problems }
}
