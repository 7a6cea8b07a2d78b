import { Ajv } from 'ajv'
import { expect, test } from 'vitest'
import { buildConfigSchema } from '../../src/config/config.ts'
import { toFlagValue } from '../../src/config/load.ts'
import { STRING_SCHEMA } from '../../src/config/option.ts'
import { ALL_OPTIONS } from '../../src/config/options.ts'

const isValid = new Ajv({ allowUnionTypes: true }).compile(buildConfigSchema())

/** Sample option values: one of each JSON type, plus boundary numbers. */
const VALUES = [
  ...['none', '7', 'ebpf', '', 7, -1, 0, 1.5, 1e3, 1e12, 2 ** 31, true, null, {}, [], [[]]],
  ...[['a'], ['a', 'b'], [7], [{}], ['a', {}], [null], 9, 10, 60_000, 60_001, 511, 512, 65_508],
]

test.each(ALL_OPTIONS.map((option) => [option.name, option] as const))(
  '%s has the same kinds of values in the schema and in the reader',
  (name, { schema = STRING_SCHEMA, parse }) => {
    const isRead = (value: unknown) => {
      try {
        const text = toFlagValue(value, schema)
        // The schema checks only the type of a string, not its format.
        if (schema.type === 'integer' || schema.enum) parse(text)
        return true
      } catch {
        return false
      }
    }
    for (const value of VALUES) expect(isValid({ [name]: value }), `${value}`).toBe(isRead(value))
  },
)

test('a boolean in place of a keyword is answered with the keywords', () => {
  const schema = { type: 'string', enum: ['on', 'off'] } as const
  expect(() => toFlagValue(false, schema)).toThrow('expected one of on, off')
})

test('each option has a default or an example that matches its schema', () => {
  const { properties } = buildConfigSchema() as {
    readonly properties: Record<
      string,
      { readonly default?: unknown; readonly examples?: [unknown] }
    >
  }
  for (const [name, property] of Object.entries(properties)) {
    const value = property.default ?? property.examples?.[0]
    expect(value, name).toBeDefined()
    expect(isValid({ [name]: value }), name).toBe(true)
  }
})

test('rejects an unknown key', () => {
  expect(isValid({ colour: 'red' })).toBe(false)
})
