/**
 * A simulated host on which container engines and navstar run with their default paths. It has a
 * mount namespace with a private /etc, /run, /var/lib and /opt, and sees its cgroup as the root.
 */
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand, quoteCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { DOCKER_PACKAGES, ENGINE_PACKAGES } from '../../feature.ts'

const PODMAN = join(ENGINE_PACKAGES, 'podman')

/** Prepares the mount namespace and a test image, and then keeps the namespace alive. */
const PREPARE = `
  umount --recursive --lazy /sys/fs/cgroup
  mount -t cgroup2 none /sys/fs/cgroup
  for directory in /run /dev/shm; do mount -t tmpfs none $directory; done
  mkdir /run/upper /run/work
  mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work none /etc
  rm -rf /etc/resolv.conf /etc/navstar /etc/containers /etc/docker
  mkdir -p /etc/navstar /etc/containers /etc/docker
  for directory in /var/lib /opt; do mount -t tmpfs none $directory; done
  echo nameserver 10.99.0.254 >/etc/resolv.conf
  mount --make-rshared /
  mkdir -p /run/image/bin
  cp ${DOCKER_PACKAGES}/bin/busybox /run/image/bin
  for name in sh httpd wget hostname sleep; do ln -s busybox /run/image/bin/$name; done
  tar -C /run/image -cf /run/image.tar .
  echo ready
  exec sleep infinity`

const PODMAN_FILES = {
  'containers.conf': `
    [containers]
    cgroups = "disabled"
    default_ulimits = []
    [engine]
    cgroup_manager = "cgroupfs"
    events_logger = "file"
    runtime = "crun"
    conmon_path = ["${PODMAN}/usr/bin/conmon"]
    conmon_env_vars = ["PATH=/usr/sbin:/usr/bin"]
    helper_binaries_dir = ["${PODMAN}/usr/lib/podman"]
    [engine.runtimes]
    crun = ["${PODMAN}/usr/bin/crun"]
    [network]
    network_backend = "netavark"`,
  'storage.conf': `
    [storage]
    driver = "vfs"
    runroot = "/run/containers/storage"
    graphroot = "/var/lib/containers/storage"`,
  'policy.json': '{"default": [{"type": "insecureAcceptAnything"}]}',
}

export class EngineHost {
  readonly host: ClusterHost
  readonly #holder: SupervisedProcess
  readonly #path: string
  daemon: SupervisedProcess | undefined
  dockerd: SupervisedProcess | undefined

  /** @param docker `oldest` is Debian 12's Docker 20.10, and `newest` is Docker 28 or later */
  constructor(host: ClusterHost, docker: 'oldest' | 'newest') {
    const roots = [
      ...(docker === 'newest' ? [`${ENGINE_PACKAGES}/docker`] : []),
      DOCKER_PACKAGES,
      PODMAN,
      '',
    ]
    const compose = `${ENGINE_PACKAGES}/docker/usr/libexec/docker/cli-plugins`
    const command = ['unshare', '--mount', '--cgroup', 'sh', '-ec', PREPARE]
    this.host = host
    this.#path = [compose, ...roots.map((root) => `${root}/usr/sbin:${root}/usr/bin`)].join(':')
    this.#holder = this.#supervise(
      'holder',
      spawnOnHost(host.sandbox, command, { stdio: 'capture' }),
    )
  }

  async whenReady(): Promise<void> {
    await this.#holder.waitForOutput(/^ready/m)
  }

  /** Runs a shell script, and returns its trimmed output. @throws Error with the output if it fails */
  async run(script: string, input = ''): Promise<string> {
    const child = this.#spawn(`exec 2>&1; set -e; ${script}`)
    const exit = new Promise((resolve) => child.once('exit', resolve))
    child.stdin?.on('error', () => undefined).end(input)
    const output = child.stdout ? (await text(child.stdout)).trim() : ''
    if ((await exit) === 0) return output
    throw new Error(`${this.host.name}: ${script}: ${output}`)
  }

  navstar(...args: string[]): Promise<string> {
    return this.run(quoteCommand(navstarCommand(...args)))
  }

  /** Starts the daemon with the options in /etc/navstar/config.yaml. */
  async startDaemon(...flags: string[]): Promise<void> {
    const pins = ['--bpf-pin-directory', this.host.sandbox.pinDirectory]
    const command = navstarCommand('agent', '--cgroup', '/sys/fs/cgroup', ...pins, ...flags)
    this.daemon = this.#supervise('navstar', this.#spawn(`exec ${quoteCommand(command)}`))
    await this.daemon.waitForOutput(/navstar is running/)
  }

  /** Starts Docker with the image `box`. */
  async startDocker(...flags: string[]): Promise<void> {
    const command = ['dockerd', '--storage-driver', 'vfs', ...flags].join(' ')
    this.dockerd = this.#supervise('dockerd', this.#spawn(`exec ${command}`))
    await this.dockerd.waitForOutput(/API listen on/)
    await this.run('docker import /run/image.tar box')
  }

  /** Starts Podman's API service at its default socket, with the image `box`. */
  async startPodman(): Promise<void> {
    for (const [name, content] of Object.entries(PODMAN_FILES))
      await this.run(`cat >/etc/containers/${name}`, content)
    // conmon starts crun with an empty environment, so the libraries must be in the linker's cache.
    await this.run(`ldconfig ${PODMAN}/usr/lib/*-linux-gnu; podman import -q /run/image.tar box`)
    this.#supervise('podman', this.#spawn('mkdir -p /run/podman; exec podman system service -t 0'))
  }

  #spawn(script: string) {
    const enter = ['nsenter', '--target', String(this.#holder.child.pid), '--mount', '--cgroup']
    const command = [...enter, 'env', `PATH=${this.#path}`, 'HOME=/run', 'sh', '-c', script]
    return spawnOnHost(this.host.sandbox, command, { stdio: 'capture' })
  }

  #supervise(name: string, child: SupervisedProcess['child']): SupervisedProcess {
    const { cgroup } = this.host.sandbox
    return new SupervisedProcess(`${name} of ${this.host.name}`, child, { cgroup })
  }
}
