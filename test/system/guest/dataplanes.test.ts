/** Runs all dataplanes in one guest with a distribution kernel, and reports each case as a test. */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { DATAPLANE_ORDER } from '../../../src/l4lb/dataplane/dataplane.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { allNames } from './dataplanes-cases.ts'
import { compile, formatFailure, runScript } from './run.ts'

/** With an emulated CPU, all cases take 70 s on an idle machine. */
const TIMEOUT_MS = 600_000

/** The result of each case by name: `holds`, or an error message. */
type Results = ReadonlyMap<string, string>

describe('in the kernel of Debian', () => {
  let running: Promise<Results> | undefined

  it.for(allNames())('%s', { timeout: TIMEOUT_MS }, async (name, ctx) => {
    await requireFeature(ctx, 'qemu')
    running ??= runCases()
    expect((await running).get(name)).toBe('holds')
  })
})

async function runCases(): Promise<Results> {
  const cache = await compile(
    'test/system/guest/dataplanes-main.ts',
    'test/system/conformance/traffic-main.ts',
  )
  const script = `
    export NODE_COMPILE_CACHE='${cache}'
    node test/system/guest/dataplanes-main.ts ${DATAPLANE_ORDER.join(' ')} > $GUEST_OUT/results`
  const outDirectory = testDirectory()
  const options = { outDirectory, memoryMib: 2048, timeoutMs: TIMEOUT_MS - 10_000 }
  const result = await runScript('qemu', script, options)
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
  const lines = (await readFile(join(outDirectory, 'results'), 'utf8')).trim().split('\n')
  return new Map(
    lines.map((line) => {
      const { name, error = 'holds' } = JSON.parse(line) as { name: string; error?: string }
      return [name, error]
    }),
  )
}
