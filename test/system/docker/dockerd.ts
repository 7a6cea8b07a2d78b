/** Runs a real Docker daemon on a simulated host. It is removed together with the sandbox. */
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { execCommand } from '../../../src/base/exec.ts'
import { spawnOnHost } from '../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import type { HostSandbox } from '../../../testbed/sandbox/layout.ts'
import { DOCKER_PACKAGES } from '../../feature.ts'

export const DOCKER_CLIENT: string = join(DOCKER_PACKAGES, 'usr/bin/docker')

/** Docker sees the host's cgroup as the root cgroup, and has a private /run, /opt and /etc. */
const START = `
  umount --recursive --lazy /sys/fs/cgroup
  mount -t cgroup2 none /sys/fs/cgroup
  cd "$2"
  mount --bind "$1" /mnt
  mount -t tmpfs none /run
  mount -t tmpfs none /opt
  mkdir /run/upper /run/work /run/packages /run/docker
  ln -s /mnt/plugins /run/docker/plugins
  mount --no-canonicalize --bind . /run/packages
  mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work none /etc
  export PATH="/run/packages/usr/bin:/run/packages/usr/sbin:/usr/sbin:/usr/bin"
  exec dockerd --config-file /mnt/daemon.json -H unix:///mnt/docker.sock --data-root /run/data --storage-driver vfs`

/** Runs the Docker CLI against the daemon in `directory` and returns its output. */
export function docker(directory: string, ...args: readonly string[]): Promise<string> {
  return execCommand(DOCKER_CLIENT, [
    '--config',
    directory,
    '-H',
    `unix://${directory}/docker.sock`,
    ...args,
  ])
}

/**
 * Starts Docker with a `busybox` image. It finds plugins in `directory/plugins`. Returns a function
 * that kills it and its containers.
 */
export async function startDockerd(
  host: HostSandbox,
  directory: string,
): Promise<() => Promise<void>> {
  await mkdir(join(directory, 'plugins'), { recursive: true })
  await writeFile(join(directory, 'daemon.json'), '{}')
  const apart = ['unshare', '--mount', '--cgroup', '--pid', '--mount-proc', '--kill-child']
  const command = [...apart, 'sh', '-ec', START, 'sh', directory, DOCKER_PACKAGES]
  const child = spawnOnHost(host, command, { stdio: 'capture' })
  const daemon = new SupervisedProcess('dockerd', child, { cgroup: host.cgroup })
  const image = join(directory, 'image.tar')
  await execCommand('tar', ['-C', DOCKER_PACKAGES, '-cf', image, 'bin/busybox'])
  await daemon.waitForOutput(/API listen on/)
  await docker(directory, 'import', image, 'busybox')
  return () => daemon.stop()
}
