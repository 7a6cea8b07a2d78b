import './src/cli/node-version.ts'
import { defineConfig, type TestProjectInlineConfiguration } from 'vitest/config'
import { limited } from './dev/limited-worker.ts'
import { INSIDE_GUEST, SUITES, UNIT_POLL_OPTIONS } from './dev/suites.ts'
import { TallyReporter } from './dev/tally-reporter.ts'
import { COVERAGE_DIRECTORY } from './dev/test-run.ts'

const setupFiles = ['test/setup.ts']
const runner = './test/fail-on-crash-runner.ts'

const unit: TestProjectInlineConfiguration = {
  test: {
    name: 'unit',
    include: ['test/**/*.test.ts'],
    exclude: ['test/{smoke,system}/**'],
    setupFiles,
    runner,
    pool: limited({ seconds: 180, mebibytes: 2048 }),
    testTimeout: 120_000,
    hookTimeout: 120_000,
    expect: { poll: UNIT_POLL_OPTIONS },
    // Files share processes, which saves loading the same modules for each file.
    isolate: false,
    restoreMocks: true,
    unstubEnvs: true,
    unstubGlobals: true,
  },
}

/** Each file gets its own process, so the sockets and namespaces that it holds end with it. */
function withRealParts(name: string, folder: string, limitSeconds = 500, testSeconds?: number) {
  return {
    test: {
      name,
      include: [`${folder}/**/*.test.ts`],
      exclude: [`${INSIDE_GUEST}/**`],
      setupFiles,
      runner,
      pool: limited({ seconds: limitSeconds, mebibytes: 1024 }),
      testTimeout: (testSeconds ?? Math.min(420, limitSeconds - 60)) * 1000,
      hookTimeout: (testSeconds ?? 120) * 1000,
      // Vitest's default of 1 s is too short for a poll that starts a process on a busy machine.
      expect: { poll: { timeout: 10_000 } },
    },
  } satisfies TestProjectInlineConfiguration
}

const insideGuest: TestProjectInlineConfiguration = {
  test: {
    name: 'inside-guest',
    include: [`${INSIDE_GUEST}/**/*.test.ts`],
    setupFiles,
    runner,
    testTimeout: 300_000,
    hookTimeout: 300_000,
    // All files share one thread, because a guest needs ten seconds to start a worker.
    pool: 'threads',
    isolate: false,
    fileParallelism: false,
    sequence: { groupOrder: 1 },
  },
}

const config: ReturnType<typeof defineConfig> = defineConfig({
  test: {
    reporters: ['default', new TallyReporter()],
    // Vitest's default leaves one core unused, which is half of a small machine.
    maxWorkers: '100%',
    coverage: {
      include: ['src/**/*.ts'],
      reporter: ['html', 'json-summary'],
      reportOnFailure: true,
      reportsDirectory: COVERAGE_DIRECTORY,
    },
    projects: [
      unit,
      withRealParts('smoke', 'test/smoke', 180),
      ...SUITES.map(({ name, fileLimitSeconds, testLimitSeconds }) =>
        withRealParts(name, `test/system/${name}`, fileLimitSeconds, testLimitSeconds),
      ),
      insideGuest,
    ],
  },
})

export default config
