/**
 * Output for read-only commands. A command supplies a function that fetches its data and one that
 * formats it, and `runViewCommand` prints the result as text or JSON. With `--watch` it
 * polls every second, and either redraws the terminal or, in a pipe, prints each changed result.
 */

import { emitKeypressEvents, type Key } from 'node:readline'
import { type Clock, formatWallTime, systemClock } from '../base/clock.ts'
import { NavstarError } from '../base/errors.ts'
import { escapeControls } from '../base/text.ts'
import {
  CLIENT_FLAGS,
  type CliFlag,
  formatError,
  isInputError,
  type ParsedArgs,
  printView,
} from './command.ts'

/** Defines how a read-only command fetches and formats its data. */
export interface ViewCommand<View> {
  fetch(): Promise<View>
  format(view: View): string
  /** Returns false if the fetched data shows a problem. The command then exits with status 1. */
  isHealthy?(view: View): boolean
  /** Keyboard shortcuts for `--watch` in a terminal, such as the sort keys of `navstar top`. */
  readonly keys?: { readonly help: string; press(key: string): void }
}

/** The result of one API request during `--watch`: the daemon's response, or an error. */
export type PollResult<View> = { readonly value: View } | { readonly error: NavstarError }

export const WATCH_FLAG: CliFlag = {
  name: 'watch',
  help: 'Keep showing changes; with --json, one object per line',
}

export const CLUSTER_FLAG: CliFlag = { name: 'cluster', help: 'Show the whole cluster' }

/** `--node NODE` makes the local daemon relay the API request to that peer. */
export const NODE_FLAG: CliFlag = {
  name: 'node',
  placeholder: 'NODE',
  help: 'Query another node, by address, hostname or id',
  excludes: ['cluster', 'local'],
}

/** The flags of a command that only reads from the daemon's API. */
export const VIEW_FLAGS: readonly CliFlag[] = [WATCH_FLAG, ...CLIENT_FLAGS]

const INTERVAL_MS = 1000

/** Appends the defined fields as a query string, e.g. `status?node=10.0.0.8`. */
export function withQuery(
  path: string,
  fields: Readonly<Record<string, string | undefined>>,
): string {
  const query = new URLSearchParams()
  for (const [name, value] of Object.entries(fields))
    if (value !== undefined) query.set(name, value)
  return query.size === 0 ? path : `${path}?${query}`
}

/**
 * Fetches a command's data, prints it and returns the exit code. With `--watch`, it repeats this
 * until the process is interrupted.
 */
export async function runViewCommand<View>(
  args: ParsedArgs,
  command: ViewCommand<View>,
): Promise<number> {
  if (args.switches.has('watch')) {
    const isJson = args.switches.has('json')
    await (isInteractive() && !isJson ? watchOnScreen(command) : watchInLines(command, isJson))
    return 0
  }
  const view = await command.fetch()
  printView(args, view, command.format)
  return command.isHealthy?.(view) === false ? 1 : 0
}

/**
 * Calls the daemon's API once per second and yields each result. A failed call yields its error
 * instead of throwing, so that polling continues while the daemon restarts.
 *
 * @throws NavstarError `CONFIG_INVALID` or `USAGE_INVALID`, which a retry would not fix
 */
export async function* pollDaemon<View>(
  fetch: () => Promise<View>,
  clock: Clock,
): AsyncGenerator<PollResult<View>> {
  const { signal } = new AbortController()
  for (;;) {
    yield await pollOnce(fetch)
    await clock.sleep(INTERVAL_MS, { signal })
  }
}

/** Exits the process when standard output is closed, for example by `| head`. */
function exitOnClosedPipe(): void {
  process.stdout.on('error', ({ code }: NodeJS.ErrnoException) =>
    process.exit(code === 'EPIPE' ? 0 : 1),
  )
}

async function pollOnce<View>(fetch: () => Promise<View>): Promise<PollResult<View>> {
  try {
    return { value: await fetch() }
  } catch (error) {
    if (error instanceof NavstarError && !isInputError(error)) return { error }
    throw error
  }
}

function formatResult<View>(result: PollResult<View>, command: ViewCommand<View>): string {
  return 'value' in result ? command.format(result.value) : formatError(result.error)
}

async function watchInLines<View>(command: ViewCommand<View>, isJson: boolean): Promise<void> {
  exitOnClosedPipe()
  let last: string | undefined
  for await (const result of pollDaemon(command.fetch, systemClock)) {
    const text = isJson ? JSON.stringify(result) : formatResult(result, command)
    if (text === last) continue
    last = text
    const time = formatWallTime(systemClock.wallMs())
    console.log(
      escapeControls(isJson ? JSON.stringify({ time, ...result }) : `--- ${time}\n${text}`),
    )
  }
}

async function watchOnScreen<View>(command: ViewCommand<View>): Promise<void> {
  let pressed = Promise.withResolvers<void>()
  const screen = new Screen(command.keys?.help, (key) => {
    command.keys?.press(key)
    pressed.resolve()
  })
  try {
    for (;;) {
      pressed = Promise.withResolvers()
      screen.show(formatResult(await pollOnce(command.fetch), command))
      systemClock.after(INTERVAL_MS, pressed.resolve)
      await pressed.promise
    }
  } finally {
    screen.close()
  }
}

/**
 * `ENTER` switches to the alternate screen, hides the cursor and disables line wrapping. `LEAVE`
 * reverts all three. **Source:** XTerm Control Sequences
 */
const ENTER = '\x1b[?1049h\x1b[?25l\x1b[?7l'
const LEAVE = '\x1b[?7h\x1b[?25h\x1b[?1049l'
const HOME = '\x1b[H'
const ERASE_LINE = '\x1b[2K'
const INVERSE = '\x1b[7m'
const PLAIN = '\x1b[m'

/** The scroll distance of each key, as lines down and columns to the right. */
const SCROLLS: Readonly<Record<string, readonly [number, number]>> = {
  up: [-1, 0],
  down: [1, 0],
  pageup: [-20, 0],
  pagedown: [20, 0],
  left: [0, -20],
  right: [0, 20],
}

/** True if standard input and output are an interactive terminal. */
export function isInteractive(): boolean {
  return Boolean(process.stdout.isTTY && process.stdin.isTTY) && process.env['TERM'] !== 'dumb'
}

/**
 * Returns the terminal's size, minus the footer of the `--watch` display. Assumes 80×24 on serial
 * consoles, which report no size.
 */
export function terminalSize(): { readonly width: number; readonly height: number } {
  return { width: process.stdout.columns || 80, height: (process.stdout.rows || 24) - 1 }
}

/** Truncates text to `width` characters, ending it with `…` if it was longer. */
export function ellipsize(text: string, width: number): string {
  return text.length > width ? `${text.slice(0, width - 1)}…` : text
}

/** A scrollable full-screen display. `q`, Ctrl-C, SIGINT and SIGTERM exit the process. */
class Screen {
  readonly #help: string | undefined
  #lines: readonly string[] = []
  #time = ''
  #top = 0
  #left = 0

  /** @param help the footer text, which lists the keyboard shortcuts that `onKey` handles */
  constructor(help: string | undefined, onKey: (key: string) => void) {
    this.#help = help
    emitKeypressEvents(process.stdin)
    process.stdin.setRawMode(true).on('keypress', (_text, { name = '', ctrl }: Key) => {
      const scroll = SCROLLS[name]
      if (name === 'q' || (ctrl && name === 'c')) this.#quit()
      else if (scroll) this.#draw(...scroll)
      else onKey(name)
    })
    for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => this.#quit())
    process.stdout.on('resize', () => this.#draw()).write(ENTER)
  }

  show(text: string): void {
    this.#lines = escapeControls(text).split('\n')
    this.#time = new Date().toTimeString().slice(0, 8)
    this.#draw()
  }

  /** Leaves raw mode and restores the terminal's previous content. */
  close(): void {
    process.stdin.setRawMode(false).pause()
    process.stdout.write(LEAVE)
  }

  #quit(): void {
    this.close()
    process.exit(0)
  }

  #draw(down = 0, right = 0): void {
    const { width, height } = terminalSize()
    const widest = this.#lines.reduce((most, line) => Math.max(most, line.length), 0)
    this.#top = Math.max(0, Math.min(this.#top + down, this.#lines.length - height))
    this.#left = Math.max(0, Math.min(this.#left + right, widest - width))
    const rows = Array.from({ length: height }, (_, row) => {
      const line = this.#lines[this.#top + row] ?? ''
      return `${ERASE_LINE}${ellipsize(line.slice(this.#left), width)}\n`
    })
    const hasMore = this.#lines.length > height || widest > width
    const keys = [this.#time, 'q quit', this.#help, hasMore && 'arrows show more'].filter(Boolean)
    const foot = ellipsize(keys.join('  '), width).padEnd(width)
    process.stdout.write(`${HOME}${rows.join('')}${INVERSE}${foot}${PLAIN}`)
  }
}
