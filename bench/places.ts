/** Sandboxes for benchmarks. The next run finds the objects of a crashed run by their names. */
import { join } from 'node:path'
import { ensureBpfMount, findCgroupRoot } from '../src/kernel/procfs.ts'
import { cleanUp, createOwnedDirectory, sweep } from '../testbed/sandbox/cleanup.ts'
import { buildSandboxLayout, type Sandbox } from '../testbed/sandbox/layout.ts'

const STATE_ROOT = '/run/navstar-bench'

/** A sandbox like the demo's, but with a different name prefix. */
export type BenchSandbox = Sandbox

/** Runs a benchmark in a new sandbox and removes the sandbox afterwards, even on failure. */
export async function inSandbox<T>(measure: (sandbox: BenchSandbox) => Promise<T>): Promise<T> {
  const cgroupRoot = await findCgroupRoot()
  if (cgroupRoot === undefined) throw new Error('the benchmarks need cgroup2 mounted')
  await ensureBpfMount()
  await sweep(STATE_ROOT, (id) => benchSandboxLayout(id, cgroupRoot))
  const sandbox = benchSandboxLayout(process.pid.toString(36), cgroupRoot)
  await createOwnedDirectory(sandbox.stateDirectory)
  const interrupted = () => void cleanUp(sandbox).finally(() => process.exit(130))
  for (const signal of SIGNALS) process.once(signal, interrupted)
  try {
    return await measure(sandbox)
  } finally {
    await cleanUp(sandbox)
    for (const signal of SIGNALS) process.removeListener(signal, interrupted)
  }
}

/** Removes everything in the sandbox, so that the next part of a benchmark can reuse it. */
export async function resetSandbox(sandbox: BenchSandbox): Promise<void> {
  await cleanUp(sandbox)
  await createOwnedDirectory(sandbox.stateDirectory)
}

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

function benchSandboxLayout(id: string, cgroupRoot: string): BenchSandbox {
  return buildSandboxLayout({
    id,
    stateDirectory: join(STATE_ROOT, id),
    namespacePrefix: `nsv-bench-${id}-`,
    cgroup: join(cgroupRoot, `navstar-bench-${id}`),
    pinDirectory: `/sys/fs/bpf/navstar-bench-${id}`,
  })
}
