/** A Vitest reporter that writes result counts and skip reasons as JSON, and durations next to them as TSV. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, relative } from 'node:path'
import type { Reporter, SerializedError, TestCase, TestModule, Vitest } from 'vitest/node'
import { endedFiles } from './limited-worker.ts'
import type { Failure, Skip, Tally } from './tally.ts'

/** The default output file, which the environment variable `TALLY_FILE` overrides. */
const TALLY_FILE = '.build/vitest-tally.json'

export class TallyReporter implements Reporter {
  /** With `-t NAME`, tests that do not match are skipped but not reported. */
  #isByName = false

  onInit(vitest: Vitest): void {
    this.#isByName = vitest.config.testNamePattern !== undefined
  }

  onTestRunEnd(testModules: readonly TestModule[], errors: readonly SerializedError[]): void {
    const tests = testModules.flatMap((module) => [...module.children.allTests()])
    // A file or a `describe` block has errors of its own if it fails to load or a hook throws.
    const brokenSuites = testModules
      .flatMap((module) => [module, ...module.children.allSuites()])
      .filter((suite) => suite.errors().length > 0)
    const ended = [...endedFiles].map(([file, error]) => ({ name: relative('', file), error }))
    // The pool also reports the exit of a killed file's worker, which would be a duplicate.
    const unhandled = errors.filter(
      ({ message }) => ended.length === 0 || !message.startsWith('[vitest-pool]'),
    )
    const all = tests.filter((test) => test.result().state === 'skipped').map(skipOf)
    const skips = this.#isByName ? all.filter(({ reason }) => reason !== '') : all
    const silent = skips.filter(({ reason }) => reason === '')
    for (const { name } of silent) process.stderr.write(`skip without a reason: ${name}\n`)
    const tally: Tally = {
      passed: tests.filter((test) => test.result().state === 'passed').length,
      failed:
        tests.filter((test) => test.result().state === 'failed').length +
        brokenSuites.length +
        ended.length +
        unhandled.length +
        silent.length,
      skips,
      failures: [
        ...ended,
        ...unhandled.map(({ message, VITEST_TEST_PATH: file }) => ({
          name:
            typeof file === 'string'
              ? `${relative('', file)}: outside of tests`
              : 'outside of tests',
          error: summarizeMessage(message),
        })),
        ...brokenSuites.map((suite) => ({
          name:
            suite.type === 'module'
              ? suite.relativeModuleId
              : `${suite.module.relativeModuleId}: ${suite.fullName}`,
          error: summarizeMessage(suite.errors()[0]?.message),
        })),
        ...tests.flatMap(failureOf),
        ...silent.map(({ name }) => ({ name, error: 'a skip without a reason' })),
      ],
    }
    const file = process.env['TALLY_FILE'] ?? TALLY_FILE
    mkdirSync(dirname(file), { recursive: true })
    writeFileSync(file, JSON.stringify(tally))
    writeFileSync(file.replace(/\.json$/, '.tsv'), formatDurations(testModules))
  }
}

/** Returns a line for each file and each test, with the seconds and the name, the slowest file first. */
function formatDurations(modules: readonly TestModule[]): string {
  const line = (ms: number, name: string) => `${(ms / 1000).toFixed(1)}\t${name}\n`
  return modules
    .toSorted((one, other) => other.diagnostic().duration - one.diagnostic().duration)
    .flatMap((module) => [
      line(module.diagnostic().duration, module.relativeModuleId),
      ...[...module.children.allTests()].map((test) =>
        line(test.diagnostic()?.duration ?? 0, `\t${test.fullName}`),
      ),
    ])
    .join('')
}

function skipOf(test: TestCase): Skip {
  const result = test.result()
  const note = result.state === 'skipped' ? (result.note ?? '') : ''
  return {
    name: `${test.module.relativeModuleId}: ${test.fullName}`,
    reason: note.replace(/^reason: /, ''),
  }
}

function failureOf(test: TestCase): Failure[] {
  const result = test.result()
  if (result.state !== 'failed') return []
  const name = `${test.module.relativeModuleId}: ${test.fullName}`
  return [{ name, error: summarizeMessage(result.errors[0]?.message) }]
}

/** Summarises a message in one line. If it contains nested test output, uses the first failure. */
function summarizeMessage(message = ''): string {
  const lines = message.split('\n').filter((line) => line.trim() !== '')
  // A line that ends with a colon introduces the cause, such as the output of a failed command.
  const opening = lines[0]?.endsWith(':') ? lines.slice(0, 4).join(' ') : lines[0]
  return (lines.find((line) => line.includes(' FAIL ')) ?? opening ?? '').trim().slice(0, 500)
}
