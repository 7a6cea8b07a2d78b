/** Creates a sandbox that is removed even if this process is killed. */
import { spawn } from 'node:child_process'
import { ensureBpfMount, findCgroupRoot } from '../../src/kernel/procfs.ts'
import { testbedCommand } from '../host/host-process.ts'
import { cleanUp, createOwnedDirectory, sweep } from './cleanup.ts'
import { type Sandbox, STATE_ROOT, sandboxLayout } from './layout.ts'

export interface OwnedSandbox {
  readonly sandbox: Sandbox
  /** The ids of abandoned sandboxes that were removed before this one was created. */
  readonly swept: readonly string[]
  /** Removes the sandbox and everything in it. */
  close(): Promise<void>
}

/** Creates a sandbox and starts a reaper process that removes it if this process dies. */
export async function createSandbox(id: string): Promise<OwnedSandbox> {
  const cgroupRoot = await findCgroupRoot()
  if (cgroupRoot === undefined) throw new Error('the demo needs cgroup2 mounted')
  await ensureBpfMount()
  const swept = await sweep(STATE_ROOT, (other) => sandboxLayout(other, cgroupRoot))
  const sandbox = sandboxLayout(id, cgroupRoot)
  await createOwnedDirectory(sandbox.stateDirectory)
  const [command = '', ...args] = testbedCommand('sandbox/reaper-main.ts', id, cgroupRoot)
  const reaper = spawn(command, args, { stdio: ['pipe', 'ignore', 'ignore'], detached: true })
  reaper.unref()
  return {
    sandbox,
    swept,
    close: async () => {
      await cleanUp(sandbox)
      // The reaper must not clean up again, because the next sandbox may have the same id.
      reaper.kill('SIGKILL')
      reaper.stdin.destroy()
    },
  }
}
