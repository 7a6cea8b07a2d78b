import './src/bin/node-version.ts'
import { defineConfig, type TestProjectInlineConfiguration } from 'vitest/config'
import { type FileLimits, limited } from './dev/limited-worker.ts'
import { TallyReporter } from './dev/tally-reporter.ts'

type TestOptions = NonNullable<TestProjectInlineConfiguration['test']>

/** Test files that each end at a limit. */
function project(
  name: string,
  limits: FileLimits,
  { include = [`test/${name}/**/*.test.ts`], ...options }: TestOptions,
): TestProjectInlineConfiguration {
  const setupFiles = ['test/seed.ts']
  return { test: { name, include, setupFiles, pool: limited(limits), ...options } }
}

/** All other folders have unit tests. */
const NOT_UNIT = ['test/{kernel,conformance,e2e,guest,inside-guest}/**']
/** They measure time, so nothing else may run beside them. */
const TIMED = [
  'test/browser/ui.test.ts',
  'test/conformance/nftables-endings.test.ts',
  'test/e2e/demo.test.ts',
  'test/e2e/pulled-cable.test.ts',
]
const PATIENT = { testTimeout: 120_000, hookTimeout: 120_000 } as const

const config: ReturnType<typeof defineConfig> = defineConfig({
  test: {
    reporters: ['default', new TallyReporter()],
    projects: [
      project(
        'unit',
        { seconds: 180, mebibytes: 2048 },
        {
          ...{ ...PATIENT, include: ['test/**/*.test.ts'], maxWorkers: 2 },
          exclude: [...NOT_UNIT, ...TIMED],
          // Files share processes: each of its own would load the same modules again.
          ...{ isolate: false, sequence: { groupOrder: 1 } },
        },
      ),
      // What a file leaves in the kernel ends with its process.
      project(
        'kernel',
        { seconds: 300, mebibytes: 1024 },
        {
          ...{ ...PATIENT, include: ['test/{kernel,conformance}/**/*.test.ts'], maxWorkers: 3 },
          exclude: TIMED,
          sequence: { groupOrder: 2 },
        },
      ),
      project(
        'e2e',
        { seconds: 500, mebibytes: 1024 },
        {
          ...{ testTimeout: 420_000, hookTimeout: 120_000, maxWorkers: 3 },
          ...{ exclude: TIMED, sequence: { groupOrder: 3 } },
        },
      ),
      project(
        'timed',
        { seconds: 500, mebibytes: 1024 },
        {
          ...{ testTimeout: 420_000, hookTimeout: 120_000, fileParallelism: false },
          ...{ include: TIMED, sequence: { groupOrder: 4 } },
        },
      ),
      project(
        'guest',
        { seconds: 900, mebibytes: 1024 },
        { ...PATIENT, fileParallelism: false, sequence: { groupOrder: 5 } },
      ),
      // Needs a kernel that hosts rarely have: tests of project guest run it in a guest.
      project(
        'inside-guest',
        { seconds: 900, mebibytes: 1024 },
        {
          // One process: its start takes a guest ten seconds.
          ...{ testTimeout: 300_000, hookTimeout: 300_000, pool: 'threads', isolate: false },
          ...{ fileParallelism: false, sequence: { groupOrder: 6 } },
        },
      ),
    ],
  },
})

export default config
