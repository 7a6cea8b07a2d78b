import { expect, test } from 'vitest'
import { cniGroup } from '../../src/cli/commands/cni.ts'
import { COMPLETIONS } from '../../src/cli/completion.ts'
import { formatGroupHelp } from '../../src/cli/help.ts'
import { findCommand } from '../../src/cli/parse.ts'

test('finds a hidden command by its exact name', () => {
  expect(findCommand(cniGroup, ['sync']).entry.name).toBe('host cni sync')
})

test('omits a hidden command from help, completion and suggestions', () => {
  expect(formatGroupHelp(cniGroup)).not.toContain('sync')
  for (const complete of Object.values(COMPLETIONS))
    expect(complete([cniGroup])).not.toContain('sync')
  expect(() => findCommand(cniGroup, ['synk'])).toThrow(
    expect.objectContaining({
      message: expect.not.stringContaining('sync'),
      hint: 'See navstar host cni --help.',
    }),
  )
})
