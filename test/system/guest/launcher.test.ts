import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { readdir, readFile, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { describe, expect, it } from 'vitest'
import { startContained } from '../../../dev/guest/contained.ts'
import { GUEST_KINDS } from '../../../dev/guest/kinds.ts'
import { sweepRunDirectories } from '../../../dev/guest/owned-directory.ts'
import { collectOutput, firstLine } from '../../../testbed/host/host-process.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { runScript } from './run.ts'

/** A guest's writes outside `/out` are invisible to the host and to other guests. */
const SEEN = '/tmp/nsv-guest-seen'

const POLLING = { interval: 20, timeout: 60_000 }

function launch(...args: string[]): ChildProcess {
  const program = [process.execPath, 'dev/guest/main.ts', ...args]
  return spawn('nice', program, { stdio: ['ignore', 'pipe', 'pipe'] })
}

/** Returns the launcher's directories in /tmp. */
async function foldersOf({ pid }: ChildProcess): Promise<string[]> {
  return (await readdir(tmpdir())).filter(
    (name) => name.includes(`navstar-guest-`) && name.includes(`-${pid}-`),
  )
}

/** PIDs of processes, other than zombies, that name a launcher's folder in their arguments. */
async function processesOf({ pid }: ChildProcess): Promise<string[]> {
  const pids = (await readdir('/proc')).filter((name) => /^\d+$/.test(name))
  const lines = await Promise.all(
    pids.map((each) => readFile(`/proc/${each}/cmdline`, 'utf8').catch(() => '')),
  )
  return pids.filter((_, index) =>
    new RegExp(`navstar-guest-(uml|qemu)-${pid}-`).test(lines[index] ?? ''),
  )
}

async function expectProcesses(launcher: ChildProcess, expected: boolean): Promise<void> {
  await expect.poll(async () => (await processesOf(launcher)).length > 0, POLLING).toBe(expected)
}

describe('startContained', () => {
  it('kills a program at any moment of its start', async (ctx) => {
    await requireFeature(ctx, 'root')
    for (let delayMs = 0; delayMs < 6; delayMs += 0.02) {
      const program = startContained(['sh', '-c', 'sleep 5; echo survived'])
      // Timers are too coarse to hit the moment after the fork.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, delayMs)
      await program.close()
      expect(program.console()).not.toContain('survived')
    }
  })
})

describe('npm run guest', () => {
  it.for(GUEST_KINDS)(
    'leaks nothing from a %s that is stopped while it boots',
    async (kind, ctx) => {
      await requireFeature(ctx, kind)
      const launcher = launch(kind, '--', 'sleep', '60')
      await expectProcesses(launcher, true)
      launcher.kill('SIGTERM')
      expect(await once(launcher, 'close')).toEqual([143, null])
      await expectProcesses(launcher, false)
      expect(await foldersOf(launcher)).toEqual([])
    },
  )

  it('isolates guests from each other, and leaves none behind when killed', async (ctx) => {
    await requireFeature(ctx, 'uml')
    const launcher = launch(
      'uml',
      '--',
      'sh',
      '-c',
      `echo first > ${SEEN} && cat ${SEEN}; sleep 60`,
    )
    await firstLine(launcher, 'first')
    const outDirectory = testDirectory()
    const script = `pwd; echo wrong >&2; test ! -e ${SEEN} && head -c 1000000 /dev/zero > /out/kept; exit 3`
    const { end, stdout, stderr } = await runScript('uml', script, { outDirectory })
    expect(end).toEqual({ kind: 'exited', code: 3 })
    expect({ stdout, stderr }).toEqual({ stdout: `${process.cwd()}\n`, stderr: 'wrong\n' })
    expect((await stat(join(outDirectory, 'kept'))).size).toBe(1_000_000)
    expect(existsSync(SEEN)).toBe(false)
    const exited = once(launcher, 'exit') // Until then, its PID belongs to a zombie.
    launcher.kill('SIGKILL')
    await exited
    await expectProcesses(launcher, false)
    expect(await foldersOf(launcher)).toHaveLength(1)
    await sweepRunDirectories() // Every run starts with this.
    expect(await foldersOf(launcher)).toEqual([])
  })

  it('stops a command that takes too long, with exit code 124', async (ctx) => {
    await requireFeature(ctx, 'uml')
    const launcher = launch('uml', '--timeout-seconds', '1', '--', 'sleep', '60')
    expect(await once(launcher, 'close')).toEqual([124, null])
    await expectProcesses(launcher, false)
  })

  it('exits with 125 and shows the console when the kernel ends first', async (ctx) => {
    await requireFeature(ctx, 'uml')
    const launcher = launch('uml', '--', 'sh', '-c', 'echo farewell > /dev/console; poweroff -f')
    const complaint = launcher.stderr === null ? '' : text(launcher.stderr)
    expect(await once(launcher, 'close')).toEqual([125, null])
    expect(await complaint).toContain('farewell')
  })

  it('prints its usage', async () => {
    await expect(collectOutput(launch('uml'))).rejects.toThrow('ended with 2')
  })
})
