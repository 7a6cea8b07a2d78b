/** The whole terminal, for text that changes. **Source:** XTerm Control Sequences */
import { emitKeypressEvents, type Key } from 'node:readline'
import { printable } from './printable.ts'

/** The alternate screen, no cursor, no wrapping; and back. */
const ENTER = '\x1b[?1049h\x1b[?25l\x1b[?7l'
const LEAVE = '\x1b[?7h\x1b[?25h\x1b[?1049l'
const HOME = '\x1b[H'
const ERASE_LINE = '\x1b[2K'
const INVERSE = '\x1b[7m'
const PLAIN = '\x1b[m'

/** Lines down and columns to the right, by key. */
const SCROLLS: Readonly<Record<string, readonly [number, number]>> = {
  up: [-1, 0],
  down: [1, 0],
  pageup: [-20, 0],
  pagedown: [20, 0],
  left: [0, -20],
  right: [0, 20],
}

/** Whether a person looks at the output and can press keys. */
export function hasScreen(): boolean {
  return Boolean(process.stdout.isTTY && process.stdin.isTTY) && process.env['TERM'] !== 'dumb'
}

/** The room for text, without the line of keys. Serial consoles report no size. */
export function screenSize(): { readonly width: number; readonly height: number } {
  return { width: process.stdout.columns || 80, height: (process.stdout.rows || 24) - 1 }
}

/** The text, with `…` at its end if it is wider. */
export function cut(text: string, width: number): string {
  return text.length > width ? `${text.slice(0, width - 1)}…` : text
}

/** Owns the terminal until it is closed. `q`, Ctrl-C and signals end the process. */
export class Screen {
  readonly #help: string | undefined
  #lines: readonly string[] = []
  #time = ''
  #top = 0
  #left = 0

  /** @param help names the keys that `onKey` knows */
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

  /** Replaces the text. */
  show(text: string): void {
    this.#lines = printable(text).split('\n')
    this.#time = new Date().toTimeString().slice(0, 8)
    this.#draw()
  }

  /** Restores the terminal. */
  close(): void {
    process.stdin.setRawMode(false).pause()
    process.stdout.write(LEAVE)
  }

  #quit(): void {
    this.close()
    process.exit(0)
  }

  #draw(down = 0, right = 0): void {
    const { width, height } = screenSize()
    const widest = this.#lines.reduce((most, line) => Math.max(most, line.length), 0)
    this.#top = Math.max(0, Math.min(this.#top + down, this.#lines.length - height))
    this.#left = Math.max(0, Math.min(this.#left + right, widest - width))
    const rows = Array.from({ length: height }, (_, row) => {
      const line = this.#lines[this.#top + row] ?? ''
      return `${ERASE_LINE}${cut(line.slice(this.#left), width)}\n`
    })
    const hasMore = this.#lines.length > height || widest > width
    const keys = [this.#time, 'q quit', this.#help, hasMore && 'arrows show more'].filter(Boolean)
    const foot = cut(keys.join('  '), width).padEnd(width)
    process.stdout.write(`${HOME}${rows.join('')}${INVERSE}${foot}${PLAIN}`)
  }
}
