import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { renderSampleConfig } from '../../packaging/sample-config.ts'
import { composeConfig } from '../../src/config/config.ts'
import { readConfigFile } from '../../src/config/load.ts'
import { ALL_OPTIONS } from '../../src/config/options.ts'
import { testDirectory } from '../context.ts'

const sample = renderSampleConfig()

async function read(text: string) {
  const path = join(testDirectory(), 'config.yaml')
  await writeFile(path, text, { mode: 0o600 })
  return readConfigFile(path)
}

test('an unchanged copy of the sample configuration changes nothing', async () => {
  const compose = async (text: string) =>
    composeConfig({ file: await read(text), environment: {}, flags: {} })
  expect(await compose(sample)).toEqual(await compose(''))
})

test('the sample configuration sets every option to its default or example once it is uncommented', async () => {
  const file = await read(sample.replaceAll(/^#(?=[a-z])/gm, ''))
  const expected = ALL_OPTIONS.map(({ name, defaultText, example }) => [
    name,
    defaultText ?? example,
  ])
  const found = file.entries.map(({ name, value }) => [
    name,
    typeof value === 'object' ? JSON.stringify(value) : String(value),
  ])
  expect(Object.fromEntries(found)).toEqual(Object.fromEntries(expected))
})
