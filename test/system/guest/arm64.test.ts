/** Boots Debian for arm64 in QEMU, and runs `arm64.sh` there. `ARM64_PACKAGE` names a `.deb` that saves the build. */
import { execFile } from 'node:child_process'
import { cp, mkdtemp, readFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { writePackage } from '../../../packaging/archives.ts'
import { ARCHITECTURES, buildNativeBinaries } from '../../../packaging/native-binaries.ts'
import { CHECKOUT, seal, writeTree } from '../../../packaging/tree.ts'
import { requireFeature } from '../../feature.ts'

const run = promisify(execFile)
const FILES = join(CHECKOUT, '.build/arm64')
const CONSOLE = join(CHECKOUT, '.build/logs/arm64-console.log')
const TIMEOUT_MS = 3_000_000

const KERNEL_ARGUMENTS = `root=/dev/nvme0n1 rw rootwait console=ttyAMA0 quiet panic=-1 mitigations=off
  init=/usr/lib/systemd/systemd systemd.firstboot=off systemd.show_status=yes systemd.mask=serial-getty@.service
  systemd.run="sh /arm64.sh" systemd.run_success_action=poweroff-force systemd.run_failure_action=poweroff-force`

async function buildPackage(folder: string): Promise<string> {
  const processor = ARCHITECTURES.find(({ debian }) => debian === 'arm64')
  if (processor === undefined) throw new Error('there is no package for arm64')
  const [tree, version] = [join(folder, 'tree'), '1.0']
  await writeTree(tree, version, await buildNativeBinaries(processor))
  await seal(tree)
  const release = { tree, version, architecture: 'arm64', time: '2026-01-01T00:00:00Z' }
  await writePackage(`${tree}.deb`, release, 'none')
  return `${tree}.deb`
}

test('the arm64 package serves a VIP and its name to the host and a container, on every dataplane', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  await requireFeature(ctx, 'qemu')
  const folder = await mkdtemp(`${FILES}-`)
  ctx.onTestFinished(() => rm(folder, { recursive: true }))
  const [root, disk] = [join(folder, 'root'), join(folder, 'disk')]
  await run('cp', ['--archive', '--link', join(FILES, 'root'), root])
  await cp(process.env['ARM64_PACKAGE'] ?? (await buildPackage(folder)), join(root, 'navstar.deb'))
  await cp(join(import.meta.dirname, 'arm64.sh'), join(root, 'arm64.sh'))
  await run('mkfs.ext4', ['-q', '-d', root, disk, '3G'])
  await run(
    'qemu-system-aarch64',
    [
      // The guest's clock counts instructions, so a slow machine trips no timeout.
      ...['-M', 'virt', '-cpu', 'cortex-a72', '-m', '2G', '-icount', 'shift=0'],
      ...['-nodefaults', '-display', 'none', '-no-reboot', '-serial', `file:${CONSOLE}`],
      ...['-drive', `file=${disk},format=raw,if=none,id=disk,cache=unsafe`],
      ...['-device', 'nvme,drive=disk,serial=1'],
      ...['-kernel', join(FILES, 'vmlinuz'), '-append', KERNEL_ARGUMENTS.replaceAll('\n', '')],
    ],
    { signal: ctx.signal },
  )
  const output = await readFile(CONSOLE, 'utf8')
  expect(output.match(/(?<=: )result: .*\w/g), output).toEqual(
    ['ebpf', 'nftables', 'ipvs'].map((dataplane) => `result: ${dataplane} aarch64 aarch64`),
  )
})
