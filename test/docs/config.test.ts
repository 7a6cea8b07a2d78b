import { readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { renderConfig } from '../../dev/reference-docs.ts'
import { composeConfig } from '../../src/config/config.ts'
import { readConfigFile } from '../../src/config/load.ts'
import { testDirectory } from '../context.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/reference/config.md'), 'utf8')

test('docs/reference/config.md matches the options (else run: node dev/write-docs.ts)', () => {
  expect(page).toBe(renderConfig())
})

test('the example in docs/reference/config.md is a valid configuration', async () => {
  const path = join(testDirectory(), 'config.yaml')
  await writeFile(path, /```yaml\n(.*?)```/s.exec(page)?.[1] ?? '')
  const config = composeConfig({ file: await readConfigFile(path), environment: {}, flags: {} })
  expect(config.gossip.clusterId).toBe('blue')
})
