import { describe, expect, test } from 'vitest'
import { type CliCommand, CONFIG_FLAGS } from '../../src/cli/command.ts'
import { formatCommandHelp, formatMainHelp } from '../../src/cli/help.ts'
import { parseFlags } from '../../src/cli/parse.ts'
import { ALL_OPTIONS } from '../../src/config/options.ts'

const COMMAND: CliCommand = {
  name: 'paint',
  summary: 'Paint it',
  description: 'Paints what there is.',
  flags: [
    { name: 'colour', placeholder: 'NAME', help: 'Of the paint', defaultText: 'red' },
    { name: 'json', help: 'Print JSON' },
  ],
  run: async () => 0,
}

describe('help', () => {
  test('lists the commands in columns', () => {
    const text = formatMainHelp([
      {
        title: 'Decorate',
        entries: [COMMAND, { ...COMMAND, name: 'whitewash', summary: 'All of it' }],
      },
    ])
    expect(text).toContain('Decorate\n  paint      Paint it\n  whitewash  All of it\n')
    expect(text).toContain('Exit codes: 0 success, 1 failure, 64 invalid usage')
  })

  test('shows a command’s flags with their defaults', () => {
    expect(formatCommandHelp(COMMAND)).toBe(
      [
        'Usage: navstar paint [OPTIONS]',
        '',
        'Paint it.',
        '',
        'Paints what there is.',
        '',
        '  --colour NAME  Of the paint (default red)',
        '  --json         Print JSON',
      ].join('\n'),
    )
    expect(formatCommandHelp({ ...COMMAND, flags: [] })).toBe(
      'Usage: navstar paint\n\nPaint it.\n\nPaints what there is.',
    )
  })

  test('names every option of the daemon, on lines that fit a wide terminal', () => {
    const text = formatCommandHelp({ ...COMMAND, flags: CONFIG_FLAGS })
    for (const { name, help } of ALL_OPTIONS) {
      expect(text).toContain(`--${name} `)
      expect(text).toContain(help)
    }
    for (const line of text.split('\n')) expect(line.length, line).toBeLessThanOrEqual(140)
  })
})

describe('flags', () => {
  test('that are unknown get a suggestion', () => {
    expect(() => parseFlags(COMMAND, ['--color'])).toThrow(
      'unknown flag --color (did you mean --colour?)',
    )
  })

  test('are reported under the given invocation, in help and in errors', () => {
    expect(formatCommandHelp(COMMAND, 'npm run paint --')).toMatch(/^Usage: npm run paint -- \[/)
    expect(() => parseFlags(COMMAND, ['-x'], 'npm run paint --')).toThrow(
      expect.objectContaining({ hint: 'See npm run paint -- --help.' }),
    )
  })

  test('are parsed into values and switches', () => {
    const { values, switches } = parseFlags(COMMAND, ['--colour', 'blue', '--json'])
    expect(values).toEqual({ colour: 'blue' })
    expect([...switches]).toEqual(['json'])
    expect(parseFlags(COMMAND, ['--colour=']).values).toEqual({ colour: '' })
  })

  test.each([[['--color', 'blue']], [['--colour']], [['--json=yes']], [['-x']], [['blue']]])(
    '%j is wrong usage',
    (args) => {
      expect(() => parseFlags(COMMAND, args)).toThrow(
        expect.objectContaining({ code: 'USAGE_INVALID', hint: 'See navstar paint --help.' }),
      )
    },
  )
})
