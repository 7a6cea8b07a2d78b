/**
 * Checks that every command in a hint or a manual parses, in its current spelling.
 * `test/system/e2e/quoted-commands.test.ts` executes them.
 */
import { expect, test } from 'vitest'
import {
  extractCommands,
  findQuotedCommands,
  parseQuotedCommand,
  type QuotedCommand,
} from '../cli/quoted-commands.ts'

function findMistakes(commands: readonly QuotedCommand[]): string[] {
  return commands.flatMap((quoted) => {
    try {
      parseQuotedCommand(quoted)
      return []
    } catch (error) {
      return [`${quoted.source}: navstar ${quoted.words.join(' ')}: ${String(error)}`]
    }
  })
}

test('every command in a hint or a manual parses without a hidden spelling', async () => {
  const commands = await findQuotedCommands()
  const folders = new Set(commands.map(({ source }) => source.split(/[/:]/)[0]))
  expect([...folders].sort().join(' ')).toBe('README.md docs monitoring native packaging src ui')
  expect(findMistakes(commands)).toEqual([])
})

test.for([
  ['a.ts', "hint: 'See navstar vips.'"],
  ['a.ts', "hint: 'Run navstar frobnicate to repair it.'"],
  ['a.ts', "hint: 'Remove it with navstar nodes delete NODE.'"],
  ['a.ts', "hint: 'Run navstar setup --write, and try again.'"],
  ['a.rs', '"see navstar network show"'],
  ['a.md', 'Run `navstar dns query web`.'],
  ['a.md', 'Run `navstar status --everything`.'],
  ['a.md', '```\nhost1# navstar nodes drain   # the node is missing\n```'],
] as const)('detects the mistake in %s: %s', async ([path, text]) => {
  expect(findMistakes(await extractCommands(path, text))).toHaveLength(1)
})
