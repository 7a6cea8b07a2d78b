/** User Mode Linux runs a kernel as an ordinary process. It has IPVS but not nf_tables. */
import { execFile } from 'node:child_process'
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { GuestKernel } from './initramfs.ts'
import type { Machine } from './machine.ts'
import { countRuns } from './owned-directory.ts'

const MODULES = '/usr/lib/uml/modules'

/** Locates the kernel from Debian's package. */
export async function umlKernel(): Promise<GuestKernel> {
  const [release = ''] = await readdir(MODULES)
  return {
    modules: join(MODULES, release),
    firstModules: ['overlay'],
    outPort: '/dev/ttyS0',
    errPort: '/dev/ttyS1',
  }
}

/** Returns the guest's command line. The kernel console goes to standard output. */
export async function umlCommand(machine: Machine): Promise<string[]> {
  return [
    // Pin to one CPU: otherwise every guest system call wakes another CPU, which doubles the run
    // time.
    ...['taskset', '-c', String(await chooseCpu())],
    ...['env', `LD_PRELOAD=${await buildXstateLibrary(machine)}`],
    ...['/usr/bin/linux.uml', `initrd=${machine.initramfs}`, `mem=${machine.memoryMib}M`],
    ...[`uml_dir=${machine.runDirectory}/uml`, 'umid=guest'],
    ...['con=null', 'con0=null,fd:1', 'ssl=null', 'ssl0=null,fd:3', 'ssl1=null,fd:4'],
    ...['quiet', 'loglevel=3', 'panic=-1', 'noreboot'],
  ]
}

async function buildXstateLibrary({ runDirectory }: Machine): Promise<string> {
  const source = join(import.meta.dirname, 'xstate.c')
  const flags = ['-O2', '-shared', '-fPIC', '-Wl,-z,now']
  await promisify(execFile)('cc', [...flags, '-o', 'xstate.so', source], { cwd: runDirectory })
  return join(runDirectory, 'xstate.so')
}

/** Assigns concurrent guests to different CPUs, as long as there are enough. */
async function chooseCpu(): Promise<number> {
  const status = await readFile('/proc/self/status', 'utf8')
  const list = /^Cpus_allowed_list:\s*(\S+)$/m.exec(status)?.[1] ?? '0'
  const cpus = list.split(',').flatMap((range) => {
    const [first = 0, last = first] = range.split('-').map(Number)
    return Array.from({ length: last - first + 1 }, (_, index) => first + index)
  })
  return cpus.at(-((await countRuns('uml')) % cpus.length)) ?? 0
}
