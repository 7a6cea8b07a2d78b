/**
 * Reads a manual, and follows it on installed hosts as a reader would: each command runs once.
 *
 * - In a `console` block, `host2# COMMAND` or `agent2# COMMAND` runs on host 2, and `laptop$ COMMAND`
 *   on the router. It must exit with 0, unless its comment says `exits with 1`.
 * - The lines after a command must appear in its output, in that order. `…` matches any text, and a
 *   space matches any number of spaces. If a line ends with `[y/N] y`, the command runs in a terminal.
 * - A block after a paragraph that ends like “`FILE` on host1 and host2:” is appended to that file.
 * - `TOKEN` is the last join token that a command printed, and 10.0.0.N is the address of host N.
 */
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'vitest'
import type { Lan } from '../../testbed/lan/lan.ts'

const ROOT = join(import.meta.dirname, '../..')
const HEADING_OR_BLOCK = /^#+ ([^\n]*)|^ *```(\w*)\n(.*?)^ *```$/gms
const PROMPT = /^(?=(?:host|agent)\d# |laptop\$ )/m
/** A command continues after a backslash, and to the end of a here-document. */
const COMMAND = /^[a-z]+(\d?)[#$] ((?:.*\\\n)*(?:.*<<END\n[\s\S]*?\nEND|.*))\n([\s\S]*)/
const FILE_CAPTION = /`(\S+)` on ((?:(?:host|agent)\d(?:, | and )?)+):$/

export interface Block {
  /** The page below `docs` and the anchor of the block's heading, e.g. `guides/dns.md#asking-why`. */
  readonly section: string
  /** The page's text up to the block. */
  readonly preceding: string
  readonly language: string
  readonly text: string
}

export interface Step {
  /** 0 is the router. */
  readonly host: number
  readonly command: string
  readonly input?: string
  readonly expected: string
}

export function readBlocks(page: string, markdown = readPage(page)): Block[] {
  let anchor = ''
  return [...markdown.matchAll(HEADING_OR_BLOCK)].flatMap((match) => {
    const [, heading, language = '', text = ''] = match
    if (heading !== undefined) {
      anchor = toAnchor(heading)
      return []
    }
    const preceding = markdown.slice(0, match.index).trimEnd()
    return { section: `${page}#${anchor}`, preceding, language, text }
  })
}

/** Derives the anchor of a heading in the way GitHub does. */
export function toAnchor(heading: string): string {
  return heading
    .toLowerCase()
    .replaceAll(/[^\w -]/g, '')
    .replaceAll(' ', '-')
}

function readPage(page: string): string {
  return readFileSync(join(ROOT, 'docs', page), 'utf8')
}

/** @throws Error if a `console` block does not start with a prompt */
export function toSteps({ section, preceding, language, text }: Block): Step[] {
  if (language !== 'console') {
    const [, path, hosts = ''] = FILE_CAPTION.exec(preceding) ?? []
    const append = { command: `cat >>${path}`, input: text, expected: '' }
    return (hosts.match(/\d/g) ?? []).map((host) => ({ host: Number(host), ...append }))
  }
  return text.split(PROMPT).map((part) => {
    const [, host, command, expected = ''] = COMMAND.exec(part) ?? []
    if (command === undefined) throw new Error(`${section} has no prompt before: ${part}`)
    return { host: Number(host), command, expected }
  })
}

/** Returns the first expected line that the output lacks. */
export function findMissingLine(expected: string, output: string): string | undefined {
  const split = (text: string) => text.split('\n').map((line) => line.trim().replace(/\s+/g, ' '))
  const lines = split(output)
  return split(expected).find((line) => {
    if (line === '' || line === '…') return false
    const parts = line.split('…').map((part) => part.replaceAll(/[^\w ]/g, '\\$&'))
    const at = lines.findIndex((each) => new RegExp(`^${parts.join('.*')}$`).test(each))
    lines.splice(0, at + 1)
    return at < 0
  })
}

export interface FollowOptions {
  /** The working directory on the hosts; default `/root`. */
  readonly directory?: string
  /** Texts of the page, and what stands for them on the test bed. */
  readonly replace?: Readonly<Record<string, string>>
  /** Runs before each step, to do what the page asks for in prose. */
  readonly before?: (step: Step) => Promise<unknown>
}

/**
 * Runs the steps of a page or of one section, and saves a transcript in `.build/logs`.
 *
 * @param link e.g. `tutorial.md` or `guides/dns.md#asking-why`
 * @returns the output of all commands
 */
export async function follow(lan: Lan, link: string, options: FollowOptions = {}): Promise<string> {
  const { directory = '/root', replace, before } = options
  const [page = ''] = link.split('#')
  const markdown = Object.entries({ ...replace, '10.0.0.': '10.99.0.' }).reduce(
    (text, [from, to]) => text.replaceAll(from, to),
    readPage(page),
  )
  const steps = readBlocks(page, markdown)
    .filter(({ section }) => link === page || link === section)
    .flatMap(toSteps)
  expect(steps, link).not.toEqual([])
  const transcript = join(ROOT, '.build/logs', `${link.replaceAll(/\W/g, '-')}.txt`)
  writeFileSync(transcript, '')
  let outputs = ''
  for (const written of steps) {
    const token = outputs.match(/nvs1\/\S+/g)?.at(-1) ?? 'TOKEN'
    const step = { ...written, command: written.command.replace(/(?<= )TOKEN\b/, token) }
    await before?.(step)
    const { output, exitCode } = await run(lan, step, directory)
    const shown = `host${step.host}# ${step.command}\n${output}\n`
    appendFileSync(transcript, shown)
    expect(exitCode, shown).toBe(/# .*exits with 1/.test(step.command) ? 1 : 0)
    expect(findMissingLine(step.expected, output), shown).toBeUndefined()
    outputs += `${output}\n`
  }
  return outputs
}

/** The time limit ends a command that waits in vain, so that its output is shown. */
async function run(lan: Lan, { host, command, input, expected }: Step, directory: string) {
  const isAsked = expected.includes('[y/N] y')
  const quoted = `'${command.replaceAll("'", "'\\''")}'`
  const shell = isAsked ? `script -E never -qec ${quoted} /dev/null` : `bash -ec ${quoted}`
  const script = `cd '${host === 0 ? '/' : directory}'; HOME=/root NO_COLOR=1 timeout 240 ${shell}`
  const { output, exitCode } = await lan.host(host).try(script, isAsked ? 'y\n' : input)
  // The answer is typed in advance, so the terminal must not echo it.
  return { output: output.replace('[y/N] ', '$&y\n'), exitCode }
}
