import { expect, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'

test('finds the BPF file system of a pin directory if another one was mounted first', async (ctx) => {
  await requireFeature(ctx, 'root')
  await requireFeature(ctx, 'ebpf')
  const second = testDirectory()
  const program = `import { findBpfMount } from './src/kernel/procfs.ts'
    process.stdout.write(await findBpfMount('${second}/navstar'))`
  const script = `mount -t bpf bpf ${second} && exec ${process.execPath} --input-type=module`
  expect(await execCommand('unshare', ['--mount', 'sh', '-c', script], program)).toBe(second)
})
