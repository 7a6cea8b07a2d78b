import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { formatInputLine, OverrideChecker } from '../../../src/discovery/docker/compose-files.ts'

const ORIGINAL = `x-base: &base {networks: [front, back]}
services:
  db: {<<: *base, image: redis}
networks: {front: {}, back: {internal: true}}`

test.for([
  ['redis', 'redis:8', 0],
  ['front, back', 'back', 1],
  ['true', 'false', 1],
  ['  db:', '  web: {}\n  db:', 1],
] as const)('an edit from %j to %j outdates %d files', async ([before, after, count]) => {
  const directory = await mkdtemp(join(tmpdir(), 'compose-'))
  onTestFinished(() => rm(directory, { recursive: true }))
  const [input, override] = [join(directory, 'compose.yaml'), join(directory, 'override.yaml')]
  await writeFile(override, await formatInputLine('compose.yaml', ORIGINAL))
  await writeFile(input, ORIGINAL.replace(before, after))
  const Labels = {
    'com.docker.compose.project.config_files': `${input},${override},/dev/zero,/gone`,
  }
  expect(await new OverrideChecker().findEdits([{ Id: 'db', Labels }])).toHaveLength(count)
})
