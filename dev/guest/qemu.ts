/** Runs Debian's kernel in emulated QEMU. This kernel has IPVS, nf_tables and eBPF with BTF. */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { setTimeout as delay } from 'node:timers/promises'
import { type ContainedProcess, startContained } from './contained.ts'
import type { DebianKernel } from './debian-kernel.ts'
import type { GuestKernel } from './initramfs.ts'
import type { Machine } from './machine.ts'

const SHARE_DEADLINE_MS = 10_000

export function qemuKernel({ modules }: DebianKernel): GuestKernel {
  return {
    modules,
    firstModules: ['virtio_pci', 'virtio_console', 'virtiofs', 'overlay'],
    outPort: '/dev/vport0p1',
    errPort: '/dev/vport0p2',
  }
}

/** A host directory that a guest can mount by its virtiofs tag. */
export interface Share {
  readonly tag: string
  readonly path: string
}

/**
 * Starts virtiofsd for a share and waits until it listens.
 *
 * @throws Error with its output if it fails to start
 */
export async function startShare(
  { tag, path }: Share,
  { runDirectory }: Machine,
): Promise<ContainedProcess> {
  const socket = socketOf(runDirectory, tag)
  const server = startContained([
    ...['/usr/lib/qemu/virtiofsd', `--socket-path=${socket}`, '--rlimit-nofile=0'],
    ...['-o', `source=${path}`, '-o', 'cache=always', '-o', 'sandbox=chroot'],
  ])
  let isEnded = false
  void server.ended.then(() => {
    isEnded = true
  })
  for (let waitedMs = 0; !existsSync(socket); waitedMs += 10) {
    if (isEnded || waitedMs > SHARE_DEADLINE_MS) {
      await server.close()
      throw new Error(`virtiofsd did not start for ${path}: ${server.console()}`)
    }
    await delay(10)
  }
  // virtiofsd never removes its PID file.
  await rm(`/run/virtiofsd/${socket.replaceAll('/', '.')}.pid`, { force: true })
  return server
}

/** Returns QEMU's command line. The kernel console goes to standard output. */
export function qemuCommand(image: string, shares: readonly Share[], machine: Machine): string[] {
  const { runDirectory, initramfs, memoryMib } = machine
  const shareOptions = shares.flatMap(({ tag }) => [
    ...['-chardev', `socket,id=${tag},path=${socketOf(runDirectory, tag)}`],
    ...['-device', `vhost-user-fs-pci,chardev=${tag},tag=${tag}`],
  ])
  return [
    ...['/usr/bin/qemu-system-x86_64', '-M', 'q35'],
    ...(machine.hasVirtualClock
      ? ['-accel', 'tcg,tb-size=512', '-icount', 'shift=0']
      : ['-accel', 'tcg,thread=multi,tb-size=512']),
    // Use one CPU: with two, the guest may never finish booting on a busy host.
    ...['-cpu', 'max', '-smp', '1', '-m', `${memoryMib}M`],
    ...['-nodefaults', '-no-user-config', '-nographic', '-no-reboot', '-serial', 'stdio'],
    ...['-kernel', image, '-initrd', initramfs],
    ...[
      '-append',
      'console=ttyS0 quiet panic=-1 mitigations=off nokaslr tsc=reliable no_timer_check ' +
        // Disable unneeded features that are slow on an emulated CPU.
        'cryptomgr.notests init_on_alloc=0 apparmor=0 audit=0',
    ],
    // virtiofsd needs access to the guest's memory.
    ...['-object', `memory-backend-memfd,id=memory,size=${memoryMib}M,share=on`],
    ...['-numa', 'node,memdev=memory'],
    // Must be the first virtio device, so that its ports are named vport0….
    ...['-device', 'virtio-serial-pci'],
    ...['-chardev', 'socket,id=output,fd=3', '-device', 'virtserialport,nr=1,chardev=output'],
    ...['-chardev', 'socket,id=errors,fd=4', '-device', 'virtserialport,nr=2,chardev=errors'],
    ...shareOptions,
  ]
}

function socketOf(runDirectory: string, tag: string): string {
  return `${runDirectory}/${tag}.sock`
}
